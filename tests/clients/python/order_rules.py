"""Order by key, rule by rule, on one node: queues through pika, and groups of a stream through redis-py. Takes the
command that runs `flotilla` against that node. A get or a read that finds nothing shows that a key is blocked."""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pika
import pika.exceptions
import redis
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AdminClient

PATIENCE = 30
KAFKA = {"bootstrap.servers": os.environ["FLOTILLA_BOOTSTRAP"]}
PARAMETERS = pika.URLParameters(os.environ["FLOTILLA_AMQP"] + "/%2F?heartbeat=0")
CONNECTION = pika.BlockingConnection(PARAMETERS)


def flotilla(*words: str) -> str:
    return subprocess.run([*sys.argv[1:], *words], check=True, stdout=subprocess.PIPE, text=True, timeout=PATIENCE).stdout


def soon(find: Callable[[], Any]) -> Any:
    deadline = time.monotonic() + PATIENCE
    while not (found := find()):
        assert time.monotonic() < deadline, "it did not come"
        CONNECTION.process_data_events(0.01)
    return found


class Queue:
    """A message is named by its key and a number, as `a1`; `-1` has no key."""

    def __init__(self, name: str, **arguments: object) -> None:
        self.name = name
        self.channel = CONNECTION.channel()
        self.channel.confirm_delivery()
        named = {"x-" + key.replace("_", "-"): value for key, value in ({"ordered_by": "header:k"} | arguments).items()}
        self.channel.queue_declare(name, durable=True, arguments=named)
        self.tags: dict[str, int] = {}

    def publish(self, names: str, **properties: Any) -> None:
        for name in names.split():
            headers = {} if name[0] == "-" else {"k": name[0]}
            self.channel.basic_publish("", self.name, name, pika.BasicProperties(headers=headers, **properties))

    def get_one(self) -> str:
        method, _, body = self.channel.basic_get(self.name)
        if not method:
            return ""
        self.tags[body.decode()] = method.delivery_tag
        return str(body.decode())

    def get(self) -> str:
        """All that can be had now."""
        return " ".join(iter(self.get_one, ""))

    def ack(self, name: str) -> None:
        self.channel.basic_ack(self.tags.pop(name))

    def standing(self) -> Any:
        return json.loads(flotilla("queue", "describe", self.name, "-o", "json"))["queue"]["standing"]


def refusal(name: str, arguments: dict[str, object]) -> str:
    # pika would raise the error again when the shared connection next processes its events.
    try:
        with pika.BlockingConnection(PARAMETERS) as connection:
            connection.channel().queue_declare(name, durable=True, arguments=arguments)
    except pika.exceptions.ChannelClosedByBroker as closed:
        assert closed.reply_code == 406, closed
        return str(closed.reply_text)
    return ""


def declarations_are_checked_and_compared() -> None:
    by_key: dict[str, object] = {"x-ordered-by": "key"}
    for value in ["", "header:", "customer", 7]:
        assert "key, routing-key or header:NAME" in refusal("declared", {"x-ordered-by": value})
    assert "x-max-priority" in refusal("declared", by_key | {"x-max-priority": 3})
    assert "stream" in refusal("declared", by_key | {"x-queue-type": "stream"})

    assert [refusal("declared", by_key), refusal("declared", by_key), refusal("plain", {})] == ["", "", ""]
    for name, arguments in [("declared", {}), ("declared", {"x-ordered-by": "routing-key"}), ("plain", by_key)]:
        assert "inequivalent arg 'x-ordered-by'" in refusal(name, arguments)


def a_key_waits_for_an_ack_or_a_death() -> None:
    queue = Queue("settled", queue_type="quorum", dead_letter_exchange="amq.fanout")
    queue.publish("a1 a2 -1 b1 -2")
    queue.publish("a3", priority=9)
    assert queue.get() == "a1 -1 b1 -2"
    queue.channel.basic_nack(queue.tags["a1"])
    assert soon(queue.get) == "a1"
    queue.ack("a1")
    assert soon(queue.get) == "a2"
    queue.channel.basic_reject(queue.tags["a2"], requeue=False)
    assert soon(queue.get) == "a3"


def a_retry_blocks_its_key_until_it_expires() -> None:
    queue = Queue("retried", delayed_retry_min=3_600_000)
    queue.publish("a1 a2")
    assert queue.get() == "a1"
    queue.channel.basic_nack(queue.tags["a1"])
    queue.publish("b1", expiration="300")
    queue.publish("b2")
    # On a slow machine, b1 has expired already.
    if (got := soon(queue.get)) == "b1":
        queue.channel.basic_nack(queue.tags["b1"])
        got = soon(queue.get)
    assert got == "b2"


def a_former_holder_frees_no_key() -> None:
    queue = Queue("late", consumer_timeout=400)
    queue.publish("a1 a2")
    assert soon(queue.get_one) == "a1"
    former = queue.tags["a1"]
    assert soon(queue.get_one) == "a1"
    queue.channel.basic_ack(former)
    assert soon(queue.get_one) == "a1", "the second delivery times out too"


def held_messages_block_through_purge_seek_and_deletion() -> None:
    queue = Queue("operated")
    queue.publish("a1 a2 a3")
    assert queue.get() == "a1"
    queue.channel.queue_purge(queue.name)
    queue.publish("a4 b1")
    assert queue.get() == "b1"
    queue.ack("a1")
    assert soon(queue.get) == "a4"

    flotilla("queue", "seek", queue.name, "--to", "1")
    assert queue.get() == ""
    queue.ack("a4")
    assert soon(queue.get) == "a2"

    queue.publish("a5")
    admin = AdminClient(KAFKA)
    for deleted in admin.delete_records([TopicPartition(queue.name, 0, 5)]).values():
        deleted.result(PATIENCE)
    assert queue.get() == ""
    queue.ack("a2")
    assert soon(queue.get) == "a5"


def limits_spare_what_a_waiting_consumer_can_take() -> None:
    for name, limit in [("instant", {"message_ttl": 0}), ("short", {"max_length": 0})]:
        queue = Queue(name, ordered_by="routing-key", **limit)
        got: list[bytes] = []
        queue.channel.basic_consume(name, lambda _channel, _method, _properties, body: got.append(body))
        for key in "ab":
            queue.channel.queue_bind(name, "amq.direct", name + key)
        for body in ["a1", "a2", "b1"]:
            queue.channel.basic_publish("amq.direct", name + body[0], body)
        soon(lambda: len(got) >= 2 and sum(queue.standing()["dead"].values()) == 1)
        assert got == [b"a1", b"b1"], got


def a_hot_key_is_named() -> None:
    queue = Queue("hot", ordered_by="key")
    producer = Producer(KAFKA | {"batch.num.messages": 1_000})
    for key in ["b", *["hot"] * 66_000, "c"]:
        producer.produce(queue.name, key, key)
    assert producer.flush(PATIENCE) == 0
    assert queue.get() == "b hot"
    assert "hot fills the look-ahead" in flotilla("queue", "describe", queue.name)


class Group:
    """An entry is named as a queue's message is."""

    def __init__(self, name: str, names: str, *rules: str) -> None:
        self.name = name
        url = "redis://" + os.environ["FLOTILLA_REDIS"]
        self.client = redis.Redis.from_url(url, decode_responses=True, protocol=2, socket_timeout=2 * PATIENCE)
        self.ids = {one: self.client.xadd(name, {"k": one[0], "name": one}) for one in names.split()}
        self.client.xgroup_create(name, "g", "0")
        self.set("ordered.by=header:k", *rules)

    def set(self, *rules: str) -> None:
        flotilla("cursor", "set", self.name, "g", *rules)

    def read(self, block: int | None = None) -> str:
        streams = self.client.xreadgroup("g", "worker", {self.name: ">"}, count=10, block=block)
        return " ".join(fields.get("name", fields["k"]) for _, entries in streams for _, fields in entries)

    def ack(self, name: str) -> None:
        assert self.client.xack(self.name, "g", self.ids[name]) == 1


def a_group_hands_out_one_entry_of_a_key() -> None:
    group = Group("entries", "a1 a2 a3 a4 b1")
    assert [group.read(), group.read()] == ["a1 b1", ""]
    with ThreadPoolExecutor() as pool:
        blocked = pool.submit(group.read, PATIENCE * 1_000)
        group.ack("b1")
        group.ack("a1")
        assert blocked.result() == "a2"

    group.client.xdel(group.name, group.ids["a2"], group.ids["a3"])
    assert group.read() == "", "a removed entry blocks while it is pending"
    group.ack("a2")
    assert group.read() == "a4"

    group.client.xgroup_setid(group.name, "g", "0")
    assert group.read() == "b1", "a1 waits for a4, which is pending"
    group.client.xtrim(group.name, minid=group.ids["a4"], approximate=False)
    group.client.xadd(group.name, {"k": "a"})
    assert group.read() == "", "the only field of an entry is its key too"
    group.client.xgroup_delconsumer(group.name, "g", "worker")
    assert group.read() == "a4"
    group.ack("a4")
    assert group.read() == "a"


def a_dead_entry_frees_its_key_and_returns_in_turn() -> None:
    group = Group("dying", "a1 a2 a3", "delivery.limit=1")
    assert group.read() == "a1"
    group.client.xclaim(group.name, "g", "other", 0, [group.ids["a1"]])
    assert group.read() == "a2"
    flotilla("cursor", "redrive", group.name, "g")
    assert group.read() == ""
    group.ack("a2")
    assert group.read() == "a1"
    group.set("ordered.by=")
    assert group.read() == "a3"


def a_deletion_or_a_death_by_claim_frees_a_key() -> None:
    group = Group("finished", "a1 a2 a3 a4 a5", "delivery.limit=2")
    assert group.read() == "a1"
    assert group.client.xackdel(group.name, "g", group.ids["a1"]) == [1]
    assert group.read() == "a2"
    assert group.client.xdelex(group.name, group.ids["a2"], ref_policy="DELREF") == [1]
    assert group.read() == "a3"
    assert group.client.xtrim(group.name, maxlen=2, approximate=False, ref_policy="DELREF") == 1

    for name, deliveries in [("a4", 0), ("a4", 1), ("a5", 0)]:
        [(_, entries)] = group.client.xreadgroup("g", "worker", {group.name: ">"}, claim_min_idle_time=0)
        assert [(fields["name"], count) for _, fields, _, count in entries] == [(name, deliveries)], entries
    assert group.client.xdelex(group.name, group.ids["a4"], ref_policy="ACKED") == [2], "a redrive needs the dead entry"


def the_hot_keys_of_a_group_are_a_warning() -> None:
    group, keys = Group("crowded", "a1"), ["first-key", "second-key", "third-key"]
    group.set("ordered.by=key")
    producer = Producer(KAFKA | {"batch.num.messages": 1_000})
    for key in keys * 22_000:
        producer.produce(group.name, key, key)
    assert producer.flush(PATIENCE) == 0

    def find_warning() -> str | None:
        group.client.xreadgroup("g", "worker", {group.name: ">"})
        warnings = json.loads(flotilla("cluster", "health", "-o", "json"))["warnings"]
        return next((one for one in warnings if "cursor g of crowded" in one), None)

    warning = soon(find_warning)
    assert all(key in warning for key in keys), warning


for check in [
    declarations_are_checked_and_compared,
    a_key_waits_for_an_ack_or_a_death,
    a_retry_blocks_its_key_until_it_expires,
    a_former_holder_frees_no_key,
    held_messages_block_through_purge_seek_and_deletion,
    limits_spare_what_a_waiting_consumer_can_take,
    a_hot_key_is_named,
    a_group_hands_out_one_entry_of_a_key,
    a_dead_entry_frees_its_key_and_returns_in_turn,
    a_deletion_or_a_death_by_claim_frees_a_key,
    the_hot_keys_of_a_group_are_a_warning,
]:
    check()
    print("ok", check.__name__, flush=True)

"""RabbitMQ's streams through pika, for tests/clients/streams.rs. Each line on stdin names a step, and gets one line in
return; a mismatch ends the program. FLOTILLA_ADMIN lists the admin ports in the order of FLOTILLA_AMQP."""

import json
import logging
import os
import subprocess
import sys
import time
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta, timezone
from typing import Any, Callable

import confluent_kafka
import pika
from pika.adapters.blocking_connection import BlockingChannel
from pika.exceptions import ChannelClosedByBroker, ConnectionClosedByBroker

from pika_client import NODES, Consumer, connect, get
from plan import BOOTSTRAP, Mismatch, eventually, expect

ADMINS = os.environ["FLOTILLA_ADMIN"].split(",")
STREAM = {"x-queue-type": "stream"}


def flotilla(*words: str) -> str:
    """The output of a command that must succeed."""
    command = [os.environ["FLOTILLA_BIN"], *words, "--admin", ADMINS[-1]]
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, timeout=60).stdout


def http(method: str, path: str, body: Any = None) -> tuple[int, str]:
    data = None if body is None else json.dumps(body).encode()
    headers = {"content-type": "application/json", "authorization": "Basic Z3Vlc3Q6Z3Vlc3Q="}
    try:
        answer = urllib.request.urlopen(urllib.request.Request(f"http://{ADMINS[0]}{path}", data, headers, method=method), timeout=60)
    except urllib.error.HTTPError as refusal:
        answer = refusal
    return answer.status, answer.read().decode()


def report(name: str, vhost: str = "%2F") -> dict[str, Any]:
    return json.loads(http("GET", f"/v1/queues?vhost={vhost}&queue={name}")[1])[0]


def has(what: str, text: str, part: str) -> None:
    if part not in text:
        raise Mismatch(f"{what}: no {part!r} in {text!r}")


def declare(name: str, arguments: dict[str, Any] | None = None, node: int = 0) -> BlockingChannel:
    """Declares a queue of the type stream, and gives a channel that confirms."""
    channel = connect(node).channel()
    channel.queue_declare(name, durable=True, arguments=STREAM | (arguments or {}))
    channel.confirm_delivery()
    return channel


def publish(channel: BlockingChannel, name: str, numbers: range, headers: dict[str, Any] | None = None) -> None:
    for number in numbers:
        channel.basic_publish("", name, str(number).encode(), pika.BasicProperties(headers=headers))


def length(channel: BlockingChannel, name: str) -> int:
    return channel.queue_declare(name, passive=True).method.message_count


def reader(name: str, start: Any = "first", node: int = 1, more: dict[str, Any] | None = None) -> Consumer:
    arguments = ({} if start is None else {"x-stream-offset": start}) | (more or {})
    return Consumer(name, node, 7, lambda channel, method: channel.basic_ack(method.delivery_tag), arguments=arguments)


def reads(what: str, consumer: Consumer, offsets: range | list[int]) -> None:
    """The consumer gets these offsets first. Each body is its own offset."""
    got = [(properties.headers["x-stream-offset"], int(body), method.redelivered)
           for method, properties, body in consumer.wait(len(offsets), 60)]
    expect(what, got, [(offset, offset, False) for offset in offsets])
    consumer.close()


def refused(code: int, words: str, run: Callable[[BlockingChannel], Any]) -> None:
    connection = connect()
    try:
        run(connection.channel())
    except (ChannelClosedByBroker, ConnectionClosedByBroker) as error:
        expect(error.reply_text, error.reply_code, code)
        has("the refusal", error.reply_text, words)
    else:
        raise Mismatch(f"not refused with {code}: {words}")
    if connection.is_open:
        connection.close()


def declare_in_name_only(name: str) -> None:
    """Creates an ordinary queue that has the type stream, as 0.5.0 could."""
    manifest = {"queue": [{"name": name, "stream": False, "arguments": STREAM}]}
    status, text = http("POST", "/v1/manifest", {"manifest": manifest})
    expect(text, status, 200)


def in_name_only() -> None:
    """An ordinary queue of the type stream stays one when it is declared again, and operators are told."""
    declare_in_name_only("old")
    publish(declare("old"), "old", range(3))
    consumer = Consumer("old", auto_ack=True)
    expect("deliveries", [(body, properties.headers) for _, properties, body in consumer.wait(3)], [(b"0", None), (b"1", None), (b"2", None)])
    consumer.close()
    has("describe", flotilla("queue", "describe", "old"), "delete the queue and declare it again")


def made_by_redis() -> None:
    """The test has added one entry through the Redis listener."""
    publish(declare("by-redis"), "by-redis", range(1, 3))
    reads("a stream of Redis", reader("by-redis"), range(3))


def declarations() -> None:
    """Every way of declaring makes a stream."""
    declare("by-amqp")
    flotilla("queue", "declare", "by-v1", "-a", "x-queue-type=stream", "-a", "x-max-age=7D")
    http("PUT", "/api/queues/%2F/by-api", {"durable": True, "arguments": STREAM})
    document = {"queues": [{"name": "by-import", "vhost": "/", "durable": True, "arguments": STREAM}]}
    expect("the import", http("POST", "/api/definitions", document), (204, ""))
    http("PUT", "/api/vhosts/typed", {"default_queue_type": "stream"})
    flotilla("queue", "declare", "by-default", "--vhost", "typed")

    kinds = {queue["name"]: queue["kind"] for queue in json.loads(http("GET", "/v1/queues")[1])}
    streams = dict.fromkeys(["by-redis", "by-amqp", "by-v1", "by-api", "by-import", "by-default"], "stream")
    expect("kinds", kinds, streams | {"old": "stream_in_name_only"})
    exported = json.loads(http("GET", "/api/definitions/typed")[1])["queues"]
    expect("the export", [queue["arguments"] for queue in exported if queue["name"] == "by-default"], [STREAM])


def offsets() -> None:
    channel = declare("events")
    of_empty = [reader("events", start) for start in ("first", "last", "next")]
    publish(channel, "events", range(20))
    # A timestamp counts whole seconds.
    second = datetime.now(timezone.utc).replace(microsecond=0) + timedelta(seconds=1)
    time.sleep(max(0, second.timestamp() - time.time()) + 0.01)
    publish(channel, "events", range(20, 30))

    starts = [("first", 0), ("last", 29), ("next", 30), (None, 30), (12, 12), (-1, 0), (32, 32), ("1h", 0), (second, 20),
              (second + timedelta(days=1), 30)]
    readers = [reader("events", start, node) for node, (start, _) in enumerate(starts)]
    expect("consumers", report("events")["standing"]["counts"]["consumers"], len(starts) + len(of_empty))
    refused(406, "in use", lambda other: other.queue_delete("events", if_unused=True))
    publish(channel, "events", range(30, 35))
    for consumer, (start, first) in zip(readers, starts):
        reads(f"from {start}", consumer, range(first, 35))
    for consumer in of_empty:
        reads("from an empty stream", consumer, range(35))
    expect("retained", length(channel, "events"), 35)


def credit() -> None:
    """Every settlement only makes room for the next message, and a deletion cancels the consumer."""
    channel = declare("credited")
    publish(channel, "credited", range(10))
    consumer = Consumer("credited", 2, 3, arguments={"x-stream-offset": "first"})
    consumer.wait(3)
    expect("within the prefetch", len(consumer.wait(4, 0.3)), 3)
    consumer.channel.basic_nack(1, requeue=True)
    consumer.channel.basic_reject(2, requeue=False)
    consumer.channel.basic_ack(3)
    consumer.wait(6)
    expect("after three settlements", [int(body) for _, _, body in consumer.wait(7, 0.3)], list(range(6)))

    channel.queue_delete("credited")
    eventually("cancelled", lambda: consumer.connection.process_data_events(0.05) or len(consumer.cancelled), 1)
    consumer.close()


def filters() -> None:
    channel = declare("regions")
    for number, region in enumerate(["eu", "us", None, "asia", "eu", "europe", "us"]):
        publish(channel, "regions", range(number, number + 1), region and {"x-stream-filter-value": region})
    reads("one value", reader("regions", more={"x-stream-filter": "us"}), [1, 6])
    reads("several", reader("regions", more={"x-stream-filter": ["eu", "us"]}), [0, 1, 4, 6])
    reads("unfiltered too", reader("regions", more={"x-stream-filter": "us", "x-stream-match-unfiltered": True}), [1, 2, 6])


def refusals() -> None:
    def declaring(name: str = "never", arguments: dict[str, Any] | None = None, **flags: bool) -> Callable[[BlockingChannel], Any]:
        return lambda channel: channel.queue_declare(name, arguments=STREAM | (arguments or {}), **({"durable": True} | flags))

    def consuming(prefetch: int = 1, of_channel: int = 0, **options: Any) -> Callable[[BlockingChannel], Any]:
        def run(channel: BlockingChannel) -> None:
            channel.basic_qos(prefetch_count=prefetch)
            channel.basic_qos(prefetch_count=of_channel, global_qos=True)
            channel.basic_consume("events", print, **options)
        return run

    refused(406, "non-durable", declaring(durable=False))
    refused(406, "exclusive", declaring(exclusive=True))
    refused(406, "auto-delete", declaring(auto_delete=True))
    refused(406, "server-named", declaring(""))
    for name, value in {"x-message-ttl": 1, "x-dead-letter-exchange": "", "x-max-priority": 2, "x-overflow": "drop-head",
                        "x-max-length": 1, "x-max-age": "7 days"}.items():
        refused(406, name, declaring(arguments={name: value}))
    refused(406, "inequivalent arg 'x-max-age'", declaring("by-v1", {"x-max-age": "1D"}))

    refused(406, "prefetch", consuming(0))
    refused(540, "automatic acknowledgement", consuming(auto_ack=True))
    refused(540, "global qos", consuming(1, 1))
    for name, value in {"x-stream-offset": "soon", "x-stream-filter": 5}.items():
        refused(406, name, consuming(arguments={name: value}))
    refused(540, "stream 'events'", lambda channel: channel.basic_get("events"))
    refused(540, "stream 'events'", lambda channel: channel.queue_purge("events"))


def operators() -> None:
    for method, path, body, status in [
        ("POST", "/v1/queues/events/purge", {}, 409),
        ("POST", "/v1/queues/events/seek", {"to": {"offset": 0}}, 409),
        ("POST", "/v1/queues/events/redrive", {"to": "old"}, 409),
        ("POST", "/v1/queues/events/trim", {"force": True}, 409),
        ("GET", "/v1/queues/events/cursor", None, 409),
        ("POST", "/api/queues/%2F/events/get", {"count": 1, "ackmode": "ack_requeue_true", "encoding": "auto"}, 400),
        ("DELETE", "/api/queues/%2F/events/contents", None, 400),
    ]:
        answer = http(method, path, body)
        has(path, answer[1], "stream has no")
        expect(path, answer[0], status)
    has("a policy", http("PUT", "/api/policies/%2F/bad", {"pattern": "", "definition": {"max-age": "soon"}})[1], "such as 7D")

    peeked = json.loads(flotilla("queue", "peek", "events", "--from", "33", "--body", "-o", "json"))
    expect("peek", [message["body"] for message in peeked], ["33", "34"])
    has("describe", flotilla("queue", "describe", "events"), "35 retained")
    has("the console", http("GET", "/console/queue?queue=events")[1], "Retained")
    shown = json.loads(http("GET", "/api/queues/%2F/events")[1])
    expect("/api", (shown["type"], shown["messages"]), ("stream", 35))

    # The old queue shows that a backlog would be found.
    declare_in_name_only("unread")
    publish(declare("unread"), "unread", range(1))
    findings = http("GET", "/v1/findings")[1]
    metrics = "".join(urllib.request.urlopen(f"http://{admin}/metrics", timeout=60).read().decode() for admin in ADMINS)
    expect("findings", ["unread" in findings, "events" in findings], [True, False])
    expect("metrics", [f'messages_ready{{queue="{name}"' in metrics for name in ("unread", "events")], [True, False])


def limits() -> None:
    """The policy wins over the argument, unless it is meant for queues. An older topic takes no limit."""
    flotilla("policy", "set", "longer", "^spared", "max-age=1D")
    flotilla("policy", "set", "shorter", "^(shortened|older)", "max-age=1s")
    flotilla("policy", "set", "for-queues", "^unsuited", "max-age=1s", "max-length-bytes=1", "overflow=reject-publish")
    http("POST", "/v1/topics", {"name": "older", "partitions": 1})
    limited = STREAM | {"x-max-age": "1s"}
    refused(406, "would have no effect", lambda other: other.queue_declare("older", durable=True, arguments=limited))
    publish(declare("older"), "older", range(3))
    ages = {"spared": "1s", "unsuited": "1D", "shortened": "1D", "aged": "1s"}
    for name, age in ages.items():
        publish(declare(name, {"x-max-age": age}), name, range(3))

    channel = declare("sized", {"x-max-length-bytes": 20_000})
    for _ in range(30):
        channel.basic_publish("", "sized", bytes(5_000))
    eventually("by size", lambda: length(channel, "sized") < 10, True)
    eventually("by age", lambda: [length(channel, name) for name in ("shortened", "aged")], [0, 0])
    expect("kept", [length(channel, name) for name in ("spared", "older", "unsuited")], [3, 3, 3])

    consumer = reader("sized", 0)
    first = consumer.wait(1)[0][1].headers["x-stream-offset"]
    expect(f"offset {first} is the first, and the newest 20,000 bytes stay", 20 < first <= 26, True)
    consumer.close()

    consumer = reader("older")
    channel.queue_delete("older")
    eventually("cancelled", lambda: consumer.connection.process_data_events(0.05) or len(consumer.cancelled), 1)
    consumer.close()


def other_writers() -> None:
    """Kafka's clients and dead letters share the stream's offsets."""
    channel = declare("shared")
    channel.queue_declare("dying", durable=True, arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "shared"})
    channel.basic_publish("", "shared", b"0", pika.BasicProperties(expiration="1", priority=3))
    publish(channel, "dying", range(1, 2))
    channel.basic_reject(get(channel, "dying")[0].delivery_tag, requeue=False)
    eventually("the dead letter", lambda: length(channel, "shared"), 2)

    producer = confluent_kafka.Producer({"bootstrap.servers": BOOTSTRAP, "linger.ms": 60_000, "compression.type": "lz4"})
    producer.list_topics("shared", 30)
    for number in range(2, 600):
        producer.produce("shared", str(number).encode().rjust(5_000 if number == 595 else 0), b"key", 0, headers={"by": "kafka"})
    expect("unsent records", producer.flush(30), 0)
    reads("all", reader("shared"), range(600))
    inside = reader("shared", 590)
    expect("headers", inside.wait(1)[0][1].headers, {"by": "kafka", "kafka.key": "key", "x-stream-offset": 590})
    reads("inside a batch", inside, range(590, 600))
    reads("the last batch", reader("shared", "last"), range(2, 600))

    kafka = confluent_kafka.Consumer({"bootstrap.servers": BOOTSTRAP, "group.id": "unused", "enable.auto.commit": False})
    kafka.assign([confluent_kafka.TopicPartition("shared", 0, 0)])
    expect("through Kafka", [int(record.value()) for record in kafka.consume(600, 30)], list(range(600)))
    kafka.close()


class Failover:
    """A reader in the middle of the stream and one at its end, both on a node that survives the leader."""

    def before(self) -> int:
        publish(declare("lasting"), "lasting", range(1))
        leader = report("lasting")["leader"]
        node = leader % len(NODES)
        self.channel = declare("lasting", node=node)
        producer = confluent_kafka.Producer({"bootstrap.servers": BOOTSTRAP, "batch.num.messages": 20})
        for number in range(1, 700):
            producer.produce("lasting", str(number).encode(), partition=0)
        expect("unsent records", producer.flush(30), 0)

        self.behind, self.waiting = reader("lasting", node=node), reader("lasting", "next", node)
        self.behind.wait(1)
        return leader

    def after(self) -> None:
        publish(self.channel, "lasting", range(700, 720))
        reads("the reader that was behind", self.behind, range(720))
        reads("the reader that waited", self.waiting, range(700, 720))


def before_restart() -> None:
    """Ends with more commands than lie between two snapshots of the controller."""
    declare_in_name_only("ordinary")
    channel = declare("kept", {"x-max-age": "1D"})
    publish(channel, "kept", range(3))
    with ThreadPoolExecutor(10) as pool:
        list(pool.map(lambda filler: [filler.exchange_declare("filler") for _ in range(110)], [connect().channel() for _ in range(10)]))


def after_restart() -> None:
    """Streams and queues keep their kinds."""
    declare("ordinary")
    publish(declare("kept", {"x-max-age": "1D"}), "kept", range(3, 5))
    reads("the stream", reader("kept"), range(5))
    expect("kinds", [report(name)["kind"] for name in ("kept", "ordinary")], ["stream", "stream_in_name_only"])


def main() -> None:
    logging.disable(logging.CRITICAL)
    failover = Failover()
    steps = [in_name_only, made_by_redis, declarations, offsets, credit, filters, refusals, operators, limits, other_writers,
             failover.before, failover.after, before_restart, after_restart]
    by_name = {step.__name__: step for step in steps}
    for line in sys.stdin:
        print(line.strip(), by_name[line.strip()]() or "ok", flush=True)


if __name__ == "__main__":
    main()

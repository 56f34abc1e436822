"""Kafka transactions that write to queues, on one node: confluent-kafka writes, and pika works. Takes the command that
runs `flotilla` against that node. Prints `restart` when the node is to be killed and started, and waits for a line."""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable
from typing import Any

import pika
import pika.exceptions
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

PATIENCE = 30
KAFKA = {"bootstrap.servers": os.environ["FLOTILLA_BOOTSTRAP"]}


def connect() -> pika.BlockingConnection:
    return pika.BlockingConnection(pika.URLParameters(os.environ["FLOTILLA_AMQP"] + "/%2F?heartbeat=0"))


def flotilla(*words: str) -> Any:
    command = [*sys.argv[1:], *words, "-o", "json"]
    return json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE, timeout=PATIENCE).stdout)


def soon(find: Callable[[], Any], wanted: Any) -> None:
    deadline = time.monotonic() + PATIENCE
    while (found := find()) != wanted:
        assert time.monotonic() < deadline, f"{found!r} instead of {wanted!r}"
        connection.process_data_events(0.01)


class Writer:
    """A transactional producer. A record is named by its key and a number, as `a1`."""

    def __init__(self, name: str) -> None:
        self.producer = Producer(KAFKA | {"transactional.id": name, "linger.ms": 0})
        self.producer.init_transactions(PATIENCE)

    def begin(self, **records: str) -> "Writer":
        """Leaves a transaction open whose records are in the logs."""
        self.producer.begin_transaction()
        for topic, names in records.items():
            self.producer.list_topics(topic, PATIENCE)
            for name in names.split():
                self.producer.produce(topic, name, headers={"k": name[0]})
        assert self.producer.flush(PATIENCE) == 0
        return self

    def commit(self) -> None:
        self.producer.commit_transaction(PATIENCE)

    def abort(self) -> None:
        self.producer.abort_transaction(PATIENCE)


class Queue:
    def __init__(self, name: str, **arguments: object) -> None:
        self.name = name
        self.channel = connection.channel()
        self.channel.confirm_delivery()
        named = {"x-" + key.replace("_", "-"): value for key, value in arguments.items()}
        self.channel.queue_declare(name, durable=True, arguments=named)

    def publish(self, name: str, **properties: Any) -> bool:
        """Whether the message is confirmed."""
        try:
            self.channel.basic_publish("", self.name, name, pika.BasicProperties(headers={"k": name[0]}, **properties))
        except pika.exceptions.NackError:
            return False
        return True

    def get(self) -> str:
        """All that can be had now, unacknowledged."""
        bodies = iter(lambda: self.channel.basic_get(self.name)[2], None)
        return " ".join(body.decode() for body in bodies)

    def ack_all(self) -> None:
        self.channel.basic_ack(0, multiple=True)

    def standing(self) -> Any:
        return flotilla("queue", "describe", self.name)["queue"]["standing"]

    def counts_become(self, ready: int, delayed: int = 0) -> None:
        def find() -> Any:
            standing = self.standing()
            return standing and (standing["counts"]["ready"], standing["counts"]["delayed"])

        soon(find, (ready, delayed))

    def deaths(self) -> int:
        return int(sum(self.standing()["dead"].values()))


def with_letters(name: str, **arguments: object) -> tuple[Queue, Queue]:
    letters = Queue(name + "-dead")
    return Queue(name, dead_letter_exchange="", dead_letter_routing_key=letters.name, **arguments), letters


def workers_of_two_queues_see_all_or_none() -> None:
    mail, bills = Queue("mail"), Queue("bills")
    got: list[str] = []
    mail.channel.basic_consume("mail", lambda *delivery: got.append(delivery[3].decode()), auto_ack=True)
    writer.begin(mail="x1 x2", bills="x3").abort()
    writer.begin(mail="a1 a2", bills="a3")
    assert mail.publish("b1")
    mail.counts_become(0, delayed=3)
    connection.process_data_events(0)
    assert (got, bills.get(), flotilla("queue", "peek", "bills")) == ([], "", [])

    writer.commit()
    soon(lambda: got, ["a1", "a2", "b1"])
    bills.counts_become(1)
    assert bills.get() == "a3"


def the_older_transaction_holds_up_the_younger() -> None:
    queue = Queue("woven", max_priority=9)
    assert queue.publish("a1")
    writer.begin(woven="x1")
    other.begin(woven="b1").commit()
    assert queue.publish("c1", priority=9)
    assert queue.get() == "a1"
    writer.abort()
    queue.counts_become(2)
    assert queue.get() == "c1 b1"


def an_abort_drops_no_message_and_a_commit_does() -> None:
    for name, limit in [("counted", {"max_length": 2}), ("weighed", {"max_length_bytes": 4})]:
        queue, letters = with_letters(name, **limit)
        assert queue.publish("a1") and queue.publish("a2")
        writer.begin(**{name: "x1 x2 x3"})
        queue.counts_become(2, delayed=3)
        writer.abort()
        queue.counts_become(2)
        assert queue.deaths() == 0

        writer.begin(**{name: "b1 b2 b3"}).commit()
        letters.counts_become(3)
        assert (letters.get(), queue.get()) == ("a1 a2 b1", "b2 b3")


def open_records_fill_a_queue_that_refuses() -> None:
    for name, limit in [("refusing", {"max_length": 2}), ("heavy", {"max_length_bytes": 4})]:
        queue, letters = with_letters(name, overflow="reject-publish-dlx", **limit)
        writer.begin(**{name: "x1 x2"})
        assert not queue.publish("a1")
        letters.counts_become(1)
        writer.abort()
        queue.counts_become(0)
        assert queue.publish("a2") and queue.publish("a3")
        assert (letters.get(), queue.get()) == ("a1", "a2 a3")


def a_message_behind_a_transaction_expires_after_it() -> None:
    queue, letters = with_letters("timed")
    writer.begin(timed="x1")
    assert queue.publish("a1", expiration="0") and queue.publish("a2")
    queue.counts_become(0, delayed=3)
    writer.abort()
    letters.counts_become(1)
    assert (letters.get(), queue.get()) == ("a1", "a2")


def open_records_keep_their_keys_and_aborted_ones_block_none() -> None:
    queue = Queue("ordered", ordered_by="header:k")
    writer.begin(ordered="a0").abort()
    writer.begin(ordered="a1 a2 b1")
    assert queue.get() == ""
    writer.commit()
    queue.counts_become(3)
    assert queue.get() == "a1 b1"
    queue.ack_all()
    soon(queue.get, "a2")


def purge_seek_and_deletion_spare_an_open_transaction() -> None:
    queue = Queue("purged")
    assert queue.publish("a1")
    writer.begin(purged="b1")
    assert queue.publish("c1")
    assert queue.channel.queue_purge("purged").method.message_count == 1
    assert flotilla("queue", "seek", "purged", "--to", "latest")["changed"] == 0
    try:
        connection.channel().queue_delete("purged", if_empty=True)
        raise AssertionError("a queue with a confirmed message counts as empty")
    except pika.exceptions.ChannelClosedByBroker as closed:
        assert closed.reply_code == 406, closed
    writer.commit()
    queue.counts_become(2)
    assert queue.get() == "b1 c1"


def old_markers_count_neither_for_a_late_queue_nor_after_a_seek() -> None:
    admin = AdminClient(KAFKA)
    admin.create_topics([NewTopic("late", 1, 1, config={"queue.declare.enable": "true"})])["late"].result(PATIENCE)
    writer.begin(late="a1").commit()
    writer.begin(late="x1 x2").abort()
    writer.begin(late="a2").commit()
    queue = Queue("late", max_length=2)
    for _ in range(2):
        queue.counts_become(2)
        assert (queue.get(), queue.deaths()) == ("a1 a2", 0)
        queue.ack_all()
        soon(lambda: flotilla("queue", "peek", "late"), [])
        flotilla("queue", "seek", "late", "--to", "earliest")


def a_new_leader_settles_aborted_records_without_consumers() -> None:
    global connection
    assert Queue("inherited", max_length=2).publish("a1")
    # The first leader cannot settle the aborted records, since they lie behind an open transaction.
    writer.begin(inherited="b1")
    other.begin(inherited="x1 x2").abort()
    connection.close()
    print("restart", flush=True)
    sys.stdin.readline()

    connection = connect()
    queue = Queue("inherited", max_length=2)
    assert queue.get() == "a1"
    queue.channel.basic_recover(requeue=True)
    writer.commit()
    queue.counts_become(2)
    assert (queue.get(), queue.deaths()) == ("a1 b1", 0)


connection = connect()
writer, other = Writer("writer"), Writer("other")
for check in [
    workers_of_two_queues_see_all_or_none,
    the_older_transaction_holds_up_the_younger,
    an_abort_drops_no_message_and_a_commit_does,
    open_records_fill_a_queue_that_refuses,
    a_message_behind_a_transaction_expires_after_it,
    open_records_keep_their_keys_and_aborted_ones_block_none,
    purge_seek_and_deletion_spare_an_open_transaction,
    old_markers_count_neither_for_a_late_queue_nor_after_a_seek,
    a_new_leader_settles_aborted_records_without_consumers,
]:
    check()
    print("ok", check.__name__, file=sys.stderr, flush=True)
print("passed", flush=True)
sys.stdin.read()

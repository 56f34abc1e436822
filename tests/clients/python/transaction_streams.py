"""What Redis' clients, named cursors, RabbitMQ's streams and NATS' consumers see of Kafka's transactions on a topic.

Needs FLOTILLA_BOOTSTRAP, FLOTILLA_REDIS, FLOTILLA_AMQP, FLOTILLA_NATS and FLOTILLA_ADMIN.
A transaction's end is answered before its marker is applied, so what follows from an end is waited for.
"""

import asyncio
import os
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timezone
from typing import Any

import confluent_kafka
import nats
from confluent_kafka import KafkaException, Producer, TopicPartition
from confluent_kafka.admin import NewTopic
from nats.js.api import AckPolicy

import pika_client
from plan import Mismatch, Report, eventually, expect
from redis_doors import ADMIN, KAFKA, REDIS
from redis_py import PATIENCE_S, connect, entries, ids, refused, unique
from testbed import request_json

INVALID_RECORD = 87


def http(path: str, body: object = None) -> Any:
    return request_json(os.environ["FLOTILLA_ADMIN"] + path, body, timeout_s=PATIENCE_S)


class Writer:
    """A transactional producer for one topic. Each of its transactions ends with a marker, which takes an offset."""

    def __init__(self, topic: str) -> None:
        self.topic = topic
        self.producer = Producer(KAFKA | {"transactional.id": unique("writer"), "retry.backoff.ms": 20})
        self.producer.init_transactions(PATIENCE_S)

    def begin(self, *values: str) -> None:
        """Leaves a transaction open whose records are in the log."""
        self.producer.begin_transaction()
        for value in values:
            self.producer.produce(self.topic, value)
        expect("unsent records", self.producer.flush(PATIENCE_S), 0)

    def commit(self) -> None:
        self.producer.commit_transaction(PATIENCE_S)

    def abort(self) -> None:
        self.producer.abort_transaction(PATIENCE_S)


def new_topic() -> tuple[str, Writer]:
    topic = unique("transactions")
    ADMIN.create_topics([NewTopic(topic, 1)])[topic].result(PATIENCE_S)
    eventually("the topic", lambda: REDIS.xinfo_groups(topic), [])
    return topic, Writer(topic)


def mixed_topic() -> tuple[str, Writer]:
    """Offset 0 is committed, 2 aborted, 4 open, and 5 plain. 1 and 3 are markers."""
    topic, writer = new_topic()
    writer.begin("committed")
    writer.commit()
    writer.begin("aborted")
    writer.abort()
    writer.begin("open")
    expect("XADD behind an open record", REDIS.xadd(topic, {"value": "plain"}), "0-6")
    return topic, writer


def take(topic: str, group: str, count: int | None = None) -> list[str]:
    return ids(entries(REDIS.xreadgroup(group, "ann", {topic: ">"}, count)))


def lag(topic: str) -> dict[str, int]:
    return {group["name"]: group["lag"] for group in REDIS.xinfo_groups(topic)}


def ranges() -> int:
    topic, writer = mixed_topic()
    expect("XRANGE", ids(REDIS.xrange(topic)), ["0-1"])
    expect("XREVRANGE", ids(REDIS.xrevrange(topic, count=1)), ["0-1"])
    expect("XREAD", REDIS.xread({topic: "0-1"}, count=1), [])
    info = REDIS.xinfo_stream(topic)
    expect("XINFO", (REDIS.xlen(topic), info["last-generated-id"], info["last-entry"][0]), (4, "0-4", "0-1"))

    REDIS.xgroup_create(topic, "forced", "$")
    claimed = REDIS.xclaim(topic, "forced", "ann", 0, ["0-1", "0-2", "0-3", "0-5", "0-6"], force=True, justid=True)
    expect("XCLAIM", claimed, ["0-1"])
    refused("belongs to Kafka", REDIS.xdel, topic, "0-5")
    refused("belongs to Kafka", REDIS.xtrim, topic, 0)

    writer.commit()
    eventually("XRANGE after the commit", lambda: ids(REDIS.xrange(topic)), ["0-1", "0-5", "0-6"])
    expect("XREVRANGE after the commit", ids(REDIS.xrevrange(topic, count=1)), ["0-6"])

    writer.begin(*["x" * 950_000] * 10)
    writer.commit()
    eventually("XLEN", lambda: REDIS.xlen(topic), 18)
    refused("use a smaller COUNT", REDIS.xrange, topic)
    return 10


def groups() -> int:
    topic, writer = mixed_topic()
    for group, start in {"plain": "0", "ordered": "0", "late": "$", "moved": "0"}.items():
        REDIS.xgroup_create(topic, group, start)
    http(f"/v1/cursors/{topic}/ordered/rules", {"set": {"ordered.by": "key"}})
    expect("the end of a seek", http(f"/v1/cursors/{topic}/moved/seek", {"to": "end"})["offset"], 4)
    expect("a peek", [message["offset"] for message in http(f"/v1/cursors/{topic}/plain/messages")], [0])

    for group in ("plain", "ordered"):
        expect(f"takes of {group}", [take(topic, group), take(topic, group)], [["0-1"], []])
    expect("lag", set(lag(topic).values()), {0})

    writer.commit()
    eventually("XLEN", lambda: REDIS.xlen(topic), 7)
    for group in lag(topic):
        expect(f"a take of {group} after the commit", take(topic, group), ["0-5", "0-6"])
    return 4


def waiters() -> int:
    topic, writer = new_topic()
    writer.begin("aborted")
    REDIS.xgroup_create(topic, "workers", "$")
    block_ms = PATIENCE_S * 1_000
    with ThreadPoolExecutor() as pool:
        waiting = [
            pool.submit(connect(1).xread, {topic: "0-0"}, count=1, block=block_ms),
            pool.submit(connect(2).xreadgroup, "workers", "ann", {topic: ">"}, count=1, block=block_ms),
        ]
        writer.abort()
        writer.begin("committed")
        expect("a short wait", REDIS.xread({topic: "0-0"}, block=100), [])
        expect("woken before the commit", [waiter.done() for waiter in waiting], [False, False])
        writer.commit()
        expect("woken", [ids(entries(waiter.result())) for waiter in waiting], [["0-3"], ["0-3"]])
    return 2


def last_marker() -> int:
    """The consumer takes the last message, and never asks again."""
    topic, writer = new_topic()
    REDIS.xgroup_create(topic, "workers", "0")
    writer.begin("committed")
    writer.commit()
    eventually("the take", lambda: take(topic, "workers", 1), ["0-1"])
    writer.begin("aborted", "aborted")
    writer.abort()
    eventually("XLEN", lambda: REDIS.xlen(topic), 5)
    eventually("lag", lambda: lag(topic), {"workers": 0})

    [deleted] = ADMIN.delete_records([TopicPartition(topic, 0, 5)]).values()
    deleted.result(PATIENCE_S)
    expect("lost", http(f"/v1/cursors/{topic}/workers")["figures"]["lost"], 0)
    return 2


def amqp_stream() -> int:
    topic, writer = mixed_topic()
    channel = pika_client.connect().channel()
    channel.queue_declare(topic, durable=True, arguments={"x-queue-type": "stream"})

    long_ago, far_ahead = (datetime(year, 1, 1, tzinfo=timezone.utc) for year in (2000, 2100))
    starts = {"first": [0, 4, 5], "last": [0, 4, 5], "next": [4, 5], 2: [4, 5], long_ago: [0, 4, 5], far_ahead: [4, 5]}
    readers = {start: pika_client.Consumer(topic, 0, 10, arguments={"x-stream-offset": start}) for start in starts}
    expect("before the commit", len(readers["first"].wait(2, 0.3)), 1)

    writer.commit()
    for start, offsets in starts.items():
        got = [properties.headers["x-stream-offset"] for _, properties, _ in readers[start].wait(len(offsets))]
        expect(f"from {start}", got, offsets)
    return len(starts)


async def nats_consumers() -> int:
    topic, writer = mixed_topic()
    client = await nats.connect(os.environ["FLOTILLA_NATS"].split(",")[0])
    jetstream = client.jetstream(timeout=PATIENCE_S)
    await jetstream.add_consumer(topic, durable_name="durable", ack_policy=AckPolicy.EXPLICIT)
    await jetstream.add_consumer(topic, name="reader", ack_policy=AckPolicy.NONE)
    pulls = [await jetstream.pull_subscribe_bind(name, topic) for name in ("durable", "reader")]

    async def next_message(pull: Any) -> tuple[bytes, int]:
        [message] = await pull.fetch(1, PATIENCE_S)
        return message.data, message.metadata.num_pending

    for pull in pulls:
        expect("before the commit", await next_message(pull), (b"committed", 0))
    writer.commit()
    for pull in pulls:
        expect("after the commit", [await next_message(pull), await next_message(pull)], [(b"open", 1), (b"plain", 0)])
    await client.close()
    return len(pulls)


def own_stream() -> int:
    key = unique("own")
    REDIS.xadd(key, {"value": "confirmed"})
    writer = Writer(key)
    refusals = []
    writer.producer.begin_transaction()
    writer.producer.produce(key, "refused", on_delivery=lambda error, _: refusals.append(error and error.code()))
    try:
        writer.commit()
    except KafkaException as refusal:
        expect("the transaction can be aborted", refusal.args[0].txn_requires_abort(), True)
    else:
        raise Mismatch("a Redis stream has taken a transaction")
    writer.abort()
    expect("the refusal", refusals, [INVALID_RECORD])

    writer.topic, _ = new_topic()
    writer.begin("after the marker to the stream")
    writer.commit()
    REDIS.xadd(key, {"value": "confirmed too"})
    expect("XLEN", REDIS.xlen(key), 2)
    return 2


if __name__ == "__main__":
    report = Report("transaction-streams", confluent_kafka.__version__)
    for check in (ranges, groups, waiters, last_marker, amqp_stream, own_stream):
        report.check(check.__name__, check)
    report.check("nats_consumers", lambda: asyncio.run(nats_consumers()))
    report.finish()

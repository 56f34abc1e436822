"""Redis' commands on logs that have been rewritten without most of their records: after XDEL, and by compaction.

Needs what redis_doors.py needs, and FLOTILLA_ADMIN.
"""

import os

import redis
from confluent_kafka import Producer
from confluent_kafka.admin import NewTopic

from plan import Report, eventually, expect
from redis_doors import ADMIN, KAFKA, REDIS, configure
from redis_py import PATIENCE_S, Entry, entries, ids, unique
from testbed import request_json

SEGMENT_BYTES = 1 << 20
COUNT = 300
BODY_BYTES = 10_000
# Of so many records, the first is kept.
STRIDE = 50


def body(number: int) -> str:
    return f"{number:{BODY_BYTES}}"


def await_rewrite(topic: str) -> None:
    """Waits until node 1 has dropped more than half of the log."""

    def is_small() -> bool:
        # `segment.bytes` holds from the next retention check on, and only a later entry ends the segment.
        REDIS.xgroup_create(topic, "passing", "$")
        REDIS.xgroup_destroy(topic, "passing")
        rows = request_json(f"{os.environ['FLOTILLA_ADMIN']}/v1/partitions", timeout_s=PATIENCE_S)
        [replica] = [row for row in rows if row["topic"] == topic]
        return replica["high_watermark"] >= COUNT and replica["bytes"] < COUNT * BODY_BYTES / 2

    eventually("a small log", is_small, True, PATIENCE_S)


def expect_reads(key: str, kept: list[Entry]) -> None:
    """The log begins with these entries. Each read takes one, so that it must cross a gap."""
    REDIS.xgroup_create(key, "late", "0")
    after = "0-0"
    for entry in kept:
        expect("XRANGE", REDIS.xrange(key, f"({after}", count=1), [entry])
        expect("XREAD", entries(REDIS.xread({key: after}, count=1)), [entry])
        expect("XREADGROUP", entries(REDIS.xreadgroup("late", "ann", {key: ">"}, count=1)), [entry])
        before = ids(REDIS.xrevrange(key, f"({entry[0]}", count=1))
        expect("XREVRANGE", before, [] if after == "0-0" else [after])
        after = entry[0]


def deleted() -> int:
    key = unique("deleted")
    REDIS.xgroup_create(key, "early", "0", mkstream=True)
    configure(key, "segment.bytes", str(SEGMENT_BYTES))
    pipeline = REDIS.pipeline(transaction=False)
    for number in range(COUNT):
        # Chosen ids cannot be derived from the records' times.
        pipeline.xadd(key, {"data": body(number)}, f"{number + 1}-0" if number < COUNT / 2 else "*")
    written = pipeline.execute()
    REDIS.xreadgroup("early", "ann", {key: ">"}, count=2)

    REDIS.xdel(key, *(id for number, id in enumerate(written) if number % STRIDE))
    await_rewrite(key)
    kept = [(written[number], {"data": body(number)}) for number in range(0, COUNT, STRIDE)]
    expect("all entries", (REDIS.xlen(key), REDIS.xrange(key)), (len(kept), kept))
    expect_reads(key, kept)
    expect("claimed", REDIS.xautoclaim(key, "early", "bob", 0), ["0-0", kept[:1], [written[1]]])
    expect("unread", entries(REDIS.xreadgroup("early", "bob", {key: ">"})), kept[1:])
    return len(kept)


def compacted() -> int:
    key = unique("compacted")
    topic = NewTopic(key, 1, config={"cleanup.policy": "compact", "segment.bytes": str(SEGMENT_BYTES)})
    ADMIN.create_topics([topic])[key].result(PATIENCE_S)
    producer = Producer(KAFKA | {"enable.idempotence": True, "batch.size": 100_000})
    for number in range(COUNT):
        producer.produce(key, body(number), "often" if number % STRIDE else str(number))
    expect("unsent records", producer.flush(PATIENCE_S), 0)

    await_rewrite(key)
    numbers = range(0, COUNT // 2, STRIDE)
    expect_reads(key, [(f"0-{number + 1}", {"value": body(number), "key": str(number)}) for number in numbers])
    return len(numbers)


if __name__ == "__main__":
    report = Report("redis-gaps", redis.__version__)
    for check in (deleted, compacted):
        report.check(check.__name__, check)
    report.finish()

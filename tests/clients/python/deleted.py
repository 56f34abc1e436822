"""Kafka's clients read a Redis stream from which XDEL has deleted records: `deleted.py NAME=COMMAND...`.

Each command is a consumer that takes a topic, and prints the offset of every record. `deleted.py --consume TOPIC` is
that of librdkafka. Needs what redis_doors.py needs, and the only node's FLOTILLA_ADMIN.
"""

import os
import subprocess
import sys
import time
from functools import partial
from urllib.request import urlopen

import redis
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, Producer, TopicPartition

from plan import Report, expect
from redis_doors import KAFKA, REDIS
from redis_py import PATIENCE_S, ids, unique

# Of a batch of ten: the first, a middle and the last record.
SOME = (0, 4, 9)
CODECS = ("gzip", "none", "snappy", "lz4", "zstd")
# A run of deleted records that exceeds what the clients fetch at a time.
RUN_BATCHES, RUN_VALUE_BYTES = 12, 20_000


def consume(topic: str) -> None:
    consumer = Consumer(KAFKA | {"group.id": topic, "enable.auto.commit": False, "check.crcs": True})
    consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
    while True:
        if (record := consumer.poll(1)) is None:
            continue
        if record.error():
            raise KafkaException(record.error())
        print(record.offset(), flush=True)


def fill(key: str) -> tuple[list[int], int]:
    """Returns the offsets that are left, and the end of the stream. Its last eleven records are deleted."""
    REDIS.xgroup_create(key, "workers", "0", mkstream=True)
    producers = {codec: Producer(KAFKA | {"compression.type": codec, "linger.ms": 1_000}) for codec in CODECS}
    batches = [(codec, 100, SOME) for codec in CODECS]
    batches += [("gzip", 100, range(10)), ("gzip", 100, ())]
    batches += [("none", RUN_VALUE_BYTES, range(10))] * RUN_BATCHES
    batches += [("gzip", 100, SOME), ("gzip", 100, range(10))]

    deleted = set()
    for number, (codec, value_bytes, places) in enumerate(batches):
        for _ in range(10):
            producers[codec].produce(key, "x" * value_bytes, partition=0)
        expect("unsent records", producers[codec].flush(PATIENCE_S), 0)
        deleted |= {10 * number + place for place in places}

    written = ids(REDIS.xrange(key))
    expect("records", len(written), 10 * len(batches))
    expect("deleted records", REDIS.xdel(key, *(written[offset] for offset in sorted(deleted))), len(deleted))
    return [offset for offset in range(len(written)) if offset not in deleted], len(written)


def reads(consumer: subprocess.Popen[str], offsets: list[int]) -> int:
    assert consumer.stdout
    expect("offsets", [consumer.stdout.readline().strip() for _ in offsets], [str(offset) for offset in offsets])
    return len(offsets)


def fetched_batches(topic: str) -> int:
    with urlopen(f"{os.environ['FLOTILLA_ADMIN']}/metrics", timeout=PATIENCE_S) as response:
        lines = response.read().decode().splitlines()
    [line] = [line for line in lines if line.startswith(f'flotilla_fetched_batches_total{{topic="{topic}"}}')]
    return int(line.split()[-1])


def are_at_the_end(topic: str, count: int) -> int:
    """One more batch takes a consumer to the end. A consumer that stays behind gets that batch again and again."""
    before = fetched_batches(topic)
    time.sleep(1)
    expect("surplus batches", max(fetched_batches(topic) - before - count, 0), 0)
    return count


def main(commands: dict[str, str]) -> None:
    report, key = Report("deleted", redis.__version__), unique("deleted")
    left, end = fill(key)
    start = partial(subprocess.Popen, stdout=subprocess.PIPE, text=True)
    consumers = {name: start([*command.split(), key]) for name, command in commands.items()}
    try:
        for name, consumer in consumers.items():
            report.check(name, partial(reads, consumer, left))
        report.check("end", partial(are_at_the_end, key, len(consumers)))
        REDIS.xadd(key, {"data": "new"})
        for name, consumer in consumers.items():
            report.check(f"{name}-continues", partial(reads, consumer, [end]))
    finally:
        for consumer in consumers.values():
            consumer.kill()
    report.finish()


if __name__ == "__main__":
    if sys.argv[1] == "--consume":
        consume(sys.argv[2])
    else:
        main(dict(argument.split("=", 1) for argument in sys.argv[1:]))

"""Transactions meet compaction, retention and a restore: `backup_transactions.py`, with FLOTILLA_BOOTSTRAP of one node.

Standard input names the steps: `compact`, `expire`, `before` a backup, `after` it, `copied TOPIC` for the copy of the ledger, and
`restored` once the node runs on the backup.
"""

import os
import socket
import struct
import sys
import time
from collections.abc import Callable

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from kafka.record.memory_records import MemoryRecords

BOOTSTRAP = os.environ["FLOTILLA_BOOTSTRAP"]
KAFKA = {"bootstrap.servers": BOOTSTRAP, "log_level": 2, "reconnect.backoff.max.ms": 200}
TIMEOUT_S = 60
FETCH = 1
SEGMENT_BYTES = 16384
FILLER = "x" * (SEGMENT_BYTES // 4)
FILLERS = 20
LEDGER = ["committed-0", "committed-1", "plain-0", "plain-1"]


def until(what: str, holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not holds():
        assert time.monotonic() < deadline, f"waited in vain for {what}"
        time.sleep(0.05)


def create(topic: str, partitions: int, configs: dict[str, str]) -> None:
    admin = AdminClient(KAFKA)
    admin.create_topics([NewTopic(topic, partitions, 1, config=configs)])[topic].result(TIMEOUT_S)


def begun(name: str) -> Producer:
    producer = Producer({**KAFKA, "transactional.id": name, "transaction.timeout.ms": 600_000})
    producer.init_transactions(TIMEOUT_S)
    producer.begin_transaction()
    return producer


def write(producer: Producer, topic: str, key: str, value: str | None, partition: int = 0) -> None:
    errors = []
    producer.produce(topic, value, key, partition, on_delivery=lambda error, _: errors.append(error))
    producer.flush(TIMEOUT_S)
    assert errors == [None], errors


def consumer(isolation: str = "read_committed") -> Consumer:
    options = {"enable.partition.eof": True, "enable.auto.commit": False, "fetch.wait.max.ms": 10}
    return Consumer({**KAFKA, **options, "group.id": "tellers", "isolation.level": isolation})


def read(topic: str, isolation: str = "read_committed", partitions: int = 1) -> list[str | None]:
    """The values up to the end of each partition."""
    reader = consumer(isolation)
    reader.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in range(partitions)])
    values, ended = [], set()
    while len(ended) < partitions:
        record = reader.poll(TIMEOUT_S)
        assert record is not None, f"the reader of {topic} does not reach the end"
        if record.error():
            assert record.error().code() == KafkaError._PARTITION_EOF, record.error()
            ended.add(record.partition())
        else:
            values.append(record.value() and record.value().decode())
    reader.close()
    return values


def transactional_batches(topic: str) -> int:
    """Counts the markers of partition 0, which no client shows, and the batches that belong to a transaction."""
    head = struct.pack(">hhihiiiib", FETCH, 4, 0, -1, -1, 0, 0, 1 << 20, 0)
    request = head + struct.pack(">ih", 1, len(topic)) + topic.encode() + struct.pack(">iiqi", 1, 0, 0, 1 << 20)
    host, port = BOOTSTRAP.rsplit(":", 1)
    with socket.create_connection((host, int(port)), TIMEOUT_S) as connection, connection.makefile("rb") as stream:
        connection.sendall(struct.pack(">i", len(request)) + request)
        response = stream.read(struct.unpack(">i", stream.read(4))[0])
    partition = response[18 + len(topic) :]
    assert partition[4:6] == b"\0\0", partition[:6]
    batches = list(iter(MemoryRecords(partition[30:]).next_batch, None))
    assert batches and all(batch.validate_crc() for batch in batches)
    return sum(batch.is_transactional for batch in batches)


def compact() -> None:
    topic = "changelog"
    create(topic, 1, {"cleanup.policy": "compact", "segment.bytes": str(SEGMENT_BYTES), "min.cleanable.dirty.ratio": "0.01"})
    producer, plain = begun("store"), Producer(KAFKA)
    write(producer, topic, "a", "first")
    write(producer, topic, "b", "second")
    producer.commit_transaction(TIMEOUT_S)
    producer.begin_transaction()
    write(producer, topic, "a", "aborted")
    write(producer, topic, "b", None)
    producer.abort_transaction(TIMEOUT_S)
    for _ in range(FILLERS):
        producer.begin_transaction()
        write(producer, topic, "filler", FILLER)
        producer.commit_transaction(TIMEOUT_S)

    producer.begin_transaction()
    write(producer, topic, "a", "open")
    for _ in range(FILLERS):
        write(plain, topic, "filler", FILLER)
    until("the markers to go", lambda: transactional_batches(topic) < FILLERS)
    values = read(topic, "read_uncommitted")
    assert values[-FILLERS - 1 :] == ["open"] + FILLERS * [FILLER], "a pass went beyond the last stable offset"
    assert [value for value in values if value != FILLER] == ["first", "second", "open"]
    assert [value for value in read(topic) if value != FILLER] == ["first", "second"]

    def is_cleaned() -> bool:
        write(plain, topic, "filler", FILLER)
        return transactional_batches(topic) == 0

    producer.abort_transaction(TIMEOUT_S)
    until("the last transaction to go", is_cleaned)
    assert [value for value in read(topic, "read_uncommitted") if value != FILLER] == ["first", "second"]


def expire() -> None:
    topic = "brief"
    create(topic, 1, {"retention.ms": "1"})
    reader = consumer()

    def log_start() -> int:
        return int(reader.get_watermark_offsets(TopicPartition(topic, 0), TIMEOUT_S)[0])

    first, second = begun("first"), begun("second")
    write(first, topic, "a", "aborted")
    write(second, topic, "a", "open")
    first.abort_transaction(TIMEOUT_S)
    until("retention", lambda: log_start() > 0)
    assert log_start() == 1, "retention has passed an open transaction"
    second.commit_transaction(TIMEOUT_S)
    until("retention after the commit", lambda: log_start() == 4)
    reader.close()


def book(producer: Producer, name: str, offset: int | None = None) -> None:
    for partition in (0, 1):
        write(producer, "ledger", name, f"{name}-{partition}", partition)
    if offset is not None:
        member = consumer()
        producer.send_offsets_to_transaction([TopicPartition("ledger", 0, offset)], member.consumer_group_metadata(), TIMEOUT_S)
        member.close()


def before() -> Producer:
    """Returns the producer whose transaction stays open."""
    create("ledger", 2, {})
    producer = begun("teller")
    book(producer, "committed", 1)
    producer.commit_transaction(TIMEOUT_S)
    producer.begin_transaction()
    book(producer, "aborted", 2)
    producer.abort_transaction(TIMEOUT_S)
    producer.begin_transaction()
    book(producer, "open", 3)
    book(Producer(KAFKA), "plain")
    return producer


def restored(survivor: Producer) -> None:
    try:
        survivor.commit_transaction(TIMEOUT_S)
    except KafkaException as refusal:
        assert refusal.args[0].code() == KafkaError.INVALID_PRODUCER_ID_MAPPING, refusal
    else:
        raise AssertionError("a transaction was committed whose last records the backup lacks")

    until("the markers", lambda: len(read("ledger", partitions=2)) >= len(LEDGER))
    assert sorted(map(str, read("ledger", partitions=2))) == LEDGER
    assert [value for value in read("changelog") if value != FILLER] == ["first", "second"]
    member = consumer()
    assert member.committed([TopicPartition("ledger", 0)], TIMEOUT_S)[0].offset == 1
    member.close()

    successor = begun("teller")
    book(successor, "next")
    successor.commit_transaction(TIMEOUT_S)
    until("the next transaction", lambda: sorted(map(str, read("ledger", partitions=2))) == sorted(LEDGER + ["next-0", "next-1"]))


def main() -> None:
    survivor = None
    for line in sys.stdin:
        match line.split():
            case ["compact"]:
                compact()
            case ["expire"]:
                expire()
            case ["before"]:
                survivor = before()
            case ["after"]:
                book(survivor, "lost")
            case ["copied", topic]:
                assert sorted(map(str, read(topic, "read_uncommitted", 2))) == LEDGER
                assert transactional_batches(topic) == 0
            case ["restored"]:
                restored(survivor)
            case _:
                raise ValueError(line)
        print("ok", flush=True)


if __name__ == "__main__":
    main()

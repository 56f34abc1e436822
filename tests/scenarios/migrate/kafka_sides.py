"""The two sides of a migration from Kafka, as a real client sees them, and the commands that move between them."""

import struct
import time
from collections.abc import Callable, Iterable
from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple

from confluent_kafka import (OFFSET_BEGINNING, Consumer, ConsumerGroupTopicPartitions, KafkaError, KafkaException,
                             Producer, ShareConsumer, TopicPartition, admin)
from kafka.record.util import calc_crc32c
from testbed import TIMEOUT_S, Flotilla, until
from testbed.brokers import Kafka, certificates

# Settings of the broker, and configs of a topic, with which Kafka compacts within a second.
QUICK_CLEANER = ("log.cleaner.backoff.ms=200", "log.cleaner.dedupe.buffer.size=4000000")
COMPACTED = {"cleanup.policy": "compact", "segment.ms": "1000", "min.cleanable.dirty.ratio": "0.01"}


class Record(NamedTuple):
    partition: int
    offset: int
    timestamp: tuple[int, int]
    key: bytes | None
    headers: list[tuple[str, bytes]] | None
    value: bytes | None


def only_result(futures: dict[Any, Any]) -> Any:
    [future] = futures.values()
    return future.result(TIMEOUT_S)


def retrying(request: Callable[[], Any]) -> Any:
    """Repeats a request that fails, as it does while a leader or a coordinator is chosen."""
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        try:
            return request()
        except KafkaException:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)


class Side:
    """Kafka or Flotilla. Methods without a partition use partition 0, except those that read."""

    def __init__(self, config: dict[str, Any]) -> None:
        self.config = config | {"reconnect.backoff.max.ms": 500}
        self.admin = admin.AdminClient(self.config)

    def partitions(self, topic: str) -> int:
        found = self.admin.list_topics(timeout=TIMEOUT_S).topics.get(topic)
        return sum(partition.leader >= 0 for partition in found.partitions.values()) if found else 0

    def create(self, topic: str, partitions: int = 1, configs: dict[str, str] | None = None) -> None:
        only_result(self.admin.create_topics([admin.NewTopic(topic, partitions, config=configs or {})]))
        until(f"{topic} exists", lambda: self.partitions(topic) == partitions)

    def grow(self, topic: str, partitions: int) -> None:
        only_result(self.admin.create_partitions([admin.NewPartitions(topic, partitions)]))
        until(f"{topic} has {partitions} partitions", lambda: self.partitions(topic) == partitions)

    def delete(self, topic: str) -> None:
        only_result(self.admin.delete_topics([topic]))
        until(f"{topic} is deleted", lambda: not self.partitions(topic))

    def delete_below(self, topic: str, offset: int) -> None:
        only_result(self.admin.delete_records([TopicPartition(topic, 0, offset)]))

    def get_config(self, topic: str, key: str) -> str:
        return only_result(self.admin.describe_configs([admin.ConfigResource("topic", topic)]))[key].value

    def set_config(self, name: str, key: str, value: str, kind: str = "topic") -> None:
        entry = admin.ConfigEntry(key, value, incremental_operation=admin.AlterConfigOpType.SET)
        resource = admin.ConfigResource(kind, name, incremental_configs=[entry])
        only_result(self.admin.incremental_alter_configs([resource]))

    def send(self, topic: str, records: Iterable[dict[str, Any]], settings: dict[str, Any] | None = None) -> list[Any]:
        """Produces records, each given as arguments of `produce`. Returns the errors."""
        producer = Producer(self.config | {"max.in.flight": 1} | (settings or {}))
        producer.list_topics(topic, TIMEOUT_S)
        errors = []
        for record in records:
            producer.produce(topic, **{"partition": 0} | record, on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(TIMEOUT_S) == 0, f"{topic} takes no records"
        return [error for error in errors if error]

    def write(self, topic: str, numbers: Iterable[int], partition: int = 0) -> None:
        errors = self.send(topic, (numbered(number) | {"partition": partition} for number in numbers))
        assert not errors, errors

    def assert_read_only(self, topic: str) -> None:
        """A producer retries a retriable error until its message times out."""
        errors = self.send(topic, [numbered(-1)], {"message.timeout.ms": 2000})
        assert [error.code() for error in errors] == [KafkaError._MSG_TIMED_OUT], errors

    def begin(self, topic: str, numbers: Iterable[int]) -> Producer:
        """Writes records in a transaction, and leaves it open."""
        producer = Producer(self.config | {"transactional.id": topic, "transaction.timeout.ms": 600_000})
        producer.init_transactions(TIMEOUT_S)
        producer.begin_transaction()
        for number in numbers:
            producer.produce(topic, partition=0, **numbered(number))
        assert producer.flush(TIMEOUT_S) == 0
        return producer

    def transact(self, topic: str, numbers: Iterable[int], commits: bool = True) -> None:
        producer = self.begin(topic, numbers)
        marker = self.bounds(topic)[1]
        (producer.commit_transaction if commits else producer.abort_transaction)(TIMEOUT_S)
        until(f"{topic} has the marker", lambda: self.bounds(topic)[1] > marker)

    def consumer(self, group: str, settings: dict[str, Any] | None = None) -> Consumer:
        own = {"group.id": group, "enable.auto.commit": False, "auto.offset.reset": "error", "check.crcs": True,
               "isolation.level": "read_committed", "fetch.wait.max.ms": 100}
        return Consumer(self.config | own | (settings or {}))

    def bounds(self, topic: str) -> tuple[int, int]:
        with closing(self.consumer("reader", {"isolation.level": "read_uncommitted"})) as consumer:
            return retrying(lambda: consumer.get_watermark_offsets(TopicPartition(topic, 0), TIMEOUT_S))

    def read(self, topic: str, offset: int = OFFSET_BEGINNING) -> list[Record]:
        """The committed records of all partitions. Empty if the topic does not exist."""
        unfinished = set(range(self.partitions(topic)))
        records = []
        deadline = time.monotonic() + TIMEOUT_S
        settings = {"enable.partition.eof": True, "auto.offset.reset": "earliest"}
        with closing(self.consumer("reader", settings)) as consumer:
            consumer.assign([TopicPartition(topic, index, offset) for index in unfinished])
            while unfinished:
                assert time.monotonic() < deadline, f"a reader does not reach the end of {topic}"
                for got in consumer.consume(1000, 0.05):
                    if not got.error():
                        records.append(Record(got.partition(), got.offset(), got.timestamp(), got.key(),
                                              got.headers(), got.value()))
                    elif got.error().code() == KafkaError._PARTITION_EOF:
                        unfinished.discard(got.partition())
                    else:
                        assert "UNKNOWN_" in got.error().name(), got.error()
                        return []
        return sorted(records)

    def numbers(self, topic: str, offset: int = OFFSET_BEGINNING) -> list[int]:
        return [int(record.value) for record in self.read(topic, offset)]

    def commit(self, group: str, topic: str, offset: int, metadata: str = "") -> None:
        """Commits the same offset for every partition."""
        offsets = [TopicPartition(topic, index, offset, metadata) for index in range(self.partitions(topic))]
        with closing(self.consumer(group)) as consumer:
            results = retrying(lambda: consumer.commit(offsets=offsets, asynchronous=False))
        assert not any(result.error for result in results), results

    def committed(self, group: str, topic: str) -> TopicPartition:
        request = ConsumerGroupTopicPartitions(group, [TopicPartition(topic, 0)])
        return retrying(lambda: only_result(self.admin.list_consumer_group_offsets([request]))).topic_partitions[0]

    def position(self, group: str, topic: str) -> int:
        """Negative if the group has committed nothing."""
        return self.committed(group, topic).offset

    def await_position(self, group: str, topic: str, offset: int) -> None:
        until(f"{group} is at offset {offset}", lambda: self.position(group, topic) == offset)

    def work(self, group: str, topic: str, expected: range) -> None:
        """A member of a share group must get exactly the expected numbers, and accepts them."""
        last = expected[-1]
        numbers = []
        with closing(ShareConsumer(self.config | {"group.id": group})) as consumer:
            consumer.subscribe([topic])

            def has_last() -> bool:
                numbers.extend(int(record.value()) for record in consumer.poll(0.5))
                return last in numbers

            until(f"{group} has accepted {last}", has_last)
            assert not any(consumer.commit_sync().values())
        assert numbers == list(expected), numbers


def numbered(number: int) -> dict[str, Any]:
    return {"value": str(number), "key": f"key {number}", "headers": [("tenant", b"eu")]}


class Migration:
    """Moves the topics whose names start with `prefix`, by default to a new node. `old` and `new` are the sides.

    At a secure Kafka, the commands log in as a user named `prefix`, who may only read until `allow_writing`.
    """

    def __init__(self, kafka: Kafka, prefix: str, flotilla: Flotilla | None = None) -> None:
        self.kafka = kafka
        self.prefix = prefix
        self.flotilla = flotilla or Flotilla(settings=("storage.retention_check=1s",))
        self.old = Side(kafka.kafka_config)
        self.new = Side(self.flotilla.kafka_config)
        self.login = []
        if kafka.address != kafka.bootstrap:
            self.login = ["--source-user", prefix, "--source-password-file", kafka.add_user(prefix),
                          "--source-ca", certificates().ca, "--source-mechanism", "scram-sha-512"]
            kafka.allow(prefix, "read describe_configs", "topic")
            kafka.allow(prefix, "describe describe_configs", "group")

    def allow_writing(self, topic: str = "*") -> None:
        self.kafka.allow(self.prefix, "write create alter alter_configs delete", "topic", topic)
        self.kafka.allow(self.prefix, "read", "group")

    def fill(self, *topics: str) -> None:
        """Creates topics at the source, with the numbers 0 to 9."""
        for topic in topics:
            self.old.create(topic)
            self.old.write(topic, range(10))

    def start(self, *options: str) -> None:
        self.run = self.flotilla.spawn("migrate", "run", self.kafka.url, f"--only={self.prefix}*", *self.login,
                                       *options)

    def mirror(self, *topics: str) -> None:
        self.fill(*topics)
        self.start()
        self.await_equal(*topics)

    def do(self, command: str) -> str:
        return self.flotilla.cli("migrate", *command.split(), *self.login)

    def refuses(self, command: str, *words: str) -> None:
        output = self.flotilla.cli("migrate", *command.split(), *self.login, status=1)
        assert all(word in output for word in words), f"{command} does not mention {words}: {output}"

    def status(self) -> dict[str, Any]:
        migrations = (self.flotilla.json("migrate", "status") or {}).get("migrations")
        return migrations[0] if migrations else {}

    def entry(self, section: str, name: str) -> dict[str, Any]:
        return next((entry for entry in self.status().get(section, []) if entry["name"] == name), {})

    def await_stop(self, topic: str) -> str:
        return until(f"the copy of {topic} has stopped", lambda: self.entry("logs", topic).get("stopped"))

    def await_finding(self, *words: str) -> None:
        def is_reported() -> bool:
            health = self.flotilla.json("cluster", "health")
            findings = map(str, health["problems"] + health["warnings"])
            return any(all(word in finding for word in words) for finding in findings)

        until(f"health reports {words}", is_reported)

    def await_equal(self, *topics: str) -> None:
        for topic in topics:
            until(f"{topic} is equal on both sides", lambda: self.new.read(topic) == self.old.read(topic))

    def await_same_numbers(self, topic: str) -> None:
        until(f"{topic} has the same values on both sides", lambda: self.new.numbers(topic) == self.old.numbers(topic))

    def await_rounds(self, writable: Side, topic: str, check: Callable[[], bool]) -> None:
        """Shows that `run` refrains from something: `check` must hold while five records are copied one by one."""
        for number in range(5):
            writable.write(topic, [number])
            self.await_same_numbers(topic)
            assert check()


def segment(kafka: Kafka, topic: str, base_offset: int = 0) -> Path:
    return kafka.data / "1" / f"{topic}-0" / f"{base_offset:020}.log"


def change_byte(kafka: Kafka, topic: str, text: bytes, renews_crc: bool) -> None:
    """Flips a bit of `text` in the broker's file."""
    with segment(kafka, topic).open("r+b") as file:
        data = bytearray(file.read())
        position = data.index(text)
        data[position] ^= 1

        # A batch has its length at byte 8, and at byte 17 the checksum of all that follows.
        start = 0
        while (end := start + 12 + struct.unpack_from(">i", data, start + 8)[0]) <= position:
            start = end
        if renews_crc:
            struct.pack_into(">I", data, start + 17, calc_crc32c(bytes(data[start + 21:end])))
        file.seek(0)
        file.write(data)

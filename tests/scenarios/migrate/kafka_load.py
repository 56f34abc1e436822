"""Applications that keep working in threads, on whichever side they are started, and remember what they did."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from itertools import count
from typing import Any

from confluent_kafka import KafkaError, Producer, TopicPartition

from kafka_sides import Side, numbered, retrying
from testbed import TIMEOUT_S, until

PARTITIONS = 3
WRITE_INTERVAL_S = 0.04
# A consumer takes at most two records in this time. It is slower than the producer, so its group moves with a lag.
READ_INTERVAL_S = 0.1


class Application:
    """A producer of `topic`, and a consumer in `group` that fails if its position is missing or out of range."""

    def __init__(self, source: Side, topic: str, group: str) -> None:
        self.topic = topic
        self.group = group
        self.numbers = count()
        self.acknowledged: list[int] = []
        self.processed: list[int] = []
        self.stopping = threading.Event()
        self.is_draining = False
        source.create(topic, PARTITIONS)
        source.commit(group, topic, 0)

    def start(self, side: Side) -> None:
        self.stopping.clear()
        pool = ThreadPoolExecutor()
        self.threads = [pool.submit(self.produce, side), pool.submit(self.consume, side)]

    def stop(self) -> None:
        self.stopping.set()
        for thread in self.threads:
            thread.result(TIMEOUT_S)

    def produce(self, side: Side) -> None:
        def note(error: KafkaError | None, record: Any) -> None:
            assert not error, error
            self.acknowledged.append(int(record.value()))

        producer = Producer(side.config | {"enable.idempotence": True, "compression.type": "lz4"})
        while not self.stopping.wait(WRITE_INTERVAL_S) and not self.is_draining:
            number = next(self.numbers)
            producer.produce(self.topic, partition=number % PARTITIONS, on_delivery=note, **numbered(number))
            producer.poll(0)
        assert producer.flush(TIMEOUT_S) == 0

    def consume(self, side: Side) -> None:
        self.prepare(side)
        with closing(side.consumer(self.group)) as self.consumer:
            self.consumer.subscribe([self.topic])
            while not self.stopping.wait(READ_INTERVAL_S):
                records = self.consumer.consume(500 if self.is_draining else 2, READ_INTERVAL_S)
                assert not any(record.error() for record in records), [record.error() for record in records]
                if records:
                    ends = {record.partition(): record.offset() + 1 for record in records}
                    numbers = [int(record.value()) for record in records]
                    self.process(numbers, [TopicPartition(self.topic, *end) for end in ends.items()])
                    self.processed += numbers

    def prepare(self, side: Side) -> None:
        pass

    def process(self, numbers: list[int], offsets: list[TopicPartition]) -> None:
        retrying(lambda: self.consumer.commit(offsets=offsets, asynchronous=False))

    def until(self, what: str, holds: Callable[[], bool]) -> None:
        def holds_without_failure() -> bool:
            for thread in self.threads:
                if thread.done():
                    thread.result()
            return holds()

        until(f"{self.group} {what}", holds_without_failure)

    def await_progress(self) -> None:
        acknowledged = len(self.acknowledged) + 10
        processed = len(self.processed) + 6
        self.until("makes progress", lambda: len(self.acknowledged) > acknowledged and len(self.processed) > processed)

    def finish(self, side: Side) -> None:
        """Every acknowledged record must be on `side` once and in order, and must have been processed once."""
        self.is_draining = True
        self.threads[0].result(TIMEOUT_S)
        self.until("has processed everything", lambda: set(self.processed) >= set(self.acknowledged))
        self.stop()
        assert side.numbers(self.topic) == sorted(self.acknowledged, key=lambda number: (number % PARTITIONS, number))
        assert sorted(self.processed) == sorted(self.acknowledged), "records were processed twice"


class Transactional(Application):
    """Copies its input to `output` exactly once. It aborts some transactions, which hold the number -1."""

    def __init__(self, source: Side, topic: str, group: str, output: str) -> None:
        super().__init__(source, topic, group)
        self.output = output
        source.create(output)

    def prepare(self, side: Side) -> None:
        self.producer = Producer(side.config | {"transactional.id": self.group})
        self.producer.init_transactions(TIMEOUT_S)

    def process(self, numbers: list[int], offsets: list[TopicPartition]) -> None:
        if len(self.processed) % 6 < 2:
            self.producer.begin_transaction()
            self.producer.produce(self.output, **numbered(-1))
            self.producer.flush(TIMEOUT_S)
            self.producer.abort_transaction(TIMEOUT_S)

        self.producer.begin_transaction()
        for number in numbers:
            self.producer.produce(self.output, **numbered(number))
        self.producer.send_offsets_to_transaction(offsets, self.consumer.consumer_group_metadata(), TIMEOUT_S)
        self.producer.commit_transaction(TIMEOUT_S)

    def finish(self, side: Side) -> None:
        super().finish(side)
        until(f"{self.output} has each input once", lambda: side.numbers(self.output) == self.processed)


@contextmanager
def running(side: Side, *applications: Application) -> Iterator[None]:
    try:
        for application in applications:
            application.start(side)
        yield
    finally:
        for application in applications:
            application.stopping.set()

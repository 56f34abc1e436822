"""Kafka loads through librdkafka. No record repeats within a log entry, because a node would compress it."""

import json
import random
import time
from collections.abc import Iterable
from itertools import cycle, islice

from confluent_kafka import Consumer, KafkaError, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from nodes import TIMEOUT, address
from watch import Failed

CLIENT = {"bootstrap.servers": address("kafka"), "log_level": 0}
# A prime, so that consecutive records start at different positions for as long as possible.
NOISE_PERIOD = 16_777_213
NOISE = random.Random(1).randbytes(NOISE_PERIOD + 2**20)
DISTINCT_RECORDS = 20_000


def noise(number: int, size: int) -> bytes:
    start = number * size % NOISE_PERIOD
    return NOISE[start:start + size]


def random_records() -> list[bytes]:
    return [noise(number, 1024) for number in range(DISTINCT_RECORDS)]


def json_records() -> list[bytes]:
    """Orders with ten items each."""
    dice = random.Random(1)
    records = []
    for _ in range(DISTINCT_RECORDS):
        items = [{"sku": f"SKU-{dice.randrange(5000)}", "quantity": dice.randrange(1, 4),
                  "price_cents": dice.randrange(10_000), "currency": "EUR"} for _ in range(10)]
        order = {"id": f"{dice.getrandbits(128):x}", "type": "order.created", "customer": dice.randrange(10**6)}
        records.append(json.dumps(order | {"items": items}).encode())
    return records


def create(topics: Iterable[NewTopic]) -> None:
    """Creates one topic after the other, so that their logs are stored in this order."""
    admin = AdminClient(CLIENT)
    for topic in topics:
        admin.create_topics([topic])[topic.topic].result()


def delete(topics: list[int]) -> None:
    admin = AdminClient(CLIENT)
    for deleted in admin.delete_topics(list(map(str, topics))).values():
        deleted.result()


def produce_batches(records: list[bytes], total_bytes: float) -> tuple[int, float]:
    """Fills a new replicated topic at full speed. Returns the bytes of the values, and the seconds that they took."""
    partitions = 6
    create([NewTopic("batches", partitions, 3)])
    errors = []
    producer = Producer(CLIENT | {"batch.size": 16384, "max.in.flight": 32, "queue.buffering.max.kbytes": 32768,
                                  "delivery.report.only.error": True,
                                  "on_delivery": lambda error, _: errors.append(error)})
    for partition in range(partitions):
        producer.produce("batches", b"", partition=partition)
    producer.flush()

    count = int(total_bytes * len(records) / sum(map(len, records)))
    began = time.monotonic()
    for number, record in enumerate(islice(cycle(records), count)):
        while True:
            try:
                producer.produce("batches", record, partition=number % partitions)
                break
            except BufferError:
                producer.poll(0.01)
    producer.flush()
    seconds = time.monotonic() - began
    if errors:
        raise Failed(f"{len(errors)} records were rejected: {errors[0]}")
    return sum(map(len, islice(cycle(records), count))), seconds


class Entries:
    """Writes random records to numbered topics of one partition. A topic has at most one record in flight, so each
    record is a log entry of its own. The topic and the offset determine a record's value."""

    def __init__(self, size: int, configs: list[dict[str, str]], timeout: int = TIMEOUT) -> None:
        create(NewTopic(str(topic), 1, 1, config=config) for topic, config in enumerate(configs))
        self.size = size
        self.topics = range(len(configs))
        self.acknowledged = [0] * len(configs)
        self.error: KafkaError | None = None
        self.producer = Producer(CLIENT | {"enable.idempotence": True, "linger.ms": 0,
                                           "message.timeout.ms": timeout * 1000, "on_delivery": self.on_delivery})

    @property
    def written(self) -> int:
        return sum(self.acknowledged) * self.size

    def value(self, topic: int, offset: int) -> bytes:
        return noise(offset * len(self.topics) + topic, self.size)

    def on_delivery(self, error: KafkaError | None, message: Message) -> None:
        if error:
            self.error = error
        else:
            self.acknowledged[int(message.topic())] += 1

    def try_write(self, topics: Iterable[int]) -> bool:
        """Writes one record to each topic, and returns whether all were acknowledged."""
        self.error = None
        for topic in topics:
            self.producer.produce(str(topic), self.value(topic, self.acknowledged[topic]), partition=0)
        self.producer.flush()
        return self.error is None

    def write(self, topics: Iterable[int]) -> None:
        if not self.try_write(topics):
            raise Failed(f"a record was rejected: {self.error}")

    def await_readable(self) -> None:
        """Returns when every topic reports its acknowledged records."""
        consumer = Consumer(CLIENT | {"group.id": "verify"})
        for topic in self.topics:
            _, end = consumer.get_watermark_offsets(TopicPartition(str(topic), 0), timeout=TIMEOUT)
            if end != self.acknowledged[topic]:
                raise Failed(f"topic {topic} has {end} of {self.acknowledged[topic]} records")
        consumer.close()

    def count_lost(self, ends: dict[int, int], starts: dict[int, int] | None = None) -> int:
        """Reads each topic up to the given offset, and counts the records that are missing or changed."""
        starts = starts or dict.fromkeys(ends, 0)
        consumer = Consumer(CLIENT | {"group.id": "verify", "enable.auto.commit": False, "fetch.queue.backoff.ms": 10})
        consumer.assign([TopicPartition(str(topic), 0, starts[topic]) for topic in ends])
        lost = sum(ends.values()) - sum(starts.values())
        while lost and (message := consumer.poll(30)) is not None:
            if message.error():
                raise Failed(f"a fetch failed: {message.error()}")
            topic, offset = int(message.topic()), message.offset()
            if offset < ends[topic] and message.value() == self.value(topic, offset):
                lost -= 1
        consumer.close()
        return lost

"""The steady traffic: a long-lived log for each way to write and consume messages.

A session is a generator that connects, and yields after each step of its work. Its worker replaces it regularly, and
after an error. A reader records a message before it acknowledges the message.
"""

import asyncio
import uuid
from abc import ABC, abstractmethod
from collections.abc import Generator
from contextlib import suppress
from itertools import count

import pika
from confluent_kafka import OFFSET_BEGINNING, OFFSET_END, AcknowledgeType, KafkaError, KafkaException, TopicPartition
from ledger import LATE, LIVE, READERS, Ledger, payload
from secure_cluster import EXPIRY_S, REQUEST_TIMEOUT_S, SecureCluster, produce

Session = Generator[None, None, None]
PARTITIONS = 3


def new_id() -> str:
    return uuid.uuid4().hex


def keyed(bodies: list[bytes]) -> list[tuple[bytes, bytes]]:
    return [(body[:8], body) for body in bodies]


class Traffic(ABC):
    log: str
    writes_per_second = 1.5

    def __init__(self, cluster: SecureCluster) -> None:
        self.cluster = cluster
        self.ledger = Ledger(self.log)
        self.create()

    @abstractmethod
    def create(self) -> None:
        """Creates the log and the positions of its readers."""

    @abstractmethod
    def write(self) -> Session:
        """Each step is one acknowledged write."""

    @abstractmethod
    def read(self, reader: str) -> Session:
        """Each step waits up to a second for messages."""

    @abstractmethod
    def purge(self) -> None:
        """Deletes the messages that the late reader has not read."""


class Kafka(Traffic):
    log = "kafka"
    writes_per_second = 1.0
    batch = 100

    def create(self) -> None:
        self.cluster.cli("topic", "create", self.log, "--partitions", PARTITIONS)

    def write(self) -> Session:
        producer = self.cluster.producer()
        while True:
            with self.ledger.writing(self.batch) as bodies:
                produce(producer, self.log, keyed(bodies))
            yield

    def read(self, reader: str) -> Session:
        config = {"group.protocol": "consumer" if reader == LIVE else "classic", "enable.auto.offset.store": False}
        with self.cluster.consumer(f"{self.log}-{reader}", config) as consumer:
            consumer.subscribe([self.log])
            while True:
                for record in consumer.consume(500, 1):
                    if record.error():
                        raise KafkaException(record.error())
                    self.ledger.receive(reader, record.value(), (record.partition(), record.offset()))
                    consumer.store_offsets(record)
                yield

    def purge(self) -> None:
        ends = [TopicPartition(self.log, partition, OFFSET_END) for partition in range(PARTITIONS)]
        admin = self.cluster.admin()
        for deletion in admin.delete_records(ends).values():
            deletion.result()


class Transactions(Kafka):
    log = "transactions"
    writes_per_second = 0.25
    batch = 40

    def write(self) -> Session:
        # Without the idle timeout, librdkafka can hang after a failover. See "Known client bugs" in the manual.
        config = {"transactional.id": new_id(), "transaction.timeout.ms": 30_000, "connections.max.idle.ms": 5_000}
        producer = self.cluster.producer(config)
        producer.init_transactions(REQUEST_TIMEOUT_S)
        with self.cluster.consumer(new_id()) as consumer:
            group = consumer.consumer_group_metadata()

        for number in count(1):
            aborts = number % 5 == 0
            with self.ledger.writing(self.batch, aborts) as bodies:
                producer.begin_transaction()
                produce(producer, self.log, keyed(bodies))
                producer.send_offsets_to_transaction([TopicPartition(Kafka.log, 0, number)], group, REQUEST_TIMEOUT_S)
                end = producer.abort_transaction if aborts else producer.commit_transaction
                end(REQUEST_TIMEOUT_S)
            yield


class Shares(Kafka):
    log = "shares"
    batch = 10

    def create(self) -> None:
        super().create()
        for reader in READERS:
            self.cluster.cli("group", "alter", f"{self.log}-{reader}", "-c", "share.auto.offset.reset=earliest")

    def read(self, reader: str) -> Session:
        with self.cluster.share_consumer(f"{self.log}-{reader}") as consumer:
            consumer.subscribe([self.log])
            while True:
                for record in consumer.poll(1):
                    if record.error():
                        raise KafkaException(record.error())
                    if record.offset() % 10 == 0 and record.delivery_count() == 1:
                        consumer.acknowledge(record, AcknowledgeType.RELEASE)
                    else:
                        self.ledger.receive(reader, record.value(), (record.partition(), record.offset()))
                        consumer.acknowledge(record, AcknowledgeType.ACCEPT)
                consumer.commit_sync()
                yield


class Amqp(Traffic):
    log = "amqp"

    def create(self) -> None:
        with self.cluster.amqp() as channel:
            channel.exchange_declare(self.log, "fanout", durable=True)
            for reader in READERS:
                channel.queue_declare(reader, durable=True, arguments={"x-dedup-window": EXPIRY_S * 1000})
                channel.queue_bind(reader, self.log)

    def write(self) -> Session:
        with self.cluster.amqp() as channel:
            while True:
                properties = pika.BasicProperties(delivery_mode=2, message_id=new_id())
                with self.ledger.writing(1) as [body]:
                    channel.basic_publish(self.log, "", body, properties, mandatory=True)
                yield

    def read(self, reader: str) -> Session:
        with self.cluster.amqp() as channel:
            channel.basic_qos(prefetch_count=100)
            for delivery, _, body in channel.consume(reader, inactivity_timeout=1):
                if delivery and delivery.delivery_tag % 10 == 0 and not delivery.redelivered:
                    channel.basic_nack(delivery.delivery_tag)
                elif delivery:
                    self.ledger.receive(reader, body)
                    channel.basic_ack(delivery.delivery_tag)
                yield

    def purge(self) -> None:
        with self.cluster.amqp() as channel:
            channel.queue_purge(LATE)


class Redis(Traffic):
    log = "redis"

    def create(self) -> None:
        with self.cluster.redis() as client:
            for reader in READERS:
                client.xgroup_create(self.log, reader, mkstream=True)

    def write(self) -> Session:
        producer = new_id()
        trim: list[object] = []
        with self.cluster.redis() as client:
            while True:
                with self.ledger.writing(1) as [body]:
                    words = [self.log, "IDMP", producer, new_id(), *trim, "*", "body", body]
                    entry = client.execute_command("XADD", *words)
                trim = ["MINID", "~", int(entry.partition(b"-")[0]) - self.cluster.retention_s * 1000]
                yield

    def read(self, reader: str) -> Session:
        # The entries that the previous session left pending come first.
        start = "0"
        with self.cluster.redis() as client:
            while True:
                streams = client.xreadgroup(reader, "worker", {self.log: start}, count=100, block=1000)
                entries = dict(streams[0][1]) if streams else {}
                for entry, fields in entries.items():
                    self.ledger.receive(reader, fields[b"body"], entry)
                if entries:
                    client.xack(self.log, reader, *entries)
                else:
                    start = ">"
                yield

    def purge(self) -> None:
        with self.cluster.redis() as client:
            client.xtrim(self.log, maxlen=0, approximate=False)


class JetStream(Traffic):
    log = "nats"

    def create(self) -> None:
        with self.cluster.nats() as (client, wait):
            streams = client.jetstream(timeout=REQUEST_TIMEOUT_S)
            wait(streams.add_stream(name=self.log, subjects=[f"{self.log}.*"], max_age=self.cluster.retention_s,
                                    num_replicas=3, duplicate_window=EXPIRY_S))
            for reader in READERS:
                wait(streams.add_consumer(self.log, durable_name=reader, ack_policy="explicit", ack_wait=10))

    def write(self) -> Session:
        with self.cluster.nats() as (client, wait):
            streams = client.jetstream()
            while True:
                with self.ledger.writing(1) as [body]:
                    wait(streams.publish(f"{self.log}.{new_id()}", body, headers={"Nats-Msg-Id": new_id()}))
                yield

    def read(self, reader: str) -> Session:
        with self.cluster.nats() as (client, wait):
            subscription = wait(client.jetstream().pull_subscribe_bind(reader, self.log))

            async def step() -> None:
                with suppress(asyncio.TimeoutError):
                    for message in await subscription.fetch(100, timeout=1):
                        self.ledger.receive(reader, message.data, message.metadata.sequence.stream)
                        await message.ack()

            while True:
                yield wait(step())

    def purge(self) -> None:
        with self.cluster.nats() as (client, wait):
            wait(client.jetstream().purge_stream(self.log))


class Compaction:
    """A compacted topic in which every key is written, overwritten and later deleted."""

    log = "compacted"
    KEYS_PER_STEP = 5
    LIVE_KEYS = 1_000

    def __init__(self, cluster: SecureCluster) -> None:
        self.cluster = cluster
        self.next_key = 0
        self.expected: dict[bytes, bytes] = {}
        cluster.cli("topic", "create", self.log, "--partitions=1", "--config=cleanup.policy=compact")

    def write(self) -> Session:
        """A failed step is repeated, so the topic's content is known after the first step of a session."""
        producer = self.cluster.producer()
        for step in count():
            changes: dict[bytes, bytes | None] = {}
            for key in range(self.next_key, self.next_key + self.KEYS_PER_STEP):
                changes[b"%d" % key] = changes[b"%d" % (key - self.LIVE_KEYS // 2)] = payload(self.log, key)
                changes[b"%d" % (key - self.LIVE_KEYS)] = None
            produce(producer, self.log, list(changes.items()))
            self.next_key += self.KEYS_PER_STEP
            self.expected = {key: value for key, value in (self.expected | changes).items() if value}
            if step == 0:
                self.verify()
            yield

    def verify(self) -> None:
        found = {}
        with self.cluster.consumer(self.log, {"enable.partition.eof": True, "enable.auto.commit": False}) as consumer:
            consumer.assign([TopicPartition(self.log, 0, OFFSET_BEGINNING)])
            while not (record := consumer.poll()).error():
                found[record.key()] = record.value()
            if record.error().code() != KafkaError._PARTITION_EOF:
                raise KafkaException(record.error())

        wrong = [key for key in found | self.expected if found.get(key) != self.expected.get(key)]
        assert not wrong, f"{len(wrong)} keys do not have their last acknowledged value, such as {wrong[:5]}"


def create_traffic(cluster: SecureCluster) -> list[Traffic]:
    return [Kafka(cluster), Transactions(cluster), Shares(cluster), Amqp(cluster), Redis(cluster), JetStream(cluster)]

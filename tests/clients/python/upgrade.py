"""Clients beside a rolling upgrade: `upgrade.py`, with FLOTILLA_BOOTSTRAP and FLOTILLA_AMQP.

A producer and a group's consumer of confluent-kafka, which find their way by themselves, and a publisher and a consumer of pika, which
connect anew as its users write it. All go on until standard input ends. Then everything that was acknowledged must have been read.
A line on standard input is answered with `served` once both writers have got further.
"""

import itertools
import os
import sys
import threading
import time
from collections.abc import Iterable
from urllib.parse import urlparse

import pika
from confluent_kafka import Consumer, KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic

BOOTSTRAP = os.environ["FLOTILLA_BOOTSTRAP"]
NODES = [urlparse(address) for address in os.environ["FLOTILLA_AMQP"].split(",")]
NAME = f"upgrade-{os.getpid()}"
QUEUE = f"{NAME}-queue"
PERIOD_S = 0.01
STEP = 12
PATIENCE_S = 60

ended = threading.Event()
errors: list[str] = []


class Kafka:
    """What was acknowledged of a topic, and what its group has read."""

    def __init__(self) -> None:
        self.acknowledged: set[int] = set()
        self.read: set[int] = set()
        admin = AdminClient({"bootstrap.servers": BOOTSTRAP})
        new = NewTopic(NAME, num_partitions=6, replication_factor=3)
        admin.create_topics([new], operation_timeout=15)[NAME].result(20)

    def produce(self) -> None:
        producer = Producer({"bootstrap.servers": BOOTSTRAP, "enable.idempotence": True, "log_level": 2})

        def told(number: int):
            def tell(error, _message) -> None:
                errors.append(f"kafka: record {number}: {error}") if error else self.acknowledged.add(number)

            return tell

        for number in itertools.count():
            if ended.is_set():
                break
            producer.produce(NAME, value=str(number).encode(), on_delivery=told(number))
            producer.poll(PERIOD_S)
        if producer.flush(PATIENCE_S):
            errors.append("kafka: records without an answer")

    def consume(self, done: threading.Event) -> None:
        consumer = Consumer({"bootstrap.servers": BOOTSTRAP, "group.id": NAME, "auto.offset.reset": "earliest", "log_level": 2})
        consumer.subscribe([NAME])
        while not done.is_set():
            for message in consumer.consume(100, timeout=0.1):
                if message.error():
                    errors.append(f"kafka: {KafkaException(message.error())}")
                else:
                    self.read.add(int(message.value()))
        consumer.close()


class Amqp:
    """What was confirmed of a queue, and what was consumed of it."""

    def __init__(self) -> None:
        self.acknowledged: set[int] = set()
        self.read: set[int] = set()

    def channel(self):
        """A channel to the first node that takes it, as long as it takes."""
        deadline = time.monotonic() + PATIENCE_S
        for node in itertools.cycle(NODES):
            try:
                parameters = pika.ConnectionParameters(node.hostname, node.port, heartbeat=10, blocked_connection_timeout=20)
                channel = pika.BlockingConnection(parameters).channel()
                channel.queue_declare(QUEUE, durable=True)
                return channel
            except (pika.exceptions.AMQPError, OSError) as error:
                if time.monotonic() > deadline:
                    raise RuntimeError(f"no node takes a client: {error!r}") from error
                time.sleep(0.1)

    def publish(self) -> None:
        numbers, channel = itertools.count(), None
        while not ended.is_set():
            number = next(numbers)
            while True:
                try:
                    if channel is None:
                        channel = self.channel()
                        channel.confirm_delivery()
                    channel.basic_publish("", QUEUE, str(number).encode(), pika.BasicProperties(delivery_mode=2))
                    self.acknowledged.add(number)
                    break
                except (pika.exceptions.AMQPError, OSError):
                    channel = None
            time.sleep(PERIOD_S)

    def consume(self, done: threading.Event) -> None:
        while not done.is_set():
            try:
                channel = self.channel()
                channel.basic_qos(prefetch_count=50)
                for method, _properties, body in channel.consume(QUEUE, inactivity_timeout=0.1):
                    if method:
                        self.read.add(int(body))
                        channel.basic_ack(method.delivery_tag)
                    if done.is_set():
                        return
            except (pika.exceptions.AMQPError, OSError):
                time.sleep(0.1)


def guarded(work, *arguments) -> threading.Thread:
    def run() -> None:
        try:
            work(*arguments)
        except Exception as error:
            errors.append(repr(error))

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    return thread


def are_served(clients: Iterable[Kafka | Amqp]) -> bool:
    """Waits until each client has `STEP` more acknowledgements."""
    goals = [(client, len(client.acknowledged) + STEP) for client in clients]
    deadline = time.monotonic() + PATIENCE_S
    while any(len(client.acknowledged) < goal for client, goal in goals):
        if time.monotonic() > deadline:
            return False
        time.sleep(0.05)
    return True


def main() -> int:
    clients = {"kafka": Kafka(), "amqp": Amqp()}
    done = threading.Event()
    writers = [guarded(client.produce if name == "kafka" else client.publish) for name, client in clients.items()]
    readers = [guarded(client.consume, done) for client in clients.values()]
    deadline = time.monotonic() + PATIENCE_S
    while not all(client.read for client in clients.values()) and time.monotonic() < deadline:
        time.sleep(0.05)
    print("begun", flush=True)
    for _ in sys.stdin:
        print("served" if are_served(clients.values()) else "stuck", flush=True)
    ended.set()
    for writer in writers:
        writer.join(PATIENCE_S)
    deadline = time.monotonic() + PATIENCE_S
    while any(client.acknowledged - client.read for client in clients.values()) and time.monotonic() < deadline:
        time.sleep(0.1)
    done.set()
    for reader in readers:
        reader.join(PATIENCE_S)
    for name, client in clients.items():
        lost = sorted(client.acknowledged - client.read)
        if lost:
            errors.append(f"{name}: {len(lost)} lost: {lost[:10]}")
        if len(client.acknowledged) < 100:
            errors.append(f"{name}: too little to prove anything")
    told = " ".join(f"{name}={len(client.acknowledged)}" for name, client in clients.items())
    print(f"{told} errors={len(errors)} {'; '.join(errors[:5])}", flush=True)
    return 1 if errors else 0


if __name__ == "__main__":
    sys.exit(main())

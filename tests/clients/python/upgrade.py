"""Clients beside a rolling upgrade: `upgrade.py`, with FLOTILLA_BOOTSTRAP and FLOTILLA_AMQP.

A producer and a group's consumer of confluent-kafka, which find their way by themselves, and a publisher and a consumer of pika, which
connect anew as its users write it. All go on until standard input ends. Then everything that was acknowledged must have been read.
A line on standard input is answered with `served` once both writers have got further. The line `log in USER PASSWORD CA_FILE`
first makes all four connect anew, with TLS and that login.
"""

import itertools
import os
import ssl
import sys
import threading
import time
from collections.abc import Iterable
from dataclasses import dataclass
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


@dataclass
class Login:
    user: str
    password: str
    ca: str


class Logins:
    """The login that the clients should use, and the one that each client's thread has taken."""

    def __init__(self) -> None:
        self.wanted: Login | None = None
        self.taken: dict[int, Login | None] = {}

    def take(self) -> Login | None:
        login = self.taken[threading.get_ident()] = self.wanted
        return login

    def is_outdated(self) -> bool:
        return self.taken[threading.get_ident()] != self.wanted

    def are_current(self) -> bool:
        return all(login == self.wanted for login in list(self.taken.values()))


ended = threading.Event()
errors: list[str] = []
logins = Logins()


def kafka_settings() -> dict[str, str | int]:
    settings: dict[str, str | int] = {"bootstrap.servers": BOOTSTRAP, "log_level": 2}
    if login := logins.take():
        settings |= {"security.protocol": "SASL_SSL", "ssl.ca.location": login.ca, "sasl.mechanism": "SCRAM-SHA-256"}
        settings |= {"sasl.username": login.user, "sasl.password": login.password}
    return settings


class Kafka:
    """What was acknowledged of a topic, and what its group has read."""

    def __init__(self) -> None:
        self.acknowledged: set[int] = set()
        self.read: set[int] = set()
        admin = AdminClient({"bootstrap.servers": BOOTSTRAP})
        new = NewTopic(NAME, num_partitions=6, replication_factor=3)
        admin.create_topics([new], operation_timeout=15)[NAME].result(20)

    def produce(self) -> None:
        def told(number: int):
            def tell(error, _message) -> None:
                errors.append(f"kafka: record {number}: {error}") if error else self.acknowledged.add(number)

            return tell

        numbers = itertools.count()
        while not ended.is_set():
            producer = Producer(kafka_settings() | {"enable.idempotence": True})
            while not ended.is_set() and not logins.is_outdated():
                number = next(numbers)
                producer.produce(NAME, value=str(number).encode(), on_delivery=told(number))
                producer.poll(PERIOD_S)
            if producer.flush(PATIENCE_S):
                errors.append("kafka: records without an answer")

    def consume(self, done: threading.Event) -> None:
        while not done.is_set():
            consumer = Consumer(kafka_settings() | {"group.id": NAME, "auto.offset.reset": "earliest"})
            consumer.subscribe([NAME])
            while not done.is_set() and not logins.is_outdated():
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
        login = logins.take()
        for node in itertools.cycle(NODES):
            try:
                parameters = pika.ConnectionParameters(node.hostname, node.port, heartbeat=10, blocked_connection_timeout=20)
                if login:
                    parameters.credentials = pika.PlainCredentials(login.user, login.password)
                    parameters.ssl_options = pika.SSLOptions(ssl.create_default_context(cafile=login.ca), node.hostname)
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
                    if logins.is_outdated():
                        channel.connection.close()
                        channel = None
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
                    if logins.is_outdated():
                        channel.connection.close()
                        break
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
    """Waits until each client has the wanted login, and `STEP` more acknowledgements."""
    goals = [(client, len(client.acknowledged) + STEP) for client in clients]
    deadline = time.monotonic() + PATIENCE_S
    while not logins.are_current() or any(len(client.acknowledged) < goal for client, goal in goals):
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
    for line in sys.stdin:
        if line.startswith("log in "):
            logins.wanted = Login(*line.rstrip("\n").split(" ", 4)[2:])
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

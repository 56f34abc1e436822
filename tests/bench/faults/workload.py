"""Producers and consumers of the four protocols, which record when they make progress.

A client retries a failed request on the same connection. It moves to the next address only if its connection is closed
or shows no sign of life, so a node that keeps its clients without serving them causes a stall.
"""

import asyncio
import os
import socket
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import confluent_kafka
import nats
import pika
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from scenarios import CLIENT_TIMEOUT
from testbed import until

USER = PASSWORD = "bench"
# The random part of a message, which does not fit into one packet even if it is compressed.
MESSAGE_BYTES = 2048
WRITE_INTERVAL = 0.2
RETRY_DELAY = 0.1
CONNECT_TIMEOUT = 2
KEEPALIVE = {"TCP_KEEPIDLE": 2, "TCP_KEEPINTVL": 2, "TCP_USER_TIMEOUT": CLIENT_TIMEOUT * 1000}
ERRORS = (OSError, asyncio.TimeoutError, confluent_kafka.KafkaException, pika.exceptions.AMQPError, redis.RedisError,
          pika.adapters.utils.connection_workflow.AMQPConnectorException, nats.errors.Error)


class Connection(ABC):
    name: str
    port: int
    log: str

    def __init__(self, hosts: list[str], client_name: str) -> None:
        self.hosts = hosts
        self.client_name = client_name
        self.disconnects = 0
        self.connect()

    def reconnect(self) -> None:
        self.disconnects += 1
        while True:
            self.hosts = self.hosts[1:] + self.hosts[:1]
            try:
                return self.connect()
            except ERRORS:
                time.sleep(RETRY_DELAY)

    @abstractmethod
    def connect(self) -> None:
        """Connects to the first host."""

    @abstractmethod
    def is_lost(self, error: Exception) -> bool:
        """Whether the application must reconnect after this error."""

    @abstractmethod
    def write(self, body: bytes) -> None:
        """Returns when the cluster has acknowledged the message."""

    @abstractmethod
    def read(self) -> list[bytes]:
        """Waits about a second for the next messages."""


class Kafka(Connection):
    name, port, log = "Kafka", 9092, "records"

    def connect(self) -> None:
        self.client: Any = None
        self.settings = {"bootstrap.servers": ",".join(f"{host}:{self.port}" for host in self.hosts),
                         "socket.timeout.ms": CLIENT_TIMEOUT * 1000, "error_cb": self.count_disconnect,
                         "socket.connection.setup.timeout.ms": CONNECT_TIMEOUT * 1000,
                         "message.max.bytes": 20_000_000}

    def count_disconnect(self, error: confluent_kafka.KafkaError) -> None:
        if error.code() == confluent_kafka.KafkaError._TRANSPORT:
            self.disconnects += 1

    def is_lost(self, error: Exception) -> bool:
        return False

    def write(self, body: bytes) -> None:
        if self.client is None:
            self.client = confluent_kafka.Producer(self.settings | {"enable.idempotence": True})
        errors = []
        self.client.produce(self.log, body, on_delivery=lambda error, _: errors.append(error))
        self.client.flush()
        if errors[0]:
            raise confluent_kafka.KafkaException(errors[0])

    def read(self) -> list[bytes]:
        if self.client is None:
            consumer = {"group.id": self.client_name, "enable.auto.commit": False}
            self.client = confluent_kafka.Consumer(self.settings | consumer)
            self.client.assign([confluent_kafka.TopicPartition(self.log, 0, 0)])
        record = self.client.poll(1)
        return [] if record is None or record.error() else [record.value()]


class Amqp(Connection):
    name, port, log = "AMQP", 5672, "jobs"

    def connect(self) -> None:
        parameters = pika.ConnectionParameters(self.hosts[0], self.port, socket_timeout=CONNECT_TIMEOUT,
                                               credentials=pika.PlainCredentials(USER, PASSWORD), tcp_options=KEEPALIVE)
        self.channel = pika.BlockingConnection(parameters).channel()
        self.channel.confirm_delivery()
        self.channel.basic_qos(prefetch_count=10)

    def declare(self, replicas: int) -> None:
        arguments = {"x-queue-type": "quorum", "x-quorum-initial-group-size": replicas}
        self.channel.queue_declare(self.log, durable=True, arguments=arguments)

    def is_lost(self, error: Exception) -> bool:
        return not self.channel.is_open

    def write(self, body: bytes) -> None:
        self.channel.basic_publish("", self.log, body, pika.BasicProperties(delivery_mode=2), mandatory=True)

    def read(self) -> list[bytes]:
        delivery, _, body = next(self.channel.consume(self.log, inactivity_timeout=1), (None, None, None))
        if delivery is None or body is None:
            return []
        # The message counts as received even if its acknowledgement fails. The next read reports the error.
        with suppress(*ERRORS):
            self.channel.basic_ack(delivery.delivery_tag)
        return [body]


class Redis(Connection):
    name, port, log = "Redis", 6379, "entries"
    position = b"0"

    def connect(self) -> None:
        keepalive = {getattr(socket, option): value for option, value in KEEPALIVE.items()}
        # A connection pool would hide a disconnect by reconnecting to the same address.
        self.client = redis.Redis(self.hosts[0], self.port, protocol=2, retry=Retry(NoBackoff(), 0),
                                  socket_timeout=None, socket_connect_timeout=CONNECT_TIMEOUT, socket_keepalive=True,
                                  socket_keepalive_options=keepalive, single_connection_client=True)
        self.client.ping()

    def is_lost(self, error: Exception) -> bool:
        return isinstance(error, (redis.ConnectionError, redis.TimeoutError))

    def write(self, body: bytes) -> None:
        self.client.xadd(self.log, {"body": body})

    def read(self) -> list[bytes]:
        streams = self.client.xread({self.log: self.position}, count=100, block=1000)
        if not streams:
            return []
        entries = streams[0][1]
        self.position = entries[-1][0]
        return [fields[b"body"] for _, fields in entries]


class JetStream(Connection):
    name, port, log = "NATS", 4222, "events"

    def __init__(self, hosts: list[str], client_name: str) -> None:
        self.wait = asyncio.new_event_loop().run_until_complete
        self.has_consumer = False
        super().__init__(hosts, client_name)

    def connect(self) -> None:
        self.client = self.wait(nats.connect(
            f"nats://{self.hosts[0]}:{self.port}", allow_reconnect=False, connect_timeout=CONNECT_TIMEOUT,
            max_reconnect_attempts=1, reconnect_time_wait=0, ping_interval=CLIENT_TIMEOUT / 3, max_outstanding_pings=2))
        self.stream = self.client.jetstream()
        self.subscription: Any = None

    def declare(self) -> None:
        def is_created() -> bool:
            try:
                return bool(self.wait(self.stream.add_stream(name=self.log, subjects=[self.log], num_replicas=3)))
            except nats.errors.Error:
                return False

        until("the stream is created", is_created)

    def is_lost(self, error: Exception) -> bool:
        return not self.client.is_connected

    def write(self, body: bytes) -> None:
        self.wait(self.stream.publish(self.log, body))

    def read(self) -> list[bytes]:
        if not self.has_consumer:
            self.wait(self.stream.add_consumer(self.log, durable_name=self.client_name, ack_policy="explicit"))
            self.has_consumer = True
        if self.subscription is None:
            self.subscription = self.wait(self.stream.pull_subscribe_bind(self.client_name, self.log))
        # A fetch of several messages can wait for its timeout, which would look like a stall of a measured consumer.
        batch = 100 if "verifier" in self.client_name else 1
        messages = self.wait(self.subscription.fetch(batch, timeout=1))
        for message in messages:
            self.wait(message.ack())
        return [message.data for message in messages]


class Client(threading.Thread):
    """A producer of messages with `sizes` in turn, or a consumer if it has any other role. It runs until the process
    exits."""

    def __init__(self, protocol: type[Connection], role: str, node: int, hosts: list[str],
                 sizes: Sequence[int] = (MESSAGE_BYTES,)) -> None:
        super().__init__(name=f"{protocol.name}-{role}-{node}", daemon=True)
        self.protocol, self.role, self.node, self.sizes = protocol, role, node, sizes
        self.connection = protocol(hosts[node - 1:] + hosts[:node - 1], self.name)
        self.progress: list[float] = []
        self.messages: list[bytes] = []
        self.start()

    def run(self) -> None:
        while True:
            try:
                self.step()
            except ERRORS as error:
                print(f"{time.monotonic():.1f} {self.name} at {self.connection.hosts[0]}: {error!r}")
                time.sleep(RETRY_DELAY)
                if self.connection.is_lost(error):
                    self.connection.reconnect()

    def step(self) -> None:
        if self.role == "producer":
            number = len(self.messages)
            body = f"{self.name}-{number} ".encode() + os.urandom(self.sizes[number % len(self.sizes)])
            self.connection.write(body)
            self.record(body)
            time.sleep(WRITE_INTERVAL)
        else:
            for body in self.connection.read():
                self.record(body)

    def record(self, body: bytes) -> None:
        self.messages.append(body.partition(b" ")[0])
        self.progress.append(time.monotonic())

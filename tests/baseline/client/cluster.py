"""How the programs beside speak to the cluster that the environment names: Kafka's requests one by one, as kafka-python encodes them,
HTTP, and AMQP by pika. What is answered with an error that passes by itself is asked again, for a bounded time."""

import base64
import functools
import importlib
import json
import os
import socket
import struct
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from typing import Any

import pika
from kafka.protocol.api_header import ResponseClassRegistry
from kafka.protocol.metadata import FindCoordinatorRequest, MetadataRequest
from kafka.record.memory_records import MemoryRecordsBuilder

# Registers the classes that decode the responses of consumer groups.
importlib.import_module("kafka.protocol.consumer")

BOOTSTRAP = os.environ["FLOTILLA_BOOTSTRAP"]
ADMIN = os.environ["FLOTILLA_ADMIN"].split(",")
AMQP = os.environ["FLOTILLA_AMQP"].split(",")
REDIS = os.environ["FLOTILLA_REDIS"].split(",")
NATS = os.environ["FLOTILLA_NATS"].split(",")

# How far the nodes' clocks are off: a folder is opened on its day.
SHIFT_SECONDS = int(os.environ["CLOCK_SHIFT"])

PATIENCE_SECONDS = 30.0
# UNKNOWN_TOPIC_OR_PARTITION, LEADER_NOT_AVAILABLE, NOT_LEADER_OR_FOLLOWER, REQUEST_TIMED_OUT, COORDINATOR_LOAD_IN_PROGRESS,
# COORDINATOR_NOT_AVAILABLE, NOT_COORDINATOR, CONCURRENT_TRANSACTIONS, FENCED_LEADER_EPOCH, UNKNOWN_LEADER_EPOCH,
# OFFSET_NOT_AVAILABLE
PASSING = {3, 5, 6, 7, 14, 15, 16, 51, 74, 75, 78}
# Kafka's kinds of resources that have configs.
TOPIC, BROKER, CLIENT_METRICS, GROUP = 2, 4, 16, 32
HEADERS = {"content-type": "application/json", "authorization": "Basic " + base64.b64encode(b"guest:guest").decode()}
OWNER = HEADERS | {"authorization": "Bearer " + os.environ["FLOTILLA_TOKEN"]}


def now_ms() -> int:
    """The time of the nodes, ms since 1970."""
    return int((time.time() + SHIFT_SECONDS) * 1000)


class Passing(Exception):
    """What was asked may go well in a moment."""


def eventually(ask: Callable[[], Any], seconds: float = PATIENCE_SECONDS) -> Any:
    """The answer of `ask`, which may raise Passing for so long."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            return ask()
        except (Passing, OSError) as why:
            if time.monotonic() > deadline:
                raise TimeoutError(f"not within {seconds} s: {why}") from why
        time.sleep(0.05)


def holds(condition: object, why: object) -> None:
    """Raises Passing unless `condition` is true."""
    if not condition:
        raise Passing(str(why))


def good(code: int, what: object) -> None:
    """Checks an error code of Kafka."""
    if code in PASSING:
        raise Passing(f"error {code}: {what}")
    assert code == 0, f"error {code}: {what}"


class Connection:
    """A connection to a node's Kafka listener; requests may be sent before others are answered."""

    def __init__(self, address: str) -> None:
        host, port = address.rsplit(":", 1)
        self.socket = socket.create_connection((host, int(port)), timeout=PATIENCE_SECONDS)
        self.sent: list[Any] = []

    def send(self, request: Any) -> None:
        request.with_header(len(self.sent), "baseline")
        self.socket.sendall(request.encode(header=True, framed=True))
        self.sent.append(request)

    def receive(self) -> Any:
        """The answer to the oldest request without one."""
        header = self.sent.pop(0).header
        answer = ResponseClassRegistry.get_response_class(header)
        return answer.decode(self.frame(), header=True)

    def frame(self) -> bytes:
        (length,) = struct.unpack(">i", self.exactly(4))
        return self.exactly(length)

    def exactly(self, length: int) -> bytes:
        parts = bytearray()
        while len(parts) < length:
            part = self.socket.recv(length - len(parts))
            if not part:
                raise Passing("the node closed the connection")
            parts += part
        return bytes(parts)

    def ask(self, request: Any) -> Any:
        self.send(request)
        return self.receive()

    def ask_encoded(self, key: int, version: int, body: bytes) -> bytes:
        """Sends a request of a flexible version that kafka-python lacks. Returns what follows the throttle time."""
        request = struct.pack(">hhih", key, version, 0, 8) + b"baseline\x00" + body
        self.socket.sendall(struct.pack(">i", len(request)) + request)
        return self.frame()[9:]


_connections: dict[str, Connection] = {}


def ask(address: str, request: Any) -> Any:
    """Asks the node at `address`, over one connection for all."""
    try:
        connection = _connections.get(address) or _connections.setdefault(address, Connection(address))
        return connection.ask(request)
    except (Passing, OSError):
        _connections.pop(address, None)
        raise


def ask_any(request: Callable[[], Any]) -> Any:
    """Asks the first node that answers."""
    for address in BOOTSTRAP.split(","):
        try:
            return ask(address, request())
        except (Passing, OSError):
            continue
    raise Passing("no node answers")


class Metadata:
    """The topics and their leaders, as one node tells them."""

    def __init__(self) -> None:
        found = ask_any(lambda: MetadataRequest(version=8, topics=None, allow_auto_topic_creation=False))
        self.nodes = {broker.node_id: f"{broker.host}:{broker.port}" for broker in found.brokers}
        self.controller: int = found.controller_id
        self.topics = {topic.name: topic for topic in found.topics if not topic.is_internal}

    def leader(self, topic: str, partition: int) -> str:
        if topic not in self.topics:
            raise Passing(f"no topic {topic}")
        parts = {part.partition_index: part.leader_id for part in self.topics[topic].partitions}
        holds(parts.get(partition) in self.nodes, f"{topic}/{partition} has no leader")
        return self.nodes[parts[partition]]


# Decoding the metadata of all topics takes longer than most requests do.
cached_metadata = functools.cache(Metadata)


def on_leader(topic: str, partition: int, request: Callable[[], Any], check: Callable[[Any], Any]) -> Any:
    """Asks the leader of a partition until `check` takes the answer."""

    def once() -> Any:
        try:
            return check(ask(cached_metadata().leader(topic, partition), request()))
        except (Passing, OSError):
            cached_metadata.cache_clear()
            raise

    return eventually(once)


def coordinator(key: str, key_type: int = 0) -> str:
    """The address of the coordinator of a group, or with `key_type` 1 of a transactional id."""
    found = ask_any(lambda: FindCoordinatorRequest(version=2, key=key, key_type=key_type))
    good(found.error_code, key)
    return f"{found.host}:{found.port}"


def batch(
    records: list[tuple[int, bytes | None, bytes | None, list[tuple[str, bytes]]]],
    codec: int = 0,
    producer: tuple[int, int, int] = (-1, -1, -1),
    is_transactional: bool = False,
) -> bytes:
    """A record batch of (timestamp, key, value, headers); `producer` is id, epoch and first sequence."""
    builder = MemoryRecordsBuilder(2, codec, 1 << 24)
    if producer[0] >= 0:
        builder.set_producer_state(*producer, is_transactional)
    for timestamp, key, value, headers in records:
        assert builder.append(timestamp, key, value, headers), "the batch is full"
    builder.close()
    return bytes(builder.buffer())


def http(method: str, path: str, body: object = None, at: str = "", headers: dict[str, str] = HEADERS) -> Any:
    """The JSON or text that the node `at` gives, or the first one that answers; a refusal is an error."""
    data = None if body is None else json.dumps(body).encode()
    for admin in [at] if at else ADMIN:
        request = urllib.request.Request(f"http://{admin}{path}", data, headers, method=method)
        try:
            with urllib.request.urlopen(request, timeout=PATIENCE_SECONDS) as answer:
                text = answer.read()
                return json.loads(text) if text and "json" in answer.headers.get_content_type() else text.decode()
        except urllib.error.HTTPError as refusal:
            words = refusal.read().decode()
            if refusal.code == 503:
                raise Passing(f"{method} {path}: {words}") from refusal
            raise RuntimeError(f"{method} {path}: {refusal.code} {words}") from refusal
        except OSError:
            continue
    raise Passing("no node answers")


def storage_version() -> dict[str, Any]:
    return next(row for row in eventually(lambda: http("GET", "/v1/features")) if row["name"] == "storage.version")


def amqp(vhost: str = "%2F") -> pika.BlockingConnection:
    """A connection to the first node that takes one."""
    for address in AMQP:
        try:
            return pika.BlockingConnection(pika.URLParameters(f"{address}/{vhost}?socket_timeout=10"))
        except pika.exceptions.AMQPConnectionError:
            continue
    raise Passing("no node takes an AMQP connection")

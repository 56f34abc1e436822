"""Minimal clients of the four protocols, for the bad neighbors. They read from their sockets only on request, and cost
so little that one process can run a thousand of them. All use the log `LOG`."""

import asyncio
import functools
import json
import socket
import struct
from abc import ABC, abstractmethod
from contextlib import suppress

from aiokafka.record.default_records import DefaultRecordBatchBuilder
from workload import PASSWORD, USER

LOG = "neighbor"
# Every message repeats this byte, so that a client can tell a delivery from an error without parsing either.
FILLER = b"~"
PAYLOAD_SIGN = FILLER * 32
# Small socket buffers keep the waiting bytes in the node, and out of the kernel's memory for TCP.
SOCKET_BUFFER_BYTES = 64 << 10


class RawClient(ABC):
    """One connection. Any method raises `OSError` if the node closes the connection."""

    port: int
    backlog_message_bytes = 200_000

    def __init__(self, host: str) -> None:
        self.host = host
        self.loop = asyncio.get_running_loop()
        self.input = bytearray()
        self.accepted = self.rejected = 0

        self.socket = socket.socket()
        self.socket.setblocking(False)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, SOCKET_BUFFER_BYTES)
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SOCKET_BUFFER_BYTES)
        # Closing resets the connection, so that a reconnect storm does not run out of ports.
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))

    async def connect(self) -> None:
        await self.loop.sock_connect(self.socket, (self.host, self.port))
        await self.handshake()

    async def send(self, data: bytes) -> None:
        await self.loop.sock_sendall(self.socket, data)

    async def receive(self) -> bytes:
        # A socket that is always readable would otherwise keep the other clients from running.
        await asyncio.sleep(0)
        if data := await self.loop.sock_recv(self.socket, 2 * SOCKET_BUFFER_BYTES):
            return data
        raise ConnectionError("the node closed the connection")

    async def read(self, count: int) -> bytes:
        while len(self.input) < count:
            self.input += await self.receive()
        data = bytes(self.input[:count])
        del self.input[:count]
        return data

    async def read_line(self) -> bytes:
        while (end := self.input.find(b"\r\n")) < 0:
            self.input += await self.receive()
        return (await self.read(end + 2))[:-2]

    def has_unread_payload(self) -> bool:
        with suppress(BlockingIOError):
            return PAYLOAD_SIGN in self.input + self.socket.recv(4096, socket.MSG_PEEK)
        return PAYLOAD_SIGN in self.input

    def count(self, is_accepted: bool, messages: int = 1) -> None:
        if is_accepted:
            self.accepted += messages
        else:
            self.rejected += messages

    async def publish(self, request: bytes, count: int = 1) -> None:
        """Sends `request` `count` times, and waits for all results."""
        expected = self.accepted + self.rejected + count
        sending = asyncio.create_task(self.send(request * count))
        try:
            while self.accepted + self.rejected < expected:
                await self.read_result()
        finally:
            sending.cancel()
            await asyncio.gather(sending, return_exceptions=True)

    @abstractmethod
    async def handshake(self) -> None:
        """Returns when the node accepts requests."""

    @abstractmethod
    def message(self, body: bytes) -> bytes:
        """Encodes a request that stores `body` in the log."""

    def broadcast(self, body: bytes) -> bytes:
        """Encodes a request that sends `body` to all receivers of a fan-out."""
        return self.message(body)

    @abstractmethod
    async def read_result(self) -> None:
        """Counts the next publishes that the node has accepted or rejected."""

    @abstractmethod
    async def request_backlog(self, number: int) -> None:
        """Asks for at least 8 MB from the start of the log, and does not read them. `number` names the consumer."""

    @abstractmethod
    async def look_up(self) -> None:
        """Does what an application does first with the log on a new connection."""


class RawSubscriber(RawClient):
    """A client of a protocol that fans out to connections instead of queues."""

    @abstractmethod
    async def subscribe(self) -> None:
        """Returns when the client will receive the following broadcasts."""

    async def read_broadcasts(self) -> bytes:
        return await self.receive()


def kafka_string(text: str) -> bytes:
    return struct.pack(">h", len(text)) + text.encode()


@functools.cache
def kafka_batch(body: bytes) -> bytes:
    """The checksum of a large batch is expensive, so all clients share one."""
    builder = DefaultRecordBatchBuilder(2, 0, False, -1, -1, -1, len(body) + 1024)
    builder.append(0, None, None, body, [])
    return bytes(builder.build())


class RawKafka(RawSubscriber):
    port = 9092
    # Large batches take a path of their own through the node.
    backlog_message_bytes = 3_000_000
    PRODUCE, FETCH, METADATA, API_VERSIONS = (0, 3), (1, 4), (3, 1), (18, 0)
    TOPIC = struct.pack(">i", 1) + kafka_string(LOG)
    # The first partition of the only topic, as requests and responses name it.
    PARTITION = TOPIC + struct.pack(">ii", 1, 0)
    offset = 0

    @staticmethod
    def request(key_and_version: tuple[int, int], body: bytes = b"") -> bytes:
        header = struct.pack(">hhi", *key_and_version, 1) + kafka_string(LOG)
        return struct.pack(">i", len(header) + len(body)) + header + body

    async def response(self) -> bytes:
        """The body, without the correlation id."""
        return (await self.read(int.from_bytes(await self.read(4))))[4:]

    def fetch(self, wait_ms: int) -> bytes:
        limits = struct.pack(">iiiib", -1, wait_ms, 1, 50 << 20, 0)
        return self.request(self.FETCH, limits + self.PARTITION + struct.pack(">qi", self.offset, 10_000_000))

    async def handshake(self) -> None:
        await self.send(self.request(self.API_VERSIONS))
        assert (await self.response()).startswith(b"\0\0"), "ApiVersions failed"

    def message(self, body: bytes) -> bytes:
        batch = kafka_batch(body)
        options = struct.pack(">hhi", -1, -1, 30_000)
        return self.request(self.PRODUCE, options + self.PARTITION + struct.pack(">i", len(batch)) + batch)

    async def read_result(self) -> None:
        [error] = struct.unpack_from(">h", await self.response(), len(self.PARTITION))
        self.count(error == 0)

    async def request_backlog(self, number: int) -> None:
        await self.send(self.fetch(wait_ms=500))

    async def look_up(self) -> None:
        await self.send(self.request(self.METADATA, self.TOPIC))
        assert b"\0\0" + kafka_string(LOG) in await self.response(), "Metadata failed"

    async def subscribe(self) -> None:
        """A fetch needs no subscription."""

    async def read_broadcasts(self) -> bytes:
        await self.send(self.fetch(wait_ms=5_000))
        response = await self.response()
        error, high_watermark = struct.unpack_from(">hq", response, 4 + len(self.PARTITION))
        if error:
            raise ConnectionError(f"the fetch failed with error {error}")
        self.offset = high_watermark
        return response


def short_string(text: str) -> bytes:
    return bytes([len(text)]) + text.encode()


def amqp_frame(kind: int, payload: bytes, channel: int = 1) -> bytes:
    return struct.pack(">BHI", kind, channel, len(payload)) + payload + b"\xce"


def amqp_method(class_id: int, method_id: int, arguments: bytes, channel: int = 1) -> bytes:
    return amqp_frame(1, struct.pack(">HH", class_id, method_id) + arguments, channel)


class RawAmqp(RawClient):
    port = 5672
    FRAME_BYTES = 128 << 10
    EXCHANGE = "amq.fanout"
    EMPTY_TABLE = bytes(4)
    ACK, NACK, CLOSES = (60, 80), (60, 120), ((10, 50), (20, 40))

    async def read_method(self) -> tuple[tuple[int, int], bytes]:
        while True:
            kind, _, size = struct.unpack(">BHI", await self.read(7))
            payload = (await self.read(size + 1))[:-1]
            if kind != 1:
                continue
            class_id, method_id = struct.unpack_from(">HH", payload)
            if (class_id, method_id) in self.CLOSES:
                raise ConnectionError(payload[7:7 + payload[6]].decode())
            return (class_id, method_id), payload[4:]

    async def call(self, request: bytes, reply: tuple[int, int]) -> bytes:
        await self.send(request)
        while True:
            name, arguments = await self.read_method()
            if name == reply:
                return arguments

    async def handshake(self) -> None:
        # The publishes up to `confirmed_to` have a result, and so have those in `confirmed_early`.
        self.confirmed_to = 0
        self.confirmed_early: set[int] = set()

        await self.call(b"AMQP\0\0\x09\x01", (10, 10))
        login = f"\0{USER}\0{PASSWORD}".encode()
        start = self.EMPTY_TABLE + short_string("PLAIN") + struct.pack(">I", len(login)) + login + short_string("en_US")
        await self.call(amqp_method(10, 11, start, channel=0), (10, 30))
        # Without heartbeats, the node cannot close a frozen connection for their absence.
        tune = amqp_method(10, 31, struct.pack(">HIH", 1, self.FRAME_BYTES, 0), channel=0)
        await self.call(tune + amqp_method(10, 40, short_string("/") + b"\0\0", channel=0), (10, 41))
        await self.call(amqp_method(20, 10, b"\0") + amqp_method(85, 10, b"\0"), (85, 11))

    def encode(self, exchange: str, body: bytes) -> bytes:
        method = amqp_method(60, 40, b"\0\0" + short_string(exchange) + short_string(LOG) + b"\0")
        persistent = amqp_frame(2, struct.pack(">HHQHB", 60, 0, len(body), 0x1000, 2))
        step = self.FRAME_BYTES - 8
        return method + persistent + b"".join(amqp_frame(3, body[at:at + step]) for at in range(0, len(body), step))

    def message(self, body: bytes) -> bytes:
        return self.encode("", body)

    def broadcast(self, body: bytes) -> bytes:
        return self.encode(self.EXCHANGE, body)

    async def read_result(self) -> None:
        name, arguments = await self.read_method()
        if name not in (self.ACK, self.NACK):
            return
        tag, flags = struct.unpack(">QB", arguments)
        tags = set(range(self.confirmed_to + 1 if flags & 1 else tag, tag + 1)) - self.confirmed_early
        self.count(name == self.ACK, len(tags))

        self.confirmed_early |= tags
        while self.confirmed_to + 1 in self.confirmed_early:
            self.confirmed_to += 1
            self.confirmed_early.remove(self.confirmed_to)

    async def request_backlog(self, number: int) -> None:
        await self.send(amqp_method(60, 20, b"\0\0" + short_string(LOG) + b"\0\0" + self.EMPTY_TABLE))

    async def look_up(self) -> None:
        await self.declare(LOG)
        await self.request_backlog(0)
        await self.call(b"", (60, 21))

    async def declare(self, queue: str) -> int:
        """Declares a durable quorum queue, and returns its number of messages."""
        table = short_string("x-queue-type") + b"S" + struct.pack(">I", 6) + b"quorum"
        arguments = b"\0\0" + short_string(queue) + b"\2" + struct.pack(">I", len(table)) + table
        return int.from_bytes((await self.call(amqp_method(50, 10, arguments), (50, 11)))[-8:-4])

    async def bind(self, queue: str) -> None:
        arguments = b"\0\0" + short_string(queue) + short_string(self.EXCHANGE) + b"\0\0" + self.EMPTY_TABLE
        await self.call(amqp_method(50, 20, arguments), (50, 21))


def redis_command(*words: str | bytes) -> bytes:
    encoded = [word if isinstance(word, bytes) else word.encode() for word in words]
    return b"*%d\r\n" % len(encoded) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in encoded)


class RawRedis(RawSubscriber):
    port = 6379

    async def handshake(self) -> None:
        await self.send(redis_command("PING"))
        assert (reply := await self.read_line()) == b"+PONG", reply

    def message(self, body: bytes) -> bytes:
        return redis_command("XADD", LOG, "*", "body", body)

    def broadcast(self, body: bytes) -> bytes:
        return redis_command("PUBLISH", LOG, body)

    async def read_result(self) -> None:
        reply = await self.read_line()
        if reply.startswith(b"$"):
            await self.read_line()
        self.count(not reply.startswith(b"-"))

    async def request_backlog(self, number: int) -> None:
        await self.send(redis_command("XREAD", "COUNT", "10", "STREAMS", LOG, "0") * 5)

    async def look_up(self) -> None:
        await self.send(redis_command("XLEN", LOG))
        assert (reply := await self.read_line()).startswith(b":"), reply

    async def subscribe(self) -> None:
        await self.send(redis_command("SUBSCRIBE", LOG))
        while not (reply := await self.read_line()).startswith(b":"):
            assert not reply.startswith(b"-"), reply


class RawNats(RawSubscriber):
    port = 4222

    def __init__(self, host: str) -> None:
        super().__init__(host)
        self.inbox = f"_INBOX.{id(self)}"

    def request(self, subject: str, body: bytes) -> bytes:
        return f"PUB {subject} {self.inbox} {len(body)}\r\n".encode() + body + b"\r\n"

    async def read_until(self, *starts: bytes) -> bytes:
        while not (line := await self.read_line()).startswith(starts):
            if line.startswith(b"-ERR"):
                raise ConnectionError(line.decode())
        return line

    async def is_reply_successful(self) -> bool:
        line = await self.read_until(b"MSG", b"HMSG")
        body = await self.read(int(line.rpartition(b" ")[2]) + 2)
        return line.startswith(b"MSG") and "error" not in json.loads(body)

    async def handshake(self) -> None:
        await self.read_until(b"INFO")
        options = json.dumps({"verbose": False, "headers": True, "no_responders": True})
        await self.send(f"CONNECT {options}\r\nSUB {self.inbox} 1\r\nPING\r\n".encode())
        await self.read_until(b"PONG")

    def message(self, body: bytes) -> bytes:
        return self.request(LOG, body)

    async def read_result(self) -> None:
        self.count(await self.is_reply_successful())

    async def request_backlog(self, number: int) -> None:
        config = {"stream_name": LOG, "config": {"durable_name": f"frozen{number}", "ack_policy": "explicit"}}
        await self.send(self.request(f"$JS.API.CONSUMER.CREATE.{LOG}.frozen{number}", json.dumps(config).encode()))
        assert await self.is_reply_successful(), "the consumer was not created"
        await self.send(self.request(f"$JS.API.CONSUMER.MSG.NEXT.{LOG}.frozen{number}", b'{"batch": 50}'))

    async def look_up(self) -> None:
        await self.send(self.request(f"$JS.API.STREAM.INFO.{LOG}", b""))
        assert await self.is_reply_successful(), "the stream was not found"

    async def subscribe(self) -> None:
        await self.send(f"SUB {LOG} 2\r\nPING\r\n".encode())
        await self.read_until(b"PONG")


RAW_CLIENTS: dict[str, type[RawClient]] = {"kafka": RawKafka, "amqp": RawAmqp, "redis": RawRedis, "nats": RawNats}

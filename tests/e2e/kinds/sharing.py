"""A member of a share group in Kafka's own requests, since no Python client has those for offsets."""

import socket
import struct
import time
from io import BytesIO

from node import PORTS, TIMEOUT_S, Refused

ACCEPT, RELEASE, REJECT = 1, 2, 3
# A partition or a group has no leader yet.
NOT_YET = (5, 6, 14, 15, 16)


def text(value: str) -> bytes:
    return bytes([len(value) + 1]) + value.encode()


def structs(*items: bytes) -> bytes:
    return bytes([len(items) + 1]) + b"".join(item + b"\0" for item in items)


class Response(BytesIO):
    def numbers(self, layout: str) -> tuple:
        return struct.unpack(f">{layout}", self.read(struct.calcsize(f">{layout}")))

    def length(self) -> int:
        number = shift = 0
        while (byte := self.read(1)[0]) > 127:
            number, shift = number | (byte & 127) << shift, shift + 7
        return max((number | byte << shift) - 1, 0)

    def blob(self) -> bytes:
        return self.read(self.length())

    def check(self) -> None:
        [code], message = self.numbers("h"), self.blob()
        if code:
            raise Refused(code, message)


class Member:
    """Reads one topic. Closing its connection releases what it holds."""

    def __init__(self, group: str, topic: str) -> None:
        self.group, self.topic = text(group), text(topic)
        self.socket = socket.create_connection(("127.0.0.1", PORTS["kafka"]), TIMEOUT_S)
        self.reader = self.socket.makefile("rb")
        self.topic_id = b""
        self.epoch = 0
        self.ask(10, 3, self.group + b"\0")

    def close(self) -> None:
        self.reader.close()
        self.socket.close()

    def ask(self, key: int, version: int, body: bytes) -> Response:
        """Returns what follows the response's own error."""
        request = struct.pack(">hhihb", key, version, 1, -1, 0) + body + b"\0"
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            self.socket.sendall(struct.pack(">i", len(request)) + request)
            response = Response(self.reader.read(int.from_bytes(self.reader.read(4)))[9:])
            try:
                response.check()
                return response
            except Refused as refusal:
                if refusal.args[0] not in NOT_YET or time.monotonic() > deadline:
                    raise
            time.sleep(0.05)

    def start_at(self, *offsets: int) -> None:
        """AlterShareGroupOffsets, with an offset for each partition. It makes the group."""
        partitions = structs(*(struct.pack(">iq", *each) for each in enumerate(offsets)))
        response = self.ask(91, 0, self.group + structs(self.topic + partitions))
        response.length(), response.blob()
        self.topic_id = response.read(16)
        for _ in range(response.length()):
            response.numbers("i"), response.check(), response.numbers("b")

    def delete_offsets(self) -> None:
        response = self.ask(92, 0, self.group + structs(self.topic))
        response.length(), response.blob(), response.read(16), response.check()

    def beat(self, epoch: int) -> None:
        """0 joins, and -1 leaves."""
        self.ask(76, 1, self.group + text("ann") + struct.pack(">i", epoch) + b"\0\2" + self.topic)

    def in_session(self, key: int, fields: bytes, partition: int, batches: list[bytes], rest: bytes) -> Response:
        topics = structs(self.topic_id + structs(struct.pack(">i", partition) + structs(*batches)))
        response = self.ask(key, 1, self.group + text("ann") + struct.pack(">i", self.epoch) + fields + topics + rest)
        self.epoch += 1
        return response

    def fetch(self, partition: int = 0) -> list[int]:
        """The offsets that one ShareFetch acquires. Earlier partitions of the session must have nothing left."""
        response = self.in_session(78, struct.pack(">5i", 100, 1, 1 << 20, 100, 100), partition, [], structs())
        response.numbers("i")
        acquired = []
        if response.length():
            response.read(16)
            for _ in range(response.length()):
                response.numbers("i"), response.check(), response.check(), response.numbers("iib"), response.blob()
                for _ in range(response.length()):
                    first, last, _, _ = response.numbers("qqhb")
                    acquired += range(first, last + 1)
                response.numbers("b")
        return acquired

    def take(self, partition: int = 0) -> list[int]:
        """Fetches until it has acquired something."""
        deadline = time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline:
            try:
                if acquired := self.fetch(partition):
                    return acquired
            except Refused as refusal:
                if refusal.args[0] not in NOT_YET:
                    raise
                time.sleep(0.05)
        raise AssertionError("the member gets no records")

    def acknowledge(self, verdict: int, first: int, last: int, partition: int = 0) -> None:
        response = self.in_session(79, b"", partition, [struct.pack(">qqbb", first, last, 2, verdict)], b"")
        response.length(), response.read(16), response.length(), response.numbers("i"), response.check()

"""Publishers of numbered messages. They write to their sockets directly, to keep thousands of messages in flight."""

import json
import socket
import struct
import threading
import time
import uuid
from contextlib import suppress

import amqp
from distant import DistantCluster
from testbed import TIMEOUT_S


class Publisher:
    padding = b"." * 100

    def __init__(self, connection: socket.socket, log: str) -> None:
        connection.settimeout(TIMEOUT_S)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket = connection
        self.input = connection.makefile("rb")
        self.log = log
        self.sent = 0
        # Whether each answered message was confirmed, by its number. Numbers begin at 1.
        self.outcomes: dict[int, bool] = {}
        self.is_closed = False

    def encode(self, number: int, body: bytes) -> bytes:
        raise NotImplementedError

    def read_response(self) -> None:
        raise NotImplementedError

    def send(self, count: int) -> None:
        numbers = range(self.sent + 1, self.sent + count + 1)
        self.sent += count
        self.socket.sendall(b"".join(self.encode(number, b"<%d>%s" % (number, self.padding)) for number in numbers))

    def read_responses(self) -> None:
        with suppress(OSError):
            while self.input.peek(1):
                self.read_response()
        self.is_closed = True

    def run(self, stop: threading.Event) -> None:
        threading.Thread(target=self.read_responses, daemon=True).start()
        with suppress(OSError):
            while not stop.is_set():
                if self.sent - len(self.outcomes) < 1_500:
                    self.send(10)
                time.sleep(0.005)

    def is_done(self) -> bool:
        return self.is_closed or len(self.outcomes) == self.sent


class Amqp(Publisher):
    def __init__(self, cluster: DistantCluster, node: int, log: str) -> None:
        # By default, py-amqp drops a connection after one second of backpressure.
        self.connection = amqp.Connection(cluster.nodes[node - 1]["amqp"], socket_settings={socket.TCP_USER_TIMEOUT: 0})
        self.connection.connect()
        self.channel = self.connection.channel()
        self.channel.queue_declare(log, durable=True, auto_delete=False)
        self.channel.confirm_select()
        self.answered_below = 1
        super().__init__(self.connection.sock, log)

    def encode(self, number: int, body: bytes) -> bytes:
        publish = struct.pack(">HHHBB", 60, 40, 0, 0, len(self.log)) + self.log.encode() + b"\0"
        frames = enumerate([publish, struct.pack(">HHQH", 60, 0, len(body), 0), body], 1)
        return b"".join(struct.pack(">BHI", kind, 1, len(frame)) + frame + b"\xce" for kind, frame in frames)

    def read_response(self) -> None:
        _, _, length = struct.unpack(">BHI", self.input.read(7))
        _, method, tag, flags = struct.unpack(">HHQBx", self.input.read(length + 1))
        for number in range(self.answered_below if flags & 1 else tag, tag + 1):
            self.outcomes.setdefault(number, method == 80)
        while self.answered_below in self.outcomes:
            self.answered_below += 1


class Redis(Publisher):
    def __init__(self, cluster: DistantCluster, node: int, log: str) -> None:
        super().__init__(socket.create_connection(("127.0.0.1", cluster.port("redis", node))), log)
        self.send(1)
        self.read_response()

    def encode(self, number: int, body: bytes) -> bytes:
        return b"XADD %s * body %s\r\n" % (self.log.encode(), body)

    def read_response(self) -> None:
        is_stored = self.input.readline().startswith(b"$") and bool(self.input.readline())
        self.outcomes[len(self.outcomes) + 1] = is_stored


class JetStream(Publisher):
    def __init__(self, cluster: DistantCluster, node: int, log: str) -> None:
        super().__init__(socket.create_connection(("127.0.0.1", cluster.port("nats", node))), log)
        config = json.dumps({"name": log, "subjects": [log], "num_replicas": 3})
        self.inbox = uuid.uuid4().hex
        self.socket.sendall(b'CONNECT {"verbose":false}\r\nSUB %s.* 1\r\n' % self.inbox.encode())
        self.socket.sendall(f"PUB $JS.API.STREAM.CREATE.{log} {self.inbox}.0 {len(config)}\r\n{config}\r\n".encode())
        while not self.outcomes:
            self.read_response()
        assert self.outcomes.pop(0)

    def encode(self, number: int, body: bytes) -> bytes:
        return b"PUB %s %s.%d %d\r\n%s\r\n" % (self.log.encode(), self.inbox.encode(), number, len(body), body)

    def read_response(self) -> None:
        words = self.input.readline().split()
        if words[0] == b"MSG":
            self.outcomes[int(words[1].partition(b".")[2])] = b'"error"' not in self.input.readline()

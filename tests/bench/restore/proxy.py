"""An HTTP proxy on loopback that delays every request, fails some, and can be down.
It parses only the headers of requests. Everything else moves through splice(2), which costs little CPU time."""

import fcntl
import os
import random
import re
import socket
import sys
import threading
import time
from contextlib import suppress
from os import splice  # type: ignore[attr-defined]  # The stubs of Debian's mypy lack this function.

DELAY_SECONDS = 0.03
FAILURE_RATE = 0.02
PIPE_BYTES = 2**20
ERROR = b"<Error><Code>ServiceUnavailable</Code><Message>The proxy rejected the request.</Message></Error>"


def move_bytes(source: int, target: int, count: int) -> None:
    """Moves `count` bytes between two file descriptors, or fewer if the source ends."""
    reader, writer = os.pipe()
    try:
        fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, PIPE_BYTES)
        while count and (buffered := splice(source, writer, min(count, PIPE_BYTES))):
            count -= buffered
            while buffered:
                buffered -= splice(reader, target, buffered)
    finally:
        os.close(reader)
        os.close(writer)


def read_head(client: socket.socket) -> bytes:
    """Returns the request line and the headers, or nothing at the end of the connection. Leaves the body unread."""
    head = b""
    while waiting := client.recv(4096, socket.MSG_PEEK):
        lines, end, _ = (head + waiting).partition(b"\r\n\r\n")
        head += client.recv(len(lines + end) - len(head), socket.MSG_WAITALL)
        if end:
            return head
    return b""


def disconnect(connection: socket.socket) -> None:
    with suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)


def forward_responses(server: socket.socket, client: socket.socket) -> None:
    with suppress(OSError):
        move_bytes(server.fileno(), client.fileno(), sys.maxsize)
    disconnect(client)


def reject(client: socket.socket, head: bytes, body_bytes: int) -> None:
    if b"\nexpect: 100-continue" in head.lower():
        client.sendall(b"HTTP/1.1 100 Continue\r\n\r\n")
    with open(os.devnull, "wb") as discarded:
        move_bytes(client.fileno(), discarded.fileno(), body_bytes)
    body = b"" if head.startswith(b"HEAD ") else ERROR
    client.sendall(b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))


class Proxy:
    def __init__(self, server_port: int) -> None:
        self.server_port = server_port
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self.listener.getsockname()[1]}"
        self.dice = random.Random(1)
        self.clients: set[socket.socket] = set()
        self.requests = self.rejected = 0
        self.down_from = self.down_until = 0.0
        threading.Thread(target=self.accept, daemon=True).start()

    def start_outage(self, seconds: float) -> None:
        """Closes all connections, and every new connection during that time."""
        self.down_from = time.time()
        self.down_until = self.down_from + seconds
        for client in self.clients.copy():
            disconnect(client)

    def seconds_down_since(self, moment: float) -> float:
        return max(0, min(time.time(), self.down_until) - max(moment, self.down_from))

    def accept(self) -> None:
        while True:
            client, _ = self.listener.accept()
            threading.Thread(target=self.serve, args=[client], daemon=True).start()

    def serve(self, client: socket.socket) -> None:
        with client, socket.create_connection(("127.0.0.1", self.server_port)) as server:
            for connection in (client, server):
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            responses = threading.Thread(target=forward_responses, args=[server, client], daemon=True)
            responses.start()
            self.clients.add(client)
            try:
                with suppress(OSError):
                    self.forward_requests(client, server)
            finally:
                self.clients.remove(client)
                disconnect(server)
                responses.join()

    def forward_requests(self, client: socket.socket, server: socket.socket) -> None:
        while time.time() >= self.down_until and (head := read_head(client)):
            assert b"\ntransfer-encoding:" not in head.lower(), "the proxy does not support chunked requests"
            length = re.search(rb"\ncontent-length: *(\d+)", head.lower())
            body_bytes = int(length[1]) if length else 0

            time.sleep(DELAY_SECONDS)
            self.requests += 1
            if self.dice.random() < FAILURE_RATE:
                self.rejected += 1
                reject(client, head, body_bytes)
            else:
                server.sendall(head)
                move_bytes(client.fileno(), server.fileno(), body_bytes)

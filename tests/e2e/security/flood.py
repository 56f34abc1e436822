"""Begins COUNT handshakes with a node on this machine, finishes none, and waits until the node has closed them all.

Usage: flood.py COUNT KAFKA_PORT AMQP_PORT ADMIN_PORT NATS_PORT
"""

import asyncio
import contextlib
import resource
import socket
import ssl
import struct
import sys

RECORD_BYTES = 16_384
# Fewer than a listener's backlog, so that no connection waits for its SYN to be repeated.
CONNECTING = 64


def whole_hello() -> bytes:
    """A ClientHello, whose answer the client then ignores."""
    sent = ssl.MemoryBIO()
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(ssl.MemoryBIO(), sent, server_hostname="localhost")
    with contextlib.suppress(ssl.SSLWantReadError):
        client.do_handshake()
    return sent.read()


def begun_hello(size: int) -> bytes:
    """The first bytes of a ClientHello of nearly 64 KiB."""
    hello = b"\x01\x00\xff\x00" + bytes(size)
    pieces = (hello[start : start + RECORD_BYTES] for start in range(0, len(hello), RECORD_BYTES))
    return b"".join(b"\x16\x03\x01" + struct.pack(">H", len(piece)) + piece for piece in pieces)


def kafka_request(api: int, body: bytes) -> bytes:
    """Version 1, without a client id."""
    request = struct.pack(">hhih", api, 1, 0, -1) + body
    return struct.pack(">i", len(request)) + request


def half_scram() -> bytes:
    mechanism, first = b"SCRAM-SHA-256", b"n,,n=ann,r=0123456789abcdef"
    handshake = kafka_request(17, struct.pack(">h", len(mechanism)) + mechanism)
    return handshake + kafka_request(36, struct.pack(">i", len(first)) + first)


async def flood(count: int, kafka: int, amqp: int, admin: int, nats: int) -> None:
    loop = asyncio.get_running_loop()
    connecting = asyncio.Semaphore(CONNECTING)
    now_open = most_open = 0

    async def stall(port: int, first_bytes: bytes) -> None:
        nonlocal now_open, most_open
        with socket.socket() as client:
            client.setblocking(False)
            async with connecting:
                await loop.sock_connect(client, ("127.0.0.1", port))
            now_open += 1
            most_open = max(most_open, now_open)
            with contextlib.suppress(ConnectionError):
                await loop.sock_sendall(client, first_bytes)
                while await loop.sock_recv(client, 4096):
                    pass
            now_open -= 1

    # A node keeps the shorter hello until its deadline, and must not keep the longer one.
    whole, shorter, longer = whole_hello(), begun_hello(15_000), begun_hello(64_000)
    kinds = [(kafka, longer), (amqp, longer)] * 4 + [(kafka, shorter), (amqp, shorter)] * 2
    kinds += [(kafka, half_scram())] * 3 + [(amqp, b"AMQP\0\0\x09\x01")]
    kinds += [(kafka, whole), (amqp, whole), (kafka, b"\x16"), (admin, whole)]
    kinds += [(nats, longer), (nats, shorter), (nats, whole), (nats, b"CONNECT {" + b" " * 4_000), (nats, b"")]
    await asyncio.gather(*(stall(*kinds[number % len(kinds)]) for number in range(count)))
    print(f"{most_open} of {count} connections were open at once.")


if __name__ == "__main__":
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    asyncio.run(flood(*map(int, sys.argv[1:])))

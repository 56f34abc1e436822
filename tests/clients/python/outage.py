"""Clients of all four protocols on one node, for tests/e2e/crash/outage.rs. The arguments are the node's ports on this
machine. Each line of input names a step to check. Plain sockets show exactly how a connection ends."""
import contextlib
import http.client
import json
import socket
import struct
import sys
import time

import pika
from pika.exceptions import AMQPConnectionError, ChannelClosedByBroker, ConnectionClosedByBroker

HOST = "127.0.0.1"
KAFKA, AMQP, REDIS, NATS, ADMIN = map(int, sys.argv[1:])
OUTAGE_WITHIN = 20
API_VERSIONS = struct.pack(">ihh4sh", 10, 18, 0, b"mine", -1)


class Client:
    def __init__(self, port):
        self.socket = socket.create_connection((HOST, port), timeout=15)

    def ask(self, request, expected=b""):
        self.socket.sendall(request)
        received = b""
        while expected not in received:
            more = self.socket.recv(65536)
            assert more, f"closed after {received} instead of {expected}"
            received += more
        return self

    def expect_close(self):
        """Clients reconnect only if no error precedes the close."""
        self.socket.settimeout(2)
        with contextlib.suppress(ConnectionResetError):
            while received := self.socket.recv(65536):
                assert b"-ERR" not in received, received


def amqp():
    return pika.BlockingConnection(pika.ConnectionParameters(HOST, AMQP))


def nats(subject):
    return Client(NATS).ask(b'CONNECT {"verbose":false}\r\nSUB %s 1\r\nPING\r\n' % subject, b"PONG")


def request(subject, inbox, body):
    text = json.dumps(body)
    return f"PUB {subject} {inbox} {len(text)}\r\n{text}\r\n".encode()


def error_of(action, kind):
    try:
        action()
    except kind as error:
        return error
    raise AssertionError(f"expected {kind.__name__}")


class Clients:
    def __init__(self):
        self.subscriber = nats(b"news")
        self.channel = Client(REDIS).ask(b"SUBSCRIBE news\r\n", b":1")
        self.use_logs()

    def use_logs(self):
        self.kafka = Client(KAFKA).ask(API_VERSIONS, b"mine")
        self.amqp = amqp()
        self.exclusive = self.amqp.channel().queue_declare("", exclusive=True).method.queue
        self.redis = Client(REDIS).ask(b"XADD jobs * to ann\r\n", b"$")

        stream = {"name": "audit", "subjects": ["audit"], "num_replicas": 3}
        self.api = nats(b"api").ask(request("$JS.API.STREAM.CREATE.audit", "api", stream), b'"created"')
        name = f"push{time.monotonic_ns()}"
        self.pushed = nats(name.encode())
        config = {"durable_name": name, "deliver_subject": name, "ack_policy": "explicit"}
        consumer = {"stream_name": "audit", "config": config}
        self.api.ask(request(f"$JS.API.CONSUMER.CREATE.audit.{name}", "api", consumer), b'"num_pending"')
        self.publisher = nats(b"acks").ask(request("audit", "acks", "stored"), b'"seq"')
        self.pushed.ask(b"", b"stored")
        self.blocked = Client(REDIS).ask(b"XREAD BLOCK 0 STREAMS jobs $\r\n")

    def disconnected(self):
        self.publisher.ask(request("audit", "acks", "waits for a majority"))
        closed = error_of(lambda: self.amqp.sleep(OUTAGE_WITHIN), ConnectionClosedByBroker)
        assert closed.reply_code == 320 and "out of service because" in closed.reply_text, closed
        for client in self.kafka, self.redis, self.blocked, self.api, self.publisher, self.pushed:
            client.expect_close()

        error_of(amqp, AMQPConnectionError)
        error_of(lambda: Client(KAFKA).socket.recv(1), ConnectionResetError)
        admin = http.client.HTTPConnection(HOST, ADMIN, timeout=15)
        admin.request("GET", "/metrics")
        metrics = admin.getresponse().read().decode().splitlines()
        for listener in "kafka", "amqp":
            assert f'flotilla_connections_refused_total{{listener="{listener}"}} 1' in metrics

        plain = nats(b"late").ask(b"PUB audit 0\r\n\r\nPUB news 5\r\nhello\r\nPING\r\n", b"PONG")
        self.subscriber.ask(b"", b"hello")
        plain.ask(b"PING\r\n", b"PONG").ask(request("$JS.API.INFO", "late", {})).expect_close()
        plain = Client(REDIS).ask(b"PUBSUB NUMPAT\r\n", b":0").ask(b"PUBLISH news howdy\r\n", b":")
        self.channel.ask(b"", b"howdy")
        plain.ask(b"XLEN jobs\r\n").expect_close()

    def recovered(self):
        orphan = self.exclusive
        self.use_logs()
        deadline = time.monotonic() + 20
        declare = lambda: self.amqp.channel().queue_declare(orphan, passive=True)
        while error_of(declare, ChannelClosedByBroker).reply_code != 404:
            assert time.monotonic() < deadline, "the exclusive queue of the closed connection still exists"
            time.sleep(0.2)
        self.amqp.channel().queue_declare(self.exclusive, passive=True)

    def kept(self):
        self.amqp.sleep(OUTAGE_WITHIN)
        amqp().close()
        for client in self.kafka, Client(KAFKA):
            client.ask(API_VERSIONS, b"mine")
        for client in self.redis, self.api, self.publisher, self.pushed:
            client.ask(b"PING\r\n", b"PONG")


clients = Clients()
print("connected", flush=True)
for step in sys.stdin:
    getattr(clients, step.strip())()
    print("ok", flush=True)

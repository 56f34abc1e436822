"""A dev cluster of one node, with a real client at each door. Whatever the node refuses raises `Refused`."""

import asyncio
import itertools
import json
import os
import subprocess
import sys
import threading
import urllib.error
import urllib.request
from collections.abc import Coroutine, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import Any

import nats
import pika
import redis
from confluent_kafka import KafkaException, Producer
from confluent_kafka.admin import AdminClient
from pika.adapters.blocking_connection import BlockingChannel
from testbed import BINARY, LISTENERS, DevCluster, request_json, session

TIMEOUT_S = 30
WAIT_TIMEOUT_S = 180
PORTS = {listener: int(sys.argv[1]) + step for step, listener in enumerate(LISTENERS)}
ADDRESSES = {listener: f"127.0.0.1:{port}" for listener, port in PORTS.items()}
KAFKA_CONFIG = {"bootstrap.servers": ADDRESSES["kafka"], "log_level": 0, "retry.backoff.ms": 20}
RETENTION_CHECK_MS = 200
BODY_PATTERN = r"body\d+"
BODY_NUMBERS = itertools.count()

LOOP = asyncio.new_event_loop()
threading.Thread(target=LOOP.run_forever, daemon=True).start()


class Refused(Exception):
    pass


def new_body() -> str:
    """Every message has its own body, by which the readers of all protocols recognize it."""
    return f"body{next(BODY_NUMBERS)}"


def wait(call: Coroutine[Any, Any, Any]) -> Any:
    return asyncio.run_coroutine_threadsafe(call, LOOP).result()


def result(futures: dict[Any, Future[Any]]) -> Any:
    """The result of a request of Kafka's admin client about one thing."""
    [future] = futures.values()
    try:
        return future.result(TIMEOUT_S)
    except KafkaException as refusal:
        raise Refused(refusal) from None


def flotilla(*words: str) -> subprocess.CompletedProcess[str]:
    variables = os.environ | {"FLOTILLA_ADMIN": ADDRESSES["admin"], "FLOTILLA_BOOTSTRAP": ADDRESSES["kafka"]}
    ended = subprocess.run([BINARY, *words], env=variables, input=f"{new_body()}\n", capture_output=True, text=True)
    assert "Usage:" not in ended.stderr, ended.stderr
    if ended.returncode:
        raise Refused(ended.stderr)
    return ended


def http(method: str, path: str, body: object = None) -> Any:
    try:
        return request_json(f"http://{ADDRESSES['admin']}{path}", body, method=method, login="guest:guest",
                            timeout_s=TIMEOUT_S)
    except urllib.error.HTTPError as refusal:
        raise Refused(refusal.read().decode()) from None


def new_channel() -> BlockingChannel:
    """A channel with confirms, on a connection of its own."""
    opened = pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", PORTS["amqp"], heartbeat=0)).channel()
    opened.confirm_delivery()
    return opened


def disconnect(opened: BlockingChannel) -> None:
    if opened.connection.is_open:
        opened.connection.close()


@contextmanager
def amqp_refusals() -> Iterator[None]:
    try:
        yield
    except (
        pika.exceptions.ChannelClosedByBroker,
        pika.exceptions.ConnectionClosedByBroker,
        pika.exceptions.NackError,
        pika.exceptions.UnroutableError,
    ) as refusal:
        raise Refused(repr(refusal)) from None


@contextmanager
def channel() -> Iterator[BlockingChannel]:
    """A new connection, whose consumers and declarations end with the block."""
    with amqp_refusals():
        opened = new_channel()
        try:
            yield opened
        finally:
            disconnect(opened)


class Clients:
    def __init__(self) -> None:
        self.admin = AdminClient(KAFKA_CONFIG)
        self.producer = Producer(KAFKA_CONFIG | {"linger.ms": 0, "message.timeout.ms": TIMEOUT_S * 1000})
        self.redis = redis.Redis("127.0.0.1", PORTS["redis"], protocol=2, decode_responses=True)
        self.redis.response_callbacks.clear()
        self.nats = wait(nats.connect(f"nats://{ADDRESSES['nats']}", reconnect_time_wait=0.1))
        self.idle_channels: SimpleQueue[BlockingChannel] = SimpleQueue()

    @contextmanager
    def channel(self) -> Iterator[BlockingChannel]:
        """A channel that later requests use again, which costs less than a new connection. It must not consume."""
        try:
            opened = self.idle_channels.get_nowait()
        except Empty:
            opened = new_channel()
        with amqp_refusals():
            try:
                yield opened
            finally:
                if opened.is_open:
                    self.idle_channels.put(opened)
                else:
                    disconnect(opened)

    def produce(self, topic: str) -> None:
        reports = []
        self.producer.produce(topic, new_body(), on_delivery=lambda error, _: reports.append(error))
        while not reports:
            self.producer.poll(0.01)
        if reports[0]:
            raise Refused(reports[0])

    def command(self, *words: str) -> Any:
        try:
            return self.redis.execute_command(*words)
        except redis.ResponseError as refusal:
            raise Refused(refusal) from None

    def request(self, subject: str, body: str = "", headers: dict[str, str] | None = None) -> Any:
        """Returns the JSON of a response, or else the message."""
        try:
            # Only a request in the old style takes a consumer's message as its reply, and only a new one has headers.
            reply = wait(self.nats.request(subject, body.encode(), TIMEOUT_S, old_style=not headers, headers=headers))
        except nats.errors.NoRespondersError as refusal:
            raise Refused(refusal) from None
        if "Status" in (reply.headers or {}):
            raise Refused(reply.headers)
        if not reply.data.startswith(b"{"):
            return reply
        response = json.loads(reply.data)
        if "error" in response:
            raise Refused(response["error"])
        return response

    def api(self, subject: str, body: object = None) -> Any:
        return self.request(f"$JS.API.{subject}", "" if body is None else json.dumps(body))


@contextmanager
def started(data: Path) -> Iterator[Clients]:
    settings = ["redis.flush=true", f"storage.retention_check={RETENTION_CHECK_MS}ms"]
    with session(WAIT_TIMEOUT_S, is_verbose=False):
        DevCluster(1, f"--data={data}", settings=settings, ports=PORTS)
        clients = Clients()
        yield clients
        wait(clients.nats.close())

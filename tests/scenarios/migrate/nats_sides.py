"""What the tests of a migration from NATS share: clients of both sides, and an application."""

import asyncio
import json
import secrets
import ssl
import threading
from collections.abc import Coroutine, Iterable, Iterator
from contextlib import contextmanager, suppress
from datetime import datetime
from itertools import count
from typing import Any

import nats
from testbed import TIMEOUT_S, Flotilla, new_file, until
from testbed.brokers import Nats, certificates

Json = dict[str, Any]

SECOND = 10**9
HIGH = 2**32 + 5
PASSWORD = secrets.token_hex(12)
READS = ["$JS.API.STREAM.LIST", "$JS.API.STREAM.INFO.*", "$JS.API.STREAM.MSG.GET.*", "$JS.API.CONSUMER.LIST.*"]
USERS = "authorization " + json.dumps({"users": [
    {"user": "app", "password": "app"},
    {"user": "reader", "password": PASSWORD, "permissions": {"publish": READS, "subscribe": "_INBOX.>"}},
    {"user": "lister", "password": PASSWORD, "permissions": {"publish": READS[:1], "subscribe": "_INBOX.>"}},
]}, indent=1)
READER = {"FLOTILLA_SOURCE_USER": "reader", "FLOTILLA_SOURCE_PASSWORD_FILE": str(new_file("password", PASSWORD))}
LOOP = asyncio.new_event_loop()
threading.Thread(target=LOOP.run_forever, daemon=True).start()


def wait(coroutine: Coroutine[Any, Any, Any]) -> Any:
    return asyncio.run_coroutine_threadsafe(coroutine, LOOP).result(TIMEOUT_S)


async def ignore(_error: Exception) -> None:
    pass


def trusting(ca: Any) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(ca)
    return context


class Side:
    """A client of the source or of Flotilla."""

    def __init__(self, addresses: list[str], **options: Any) -> None:
        servers = [f"nats://{address}" for address in addresses]
        self.client = wait(nats.connect(servers, error_cb=ignore, reconnect_time_wait=0.5, **options))
        self.js = self.client.jetstream(timeout=15)

    def ask(self, operation: str, **body: Any) -> Json:
        payload = json.dumps(body).encode() if body else b""
        return json.loads(wait(self.client.request(f"$JS.API.{operation}", payload, 30)).data)

    def do(self, operation: str, **body: Any) -> Json:
        response = self.ask(operation, **body)
        assert "error" not in response, response
        return response

    def stream(self, name: str, messages: int = 0, verb: str = "CREATE", **config: Any) -> None:
        self.do(f"STREAM.{verb}.{name}", name=name, subjects=[f"{name}.>"], **config)
        self.fill(name, range(1, messages + 1))

    def fill(self, stream: str, numbers: Iterable[int]) -> None:
        for number in numbers:
            self.publish(f"{stream}.{'odd' if number % 2 else 'even'}", b"%d" % number)

    def publish(self, subject: str, payload: bytes = b"", headers: Json | None = None) -> Any:
        return wait(self.js.publish(subject, payload, headers=headers))

    def state(self, stream: str) -> Json:
        return self.ask(f"STREAM.INFO.{stream}").get("state", {})

    def messages(self, stream: str) -> dict[int, Json]:
        found = {}
        sequence = 0
        while message := self.ask(f"STREAM.MSG.GET.{stream}", seq=sequence + 1, next_by_subj=">").get("message"):
            sequence = message["seq"]
            found[sequence] = message
        return found

    def consumer(self, stream: str, name: str, **config: Any) -> Any:
        """Declares the consumer, as an application does at each start."""
        config = {"durable_name": name, "ack_policy": "explicit", "ack_wait": 600 * SECOND} | config
        self.do(f"CONSUMER.CREATE.{stream}.{name}", stream_name=stream, config=config, action="create")
        return wait(self.js.pull_subscribe_bind(name, stream))

    def receives(self, stream: str, name: str, numbers: Iterable[int], leaving: Iterable[int] = (),
                 **config: Any) -> None:
        """Expects these messages next, and acknowledges those that are not in `leaving`."""
        worker = self.consumer(stream, name, **config)
        for number in numbers:
            [message] = wait(worker.fetch(1, timeout=15))
            assert int(message.data) == number, (stream, name, number, message.data)
            if number not in leaving:
                wait(message.ack_sync(15))


class Migration:
    def __init__(self, nodes: int = 1, secure: bool = False, vhost: str = "/") -> None:
        self.server = Nats(USERS, tls=secure)
        self.flotilla = Flotilla(nodes, secure)
        self.flotilla.client_env |= READER
        self.vhost = vhost
        old: Json = {"user": "app", "password": "app"}
        new: Json = {}
        if secure:
            self.flotilla.client_env["FLOTILLA_SOURCE_CA"] = str(certificates().ca)
            self.flotilla.cli("vhost", "add", vhost)
            old["tls"] = trusting(certificates().ca)
            new = {"user": f"{vhost}:{self.flotilla.user}", "password": self.flotilla.password,
                   "tls": trusting(self.flotilla.ca)}
        self.old = Side([self.server.address], **old)
        self.new = Side([node["nats"] for node in self.flotilla.nodes], **new)

    def start(self) -> None:
        self.run = self.flotilla.spawn("migrate", "run", self.server.url, "--vhost", self.vhost)

    def command(self, *words: str, status: int = 0) -> str:
        return self.flotilla.cli("migrate", *words, "--vhost", self.vhost, status=status)

    def cutover(self, stream: str, *flags: str, status: int = 0) -> str:
        return self.command("cutover", "--stream", stream, "--no-rollback", *flags, status=status)

    def status(self, stream: str) -> Json:
        migrations = self.flotilla.json("migrate", "status")["migrations"]
        return next((log for migration in migrations for log in migration["logs"] if log["name"] == stream), {})

    def await_copy(self, *streams: str) -> None:
        for stream in streams:
            end = self.old.state(stream)["last_seq"]
            until(f"{stream} is copied up to {end}",
                  lambda stream=stream, end=end: self.new.state(stream).get("last_seq", -1) >= end
                  and self.status(stream))

    def assert_same(self, *streams: str) -> None:
        for stream in streams:
            originals, copies = self.old.messages(stream), self.new.messages(stream)
            assert list(copies) == list(originals), (stream, list(originals), list(copies))
            assert self.new.state(stream)["last_seq"] == self.old.state(stream)["last_seq"], stream
            for original, copy in zip(originals.values(), copies.values(), strict=True):
                rounding = datetime.fromisoformat(copy.pop("time")) - datetime.fromisoformat(original.pop("time"))
                assert copy == original and 0 <= rounding.total_seconds() <= 0.001, (original, copy, rounding)


@contextmanager
def migration(**options: Any) -> Iterator[Migration]:
    move = Migration(**options)
    try:
        yield move
    finally:
        for side in (move.old, move.new):
            with suppress(OSError):
                wait(side.client.close())


class Application:
    """A publisher that retries with a message id, and a slower worker, so that a backlog moves with the stream."""

    def __init__(self, stream: str) -> None:
        self.stream = stream
        self.numbers = count(1)
        self.confirmed: dict[int, bytes] = {}
        self.processed: list[tuple[int, bytes]] = []

    def start(self, side: Side) -> None:
        self.is_publishing = self.is_working = True
        self.worker = side.consumer(self.stream, "workers", ack_wait=10 * SECOND)
        self.tasks = [asyncio.run_coroutine_threadsafe(task, LOOP) for task in (self.publish(side), self.work(side))]

    async def publish(self, side: Side) -> None:
        body = ""
        while (self.is_publishing or body) and not side.client.is_closed:
            body = body or str(next(self.numbers))
            with suppress(nats.errors.Error, TimeoutError):
                ack = await side.js.publish(f"{self.stream}.new", body.encode(), 3, headers={"Nats-Msg-Id": body})
                assert ack.seq not in self.confirmed, ack
                self.confirmed[ack.seq], body = body.encode(), ""
            await asyncio.sleep(0.05)

    async def work(self, side: Side) -> None:
        while self.is_working and not side.client.is_closed:
            with suppress(nats.errors.Error, TimeoutError):
                [message] = await self.worker.fetch(1, timeout=3)
                self.processed.append((message.metadata.sequence.stream, message.data))
                await message.ack_sync(3)
            await asyncio.sleep(0.06 if self.is_publishing else 0)

    def await_progress(self) -> None:
        goal = len(self.confirmed) + 10
        until(f"{self.stream} has {goal} messages", lambda: len(self.confirmed) >= goal)

    def stop(self) -> None:
        self.is_publishing = self.is_working = False
        for task in self.tasks:
            task.result(TIMEOUT_S)
        wait(self.worker.unsubscribe())

    def drain(self) -> None:
        self.is_publishing = False
        self.tasks[0].result(TIMEOUT_S)
        until(f"all of {self.stream} is processed", lambda: set(self.processed) == set(self.confirmed.items()))
        self.stop()

"""Migrates from a real nats-server with nats.py as the application. Each scenario has its own source and cluster.

`flotilla migrate` logs in to the source as a user who may only list, describe and get.
"""

import asyncio
import base64
import json
import secrets
import socket
import ssl
import threading
import time
from collections.abc import Coroutine, Iterable, Iterator
from contextlib import contextmanager, suppress
from datetime import datetime
from itertools import count
from typing import Any

import nats
from nats.js.errors import KeyWrongLastSequenceError

from brokers import Nats, certificates
from harness import TIMEOUT_S, Flotilla, attempt, cli, new_file, run_scenarios, scenario, session, until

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


@scenario
def two_applications_move_under_load_despite_kills() -> None:
    with migration(nodes=3) as move:
        move.old.stream("orders", first_seq=HIGH)
        move.old.stream("jobs", retention="workqueue")
        orders, jobs = Application("orders"), Application("jobs")
        orders.start(move.old)
        jobs.start(move.old)
        move.start()

        for application in (orders, jobs):
            for _ in range(5):
                application.await_progress()
                move.await_copy(application.stream)
                move.run.kill_and_restart()
            move.flotilla.kill_leader(application.stream)
            move.cutover(application.stream, "--timeout", "7s", status=1)
            application.stop()
            move.cutover(application.stream)
            move.assert_same(application.stream)

            finished = len(application.processed)
            application.start(move.new)
            until("the worker continues", lambda done=application.processed, finished=finished: done[finished:])
            assert application.processed[finished][0] == max(application.processed[:finished])[0] + 1
            application.await_progress()

        orders.drain()
        jobs.drain()
        stored = {sequence: base64.b64decode(one["data"]) for sequence, one in move.new.messages("orders").items()}
        assert stored == orders.confirmed and min(stored) == HIGH
        move.run.may_exit = True
        move.command("finish")


@scenario
def consumers_continue_where_they_were() -> None:
    with migration() as move:
        old, new = move.old, move.new
        old.stream("log", 200)
        old.stream("queue", 6, retention="workqueue")
        old.stream("interest", retention="interest", max_msgs=100)
        for name in ("fast", "slow"):
            old.consumer("interest", name)
        old.fill("interest", range(1, 5))
        move.start()
        move.await_copy("log", "queue", "interest")

        old.do("STREAM.PURGE.log", seq=11)
        old.do("STREAM.MSG.DELETE.log", seq=15)
        old.receives("log", "all", [11, 12, 13, 14, 16, 17, 18], leaving=[17])
        old.receives("log", "odd", [11, 13], filter_subject="log.odd")
        starts: Json = {"from": {"deliver_policy": "by_start_sequence", "opt_start_seq": 199},
                        "future": {"deliver_policy": "by_start_sequence", "opt_start_seq": 203},
                        "new": {"deliver_policy": "new"}, "last": {"deliver_policy": "last"}}
        for name, config in starts.items():
            old.consumer("log", name, **config)
        old.fill("log", [201])
        old.receives("queue", "workers", range(1, 7), leaving=[2, 5])
        old.receives("interest", "fast", [1, 2, 3])
        old.receives("interest", "slow", [1])

        old.consumer("log", "push", deliver_subject="pushed", deliver_policy="new")
        subscription = wait(old.client.subscribe("pushed"))
        assert "log/push" in move.cutover("log", "--timeout", "7s", status=1)
        wait(subscription.unsubscribe())
        assert "log/all continues after sequence 16, and receives up to 2 messages again" in move.cutover("*")
        move.assert_same("log", "queue", "interest")

        subscription = wait(new.client.subscribe("pushed"))
        new.fill("log", [202, 203])
        assert wait(subscription.next_msg(15)).data == b"202"
        new.receives("log", "all", [17, 18, 19])
        new.receives("log", "odd", [17, 19], filter_subject="log.odd")
        for name, first in {"from": 199, "future": 203, "new": 201, "last": 200}.items():
            new.receives("log", name, [first], **starts[name])
        new.receives("queue", "workers", [2, 5])
        new.receives("interest", "fast", [4])
        new.receives("interest", "slow", [2, 3, 4])
        until("finished messages are deleted", lambda: not new.messages("queue") and not new.messages("interest"))


@scenario
def buckets_keep_their_revisions_over_tls() -> None:
    with migration(secure=True, vhost="shop") as move:
        bucket = wait(move.old.js.create_key_value(bucket="settings", history=2))
        stable = wait(bucket.create("stable", b"1"))
        for key in ("busy", "busy", "busy", "deleted", "purged"):
            wait(bucket.put(key, b"old"))
        objects = wait(move.old.js.create_object_store("files"))
        wait(objects.put("report", secrets.token_bytes(300_000)))
        move.start()
        move.await_copy("KV_settings", "OBJ_files")

        stale = wait(bucket.put("busy", b"2"))
        current = wait(bucket.update("busy", b"3", stale))
        wait(bucket.delete("deleted"))
        wait(bucket.purge("purged"))
        content = secrets.token_bytes(1_500_000)
        wait(objects.put("report", content))
        move.cutover("*")
        move.assert_same("KV_settings", "OBJ_files")

        bucket = wait(move.new.js.create_key_value(bucket="settings", history=2))
        assert sorted(wait(bucket.keys())) == ["busy", "stable"]
        with suppress(KeyWrongLastSequenceError):
            wait(bucket.update("busy", b"lost", stale))
        newest = wait(bucket.update("busy", b"4", current))
        assert [entry.revision for entry in wait(bucket.history("busy"))] == [current, newest]
        wait(bucket.update("stable", b"2", stable))
        wait(bucket.create("purged", b"again"))
        assert wait(wait(move.new.js.object_store("files")).get("report")).data == content
        move.flotilla.assert_not_stored_or_printed(PASSWORD)


@scenario
def ttls_count_from_the_publish() -> None:
    with migration() as move:
        ttl_s = 45
        move.old.stream("ttl", allow_msg_ttl=True)
        published = time.monotonic()
        move.old.stream("aged", 1, max_age=ttl_s * SECOND)
        for ttl in ("never", "15s", "20s", f"{ttl_s}s", "1h"):
            move.old.publish("ttl.key", headers={"Nats-TTL": ttl})
        until("a message expires before the copy", lambda: 2 not in move.old.messages("ttl"))
        copied = time.monotonic()
        move.start()
        move.await_copy("ttl", "aged")
        until("a message expires in the mirror", lambda: 3 not in move.new.messages("ttl"))
        move.cutover("*")

        def remaining() -> list[int]:
            sequences = [*move.new.messages("ttl"), *move.new.messages("aged")]
            assert sequences == [1, 4, 5, 1] or time.monotonic() >= published + ttl_s, sequences
            return sequences

        until("two messages expire after the cutover", lambda: remaining() == [1, 5], ttl_s)
        assert time.monotonic() < copied + ttl_s


@scenario
def unusual_streams_arrive_whole() -> None:
    with migration() as move:
        old, new = move.old, move.new
        old.stream("empty")
        old.stream("purged", 3, first_seq=HIGH)
        old.do("STREAM.PURGE.purged")
        old.stream("full", 40, max_bytes=400, storage="memory")
        old.stream("sealed", 2)
        old.stream("sealed", verb="UPDATE", sealed=True)
        old.stream("ids", duplicate_window=3600 * SECOND, metadata={"team": "a"})
        old.publish("ids.a", b"\xff\0", {"Nats-Msg-Id": "one", "Nats-Expected-Last-Sequence": "0"})
        old.publish("ids.large", secrets.token_bytes(1 << 20))
        old.stream("headers")
        # nats.py sends neither a repeated header nor a name with a space.
        with socket.create_connection(("127.0.0.1", move.server.port)) as raw:
            block = b"NATS/1.0\r\nTag: a\r\nTag: b\r\ntwo words: c\r\n\r\n"
            raw.sendall(b'CONNECT {"headers":true,"user":"app","pass":"app"}\r\nHPUB headers.a %d %d\r\n%s\r\n'
                        % (len(block), len(block), block))
            until("the headers are stored", lambda: old.messages("headers"))
        old.stream("history", 2, max_msgs_per_subject=1)
        old.stream("sparse", 5)
        move.start()
        move.await_copy("empty", "purged", "full", "sealed", "ids", "headers", "sparse", "history")
        old.stream("history", verb="UPDATE", max_msgs_per_subject=3)
        old.fill("history", range(3, 9))
        assert "error" in json.loads(wait(new.client.request("ids.early", b"", 30)).data)

        # More deletions than NATS is asked to list.
        move.run.kill()
        for _ in range(101):
            wait(flood(old, "sparse.even", 1000))
        old.do("STREAM.PURGE.sparse", filter="sparse.even")
        old.stream("empty", verb="UPDATE", max_msgs=7)
        move.run.start()
        old.stream("added", 2)
        move.await_copy("added", "sparse")
        move.command("verify")

        assert "--no-rollback" in move.command("cutover", "--stream", "ids", status=1)
        assert "full: max_bytes is raised" in move.cutover("*")
        move.assert_same("empty", "purged", "full", "sealed", "ids", "headers", "sparse", "added", "history")
        assert base64.b64decode(new.messages("headers")[1]["hdrs"]) == block
        assert new.do("STREAM.INFO.sealed")["config"]["sealed"]
        new.stream("empty", max_msgs=7)
        new.stream("ids", duplicate_window=3600 * SECOND, metadata={"team": "a"})
        retry = new.publish("ids.a", b"", {"Nats-Msg-Id": "one"})
        assert retry.duplicate and retry.seq == 1
        assert new.publish("purged.a").seq == HIGH + 3
        move.command("rollback", "--stream", "ids", status=1)


async def flood(side: Side, subject: str, messages: int) -> None:
    for _ in range(messages - 1):
        await side.client.publish(subject)
    await side.js.publish(subject)


@scenario
def dangers_stop_only_their_stream() -> None:
    with migration() as move:
        old, new = move.old, move.new
        old.stream("taken", 1, max_msgs=1)
        new.stream("taken", 3)
        old.stream("refused", 1, republish={"src": ">", "dest": "out.>"})
        old.stream("short", 2, max_msgs=3)
        old.stream("queue", 1, retention="workqueue")
        old.stream("recreated", 2)
        old.stream("late", 2)
        misdirected = move.flotilla.spawn("migrate", "run", move.server.url, "--target", move.server.address)
        misdirected.await_output("the target is not Flotilla")
        misdirected.kill()
        move.start()
        move.await_copy("short", "queue", "recreated", "late")
        move.run.await_output("republish is not supported")

        move.run.kill()
        old.fill("short", range(3, 10))
        old.fill("queue", [2, 3, 4])
        old.receives("queue", "workers", [1, 2, 3])
        old.do("STREAM.DELETE.recreated")
        old.stream("recreated", 5)
        move.run.start()
        until("the recreated stream is stopped", lambda: move.status("recreated")["stopped"])
        assert list(new.messages("recreated")) == [1, 2]
        move.await_copy("short", "queue")
        assert "--accept-gaps" in move.cutover("short", status=1)
        move.cutover("short", "--accept-gaps")

        move.server.stop()
        until("the lag is unknown", lambda: move.status("late")["lag"] is None)
        move.server.start()
        until("the copy resumes", lambda: move.status("late")["lag"] == 0 and old.client.is_connected)
        move.cutover("queue", "--stream", "late")
        move.assert_same("short", "queue", "late")

        for number in (3, 5):
            new.fill("late", [number])
            old.fill("late", [number + 1])
            until("the forgotten publisher is noticed", lambda: move.status("late")["stopped"])
            move.cutover("late", "--late")
            until("the problem is resolved", lambda: not move.status("late")["stopped"])
        new.receives("late", "audit", range(1, 7))
        assert new.state("late")["messages"] == 6 and new.state("taken")["messages"] == 3

        move.command("abort", "--stream", "recreated")
        move.await_copy("recreated")
        move.assert_same("recreated")


@scenario
def a_restarted_source_continues_unless_it_is_damaged() -> None:
    with migration() as move:
        old = move.old
        old.stream("updated", 2)
        old.stream("damaged", 2)
        move.start()
        move.await_copy("updated", "damaged")
        move.run.kill()
        old.publish("damaged.a", b"intact")
        old.fill("damaged", [4, 5])

        for limit in (10, 20):
            old.stream("updated", verb="UPDATE", max_msgs=limit)
            move.server.stop()
            until("the client disconnects", lambda: not old.client.is_connected)
            [block] = move.server.data.rglob("damaged/msgs/*.blk")
            block.write_bytes(block.read_bytes().replace(b"intact", b"broken"))
            move.server.start()
            until("the client reconnects", lambda: old.client.is_connected)
        move.run.start()
        move.cutover("updated")
        assert "offset 2" in move.cutover("damaged", "--timeout", "5s", status=1)


@scenario
def the_dry_run_names_what_blocks() -> None:
    server = Nats(USERS, "max_payload: 2MB")
    old = Side([server.address], user="app", password="app")
    old.stream("plain", 3)
    old.consumer("plain", "workers")
    old.stream("numbered", first_seq=9)
    old.consumer("numbered", "replay", replay_policy="original")
    old.do("STREAM.CREATE.copy", name="copy", mirror={"name": "plain"})
    wait(old.client.close())

    def verdicts(*flags: str, status: int) -> dict[str, str]:
        result = attempt("migrate", "run", server.url, "--dry-run", "-o", "json", *flags, env=READER)
        assert result.returncode == status and result.stdout, result
        return {item["name"]: item["verdict"] for item in json.loads(result.stdout)["items"]}

    expected = {"plain": "fits", "plain/workers": "fits", "numbered": "changes", "numbered/replay": "blocks",
                "copy": "blocks", "max_payload": "changes", "rollback": "changes", "users": "unknown"}
    found = verdicts("--source-http", f"http://{server.monitoring}", status=1)
    assert found == expected, found
    found = verdicts("--only", "pl*", "--source-user", "lister", status=0)
    assert found["plain/*"] == found["leaf nodes, gateways, WebSocket and MQTT"] == "unknown", found
    refused = attempt("migrate", "run", server.url, "--dry-run", "--source-user", "app", env=READER)
    assert "Authorization Violation" in refused.stderr and PASSWORD not in refused.stderr, refused

    server = Nats(USERS, f'leafnodes {{ remotes: [{{ url: "nats://{server.address}" }}] }}')
    assert verdicts("--source-http", f"http://{server.monitoring}", status=1)["leaf nodes"] == "blocks"

    server = Nats(f'authorization {{ token: "{PASSWORD}" }}')
    cli("migrate", "run", server.url, "--dry-run", env={"FLOTILLA_SOURCE_PASSWORD": PASSWORD})


threading.Thread(target=LOOP.run_forever, daemon=True).start()
with session():
    run_scenarios()

"""nats.py against FLOTILLA_NATS (host:port,...): subjects, streams and buckets, with senders and receivers at different
nodes. The last check prints `kill ID`, and takes any line as the news that this node is dead."""

import asyncio
import json
import os
import secrets
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from importlib.metadata import version
from typing import Any

import nats
from nats.aio.client import Client
from nats.aio.msg import Msg
from nats.aio.subscription import Subscription
from nats.errors import NoRespondersError
from nats.js import JetStreamContext
from nats.js.api import ConsumerConfig
from nats.js.errors import KeyNotFoundError, KeyWrongLastSequenceError, NoStreamResponseError

from plan import LONG, REPLICATION, Mismatch, Report, expect

NODES = os.environ["FLOTILLA_NATS"].split(",")
PATIENCE_S = 20
MESSAGES = 10_000 if LONG else 500
# While a stream has no leader, nats-server says that it does not exist, and Flotilla holds the publish.
WITHOUT_LEADER = [NoStreamResponseError] if os.environ.get("FLOTILLA_PEER") == "1" else []

Check = Callable[[], Awaitable[int]]
Worker = JetStreamContext.PullSubscription

connections: list[Client] = []


async def connect(node: int, **options: Any) -> Client:
    """Unless asked to, the client does not connect again, so a lost connection fails its check."""
    defaults = {"allow_reconnect": False, "connect_timeout": PATIENCE_S}
    connections.append(await nats.connect(NODES[node % len(NODES)], **defaults | options))
    return connections[-1]


async def jetstream(node: int) -> JetStreamContext:
    return (await connect(node)).jetstream(timeout=PATIENCE_S)


async def listen(client: Client, subject: str, **options: Any) -> Subscription:
    subscription = await client.subscribe(subject, **options)
    await flush(client)
    return subscription


async def flush(client: Client) -> None:
    """nats.py's PING may overtake the commands in its buffer, but not those that an earlier PING has sent off."""
    await client.flush(PATIENCE_S)
    await client.flush(PATIENCE_S)


def unique(what: str) -> str:
    return f"nats-py-{what}-{secrets.token_hex(4)}"


async def new_stream(js: JetStreamContext, what: str) -> str:
    """The stream listens to the subjects below its name."""
    name = unique(what)
    await js.add_stream(name=name, subjects=[f"{name}.>"], num_replicas=REPLICATION)
    return name


async def take(subscription: Subscription, count: int) -> list[Msg]:
    return [await subscription.next_msg(PATIENCE_S) for _ in range(count)]


async def fetch_briefly(worker: Worker) -> list[Msg]:
    try:
        return await worker.fetch(50, 0.3)
    except asyncio.TimeoutError:
        return []


async def fails(kind: type[Exception], call: Awaitable[Any]) -> Any:
    try:
        got = await call
    except kind as error:
        return error
    raise Mismatch(f"got {got}, want {kind.__name__}")


async def until(what: str, holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while not holds():
        expect(what, time.monotonic() < deadline, True)
        await asyncio.sleep(0.01)


async def answer(request: Msg) -> None:
    await request.respond(request.data.upper())


async def subjects() -> int:
    name, sender = unique("core"), await connect(0)
    subscription = await listen(await connect(1), f"{name}.*.>")
    await sender.publish(f"{name}.short", b"unmatched")
    for number in range(MESSAGES):
        await sender.publish(f"{name}.eu.{number}", b"%d" % number, headers={"Tenant": "ann"})

    got = [(one.subject, one.data, one.headers) for one in await take(subscription, MESSAGES)]
    expect("messages", got, [(f"{name}.eu.{number}", b"%d" % number, {"Tenant": "ann"}) for number in range(MESSAGES)])
    return MESSAGES


async def queue_group() -> int:
    name, sender = unique("group"), await connect(0)
    members = [await listen(await connect(node), name, queue="workers") for node in range(3)]
    for number in range(MESSAGES):
        await sender.publish(name, b"%d" % number)
    await until("all have arrived", lambda: sum(member.pending_msgs for member in members) >= MESSAGES)

    shares = [await take(member, member.pending_msgs) for member in members]
    expect("messages", sorted(int(one.data) for share in shares for one in share), list(range(MESSAGES)))
    expect("members with a share", [bool(share) for share in shares], [True] * 3)
    return MESSAGES


async def requests() -> int:
    name, asker = unique("service"), await connect(0)
    await listen(await connect(1), name, cb=answer)
    expect("the reply", (await asker.request(name, b"hello", PATIENCE_S)).data, b"HELLO")
    await fails(NoRespondersError, asker.request(f"{name}.absent", b"", PATIENCE_S))
    return 2


async def drain() -> int:
    """A service that drains answers the requests that it has."""
    name, asker, service = unique("drain"), await connect(0), await connect(1)
    is_draining = asyncio.Event()

    async def answer_late(request: Msg) -> None:
        await is_draining.wait()
        await answer(request)

    subscription = await listen(service, name, cb=answer_late)
    replies = asyncio.gather(*(asker.request(name, b"hello", PATIENCE_S) for _ in range(20)))
    await until("the service has all requests", lambda: subscription.delivered == 20)
    is_draining.set()
    await service.drain()
    expect("replies", ([reply.data for reply in await replies], service.is_closed), ([b"HELLO"] * 20, True))
    return 20


async def work_queue() -> int:
    """Half of the messages are sent twice. Of three workers, one goes away with ten messages in hand."""
    first, second = await jetstream(0), await jetstream(1)
    name = await new_stream(first, "work")
    for js, numbers, duplicate in ((first, range(MESSAGES), False), (second, range(0, MESSAGES, 2), True)):
        # The second node has heard of the stream once it describes it.
        await js.stream_info(name)
        sent = [await js.publish_async(f"{name}.a", b"%d" % n, headers={"Nats-Msg-Id": str(n)}) for n in numbers]
        acks = [(ack.seq, bool(ack.duplicate)) for ack in await asyncio.gather(*sent)]
        expect("PubAcks", acks, [(number + 1, duplicate) for number in numbers])
    expect("stored", (await first.stream_info(name)).state.messages, MESSAGES)

    await first.add_consumer(name, durable_name="workers", ack_wait=1)
    doomed = await connect(2)
    lost = await (await doomed.jetstream(timeout=PATIENCE_S).pull_subscribe_bind("workers", name)).fetch(10, PATIENCE_S)
    await doomed.close()
    deliveries: dict[int, int] = {}

    async def work(js: JetStreamContext) -> None:
        worker = await js.pull_subscribe_bind("workers", name)
        while len(deliveries) < MESSAGES or (await js.consumer_info(name, "workers")).num_ack_pending:
            for message in await fetch_briefly(worker):
                expect("the sequence", message.metadata.sequence.stream, int(message.data) + 1)
                deliveries[int(message.data)] = message.metadata.num_delivered
                await message.ack()

    await asyncio.wait_for(asyncio.gather(work(first), work(second)), 3 * PATIENCE_S)
    expect("delivered again", {deliveries[int(message.data)] > 1 for message in lost}, {True})
    info = await first.consumer_info(name, "workers")
    expect("pending and floor", (info.num_pending, info.ack_floor.stream_seq), (0, MESSAGES))
    return MESSAGES


async def acks() -> int:
    js = await jetstream(0)
    name = await new_stream(js, "acks")
    for body in (b"ack", b"sync", b"term", b"delay", b"nak"):
        await js.publish(f"{name}.a", body)
    worker = await (await jetstream(1)).pull_subscribe(f"{name}.a", "worker", name, ConsumerConfig(ack_wait=600))
    acked, synced, ended, delayed, returned = [(await worker.fetch(1, PATIENCE_S))[0] for _ in range(5)]
    await acked.ack()
    await synced.ack_sync(PATIENCE_S)
    await ended.term()

    for message, delay in ((returned, 0), (delayed, 0.5)):
        start = time.monotonic()
        await message.nak(delay)
        [again] = await worker.fetch(1, PATIENCE_S)
        expect("delivered again", (again.data, again.metadata.num_delivered), (message.data, 2))
        expect("the delay is over", time.monotonic() - start > 0.9 * delay, True)
        await again.ack_sync(PATIENCE_S)
    info = await worker.consumer_info()
    expect("pending and floor", (info.num_ack_pending, info.ack_floor.stream_seq), (0, 5))
    return 5


async def max_deliveries() -> int:
    """An in-progress ack begins the ack wait anew. After its last delivery, a message is announced and stays stored."""
    js = await jetstream(0)
    name = await new_stream(js, "poison")
    advisories = await listen(await connect(1), f"$JS.EVENT.ADVISORY.CONSUMER.MAX_DELIVERIES.{name}.worker")
    await js.publish(f"{name}.a", b"poison")
    worker = await js.pull_subscribe(f"{name}.a", "worker", name, ConsumerConfig(ack_wait=2, max_deliver=2))
    [first] = await worker.fetch(1, PATIENCE_S)
    await asyncio.sleep(0.3)
    start = time.monotonic()
    await first.in_progress()
    [last] = await worker.fetch(1, PATIENCE_S)
    expect("the second ack wait is over", time.monotonic() - start > 1.9, True)

    await last.nak()
    expect("a third delivery", await fetch_briefly(worker), [])
    advisory = json.loads((await advisories.next_msg(PATIENCE_S)).data)
    expect("the advisory", [advisory[field] for field in ("stream", "stream_seq", "deliveries")], [name, 1, 2])
    expect("stored", (await js.get_msg(name, 1)).data, b"poison")
    return 2


async def bucket() -> int:
    name = unique("bucket")
    ann = await (await jetstream(0)).create_key_value(bucket=name, history=5, replicas=REPLICATION)
    bob = await (await jetstream(1)).key_value(name)
    revision = await ann.create("lock", b"free")
    await fails(KeyWrongLastSequenceError, bob.create("lock", b"taken"))
    updates = [ann.update("lock", b"ann", revision), bob.update("lock", b"bob", revision)]
    outcomes = await asyncio.gather(*updates, return_exceptions=True)
    expect("outcomes", {type(outcome) for outcome in outcomes}, {int, KeyWrongLastSequenceError})
    winner = b"ann" if isinstance(outcomes[0], int) else b"bob"
    expect("the value", (await bob.get("lock")).value, winner)

    await ann.put("colour", b"red")
    watcher = await bob.watchall()

    async def seen(count: int) -> list[Any]:
        entries = [await watcher.updates(PATIENCE_S) for _ in range(count)]
        return [entry and (entry.key, entry.operation or entry.value) for entry in entries]

    expect("old values, then all there", await seen(3), [("lock", winner), ("colour", b"red"), None])
    await ann.put("colour", b"blue")
    await ann.purge("lock")
    expect("new values", await seen(2), [("colour", b"blue"), ("lock", "PURGE")])
    await fails(KeyNotFoundError, bob.get("lock"))
    expect("history", [len(await bob.history(key)) for key in ("lock", "colour")], [1, 2])
    return 6


async def publish_once(js: JetStreamContext, subject: str, number: int) -> int:
    """Sends a message with an id until its PubAck comes."""
    deadline = time.monotonic() + PATIENCE_S
    while time.monotonic() < deadline:
        with suppress(asyncio.TimeoutError, *WITHOUT_LEADER):
            return (await js.publish(subject, b"%d" % number, 1, headers={"Nats-Msg-Id": str(number)})).seq
        await asyncio.sleep(0.1)
    raise Mismatch(f"message {number} gets no PubAck")


async def ignore(_error: Exception) -> None:
    """The client would log each failure to connect."""


async def killed_leader() -> int:
    """The leader's client knows one address and goes on at another node; no ordered consumer sees a gap."""
    js = await jetstream(0)
    name = await new_stream(js, "failover")
    await js.publish(f"{name}.a", b"1", headers={"Nats-Msg-Id": "1"})
    leader = int((await js.stream_info(name)).cluster.leader.rpartition("-")[2])
    mover = await connect(leader - 1, allow_reconnect=True, reconnect_time_wait=0.1, error_cb=ignore)
    stayer = await connect(leader)
    await listen(mover, name, cb=answer)
    ordered = {"stream": name, "ordered_consumer": True, "idle_heartbeat": 1}
    readers = [await client.jetstream(timeout=PATIENCE_S).subscribe(f"{name}.a", **ordered) for client in (mover, stayer)]

    count, end, writer = 1, sys.maxsize, mover.jetstream(timeout=PATIENCE_S)
    while count < end:
        count += 1
        expect("the sequence", await publish_once(writer, f"{name}.a", count), count)
        if count == 20:
            print(f"kill {leader}", flush=True)
            news = asyncio.create_task(asyncio.to_thread(sys.stdin.readline))
        if count > 20 and news.done():
            end = min(end, count + 20)

    expect("an id from before the kill", await publish_once(writer, f"{name}.a", 1), 1)
    for reader in readers:
        expect("read", [int(one.data) for one in await take(reader, count)], list(range(1, count + 1)))
    expect("the reply", (await stayer.request(name, b"moved", PATIENCE_S)).data, b"MOVED")
    expect("reconnects", mover.stats["reconnects"] > 0, True)
    return count


async def run_and_close(check: Check) -> int:
    try:
        return await check()
    finally:
        while connections:
            await connections.pop().close()


def run(name: str, *checks: Check) -> None:
    report = Report(name, version("nats-py"))
    for check in checks:
        report.check(check.__name__, lambda: asyncio.run(run_and_close(check)))
    report.finish()


if __name__ == "__main__":
    run("nats-py", subjects, queue_group, requests, drain, work_queue, acks, max_deliveries, bucket, killed_leader)

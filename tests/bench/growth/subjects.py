"""The cases of subjects and buckets, through the NATS port."""

import asyncio
from collections.abc import Callable, Coroutine

import nats
from nats.js.api import AckPolicy, ConsumerConfig, DeliverPolicy

from cluster import PATIENCE, Cluster
from testbed import until

# Operations that are measured beside what a case has made.
ROUNDS = 200
# Subscriptions of one connection, or puts in flight.
PAGE = 1_000
# An index finds a subject's messages, or its watchers, without a look at the others.
LOOK_UP_GROWTH_MAX = 2


def blocking(case: Callable[[Cluster, int], Coroutine[None, None, None]]) -> Callable[[Cluster, int], None]:
    return lambda cluster, size: asyncio.run(case(cluster, size))


def pages(size: int) -> list[range]:
    return [range(start, min(start + PAGE, size)) for start in range(0, size, PAGE)]


def expect(what: str, found: object, expected: object) -> None:
    if found != expected:
        raise RuntimeError(f"{what} is {found} instead of {expected}")


async def connect(cluster: Cluster, node: int = 0) -> nats.NATS:
    return await nats.connect(cluster.nodes[node]["nats"], allow_reconnect=False)


async def spread(client: nats.NATS) -> None:
    """Waits until all nodes know of the client's subscriptions. nats.py's first PING can overtake them."""
    await client.flush(PATIENCE)
    await client.flush(PATIENCE)


@blocking
async def subscriptions(cluster: Cluster, size: int) -> None:
    """Each has a pattern of its own at node 1. The publisher is at node 2."""
    publisher, subscriber = await connect(cluster, 1), await connect(cluster)
    holders = [await connect(cluster) for _ in pages(size)]
    with cluster.measure("subscribe", size):
        for holder, page in zip(holders, pages(size)):
            for number in page:
                last = await holder.subscribe(f"devices.{number}.*")
            await spread(holder)

    with cluster.measure("SUB, UNSUB", ROUNDS):
        for _ in range(ROUNDS):
            brief = await subscriber.subscribe("devices.brief.*")
            await spread(subscriber)
            await brief.unsubscribe()
    with cluster.measure("publish", ROUNDS):
        for _ in range(ROUNDS):
            await publisher.publish(f"devices.{size - 1}.state", b"x")
            await last.next_msg(PATIENCE)

    for client in [publisher, subscriber, *holders]:
        await client.close()


@blocking
async def bucket_keys(cluster: Cluster, size: int) -> None:
    client = await connect(cluster)
    bucket = await client.jetstream(timeout=PATIENCE).create_key_value(bucket="settings")
    with cluster.measure("new key", size):
        for page in pages(size):
            await asyncio.gather(*(bucket.put(f"key.{number}", b"x") for number in page))

    keys = [f"key.{place * size // ROUNDS}" for place in range(ROUNDS)]
    with cluster.measure("put", ROUNDS):
        for key in keys:
            await bucket.put(key, b"y")
    with cluster.measure("get, update", ROUNDS):
        for key in keys:
            await bucket.update(key, b"z", (await bucket.get(key)).revision)
    with cluster.measure("list keys", size):
        found = len(await bucket.keys())
    expect("the number of keys", found, size)
    with cluster.measure("purge a key", ROUNDS):
        for key in keys:
            await bucket.purge(key)

    await client.close()


async def watch(client: nats.NATS, bucket: str, key: str) -> None:
    """Makes the consumer of a watcher, without heartbeats: nats.py cannot keep up with those of thousands."""
    inbox = await client.subscribe(client.new_inbox())
    config = ConsumerConfig(
        filter_subject=f"$KV.{bucket}.{key}",
        deliver_subject=inbox.subject,
        deliver_policy=DeliverPolicy.LAST_PER_SUBJECT,
        ack_policy=AckPolicy.NONE,
    )
    await client.jetstream(timeout=PATIENCE).add_consumer(f"KV_{bucket}", config)


@blocking
async def watchers(cluster: Cluster, size: int) -> None:
    """One key is written and seen by its watcher, beside `size` watchers of other keys."""
    client = await connect(cluster)
    bucket = await client.jetstream(timeout=PATIENCE).create_key_value(bucket="devices")
    holders = [await connect(cluster) for _ in pages(size)]
    with cluster.measure("watch", size):
        for holder, page in zip(holders, pages(size)):
            await asyncio.gather(*(watch(holder, "devices", f"other.{number}") for number in page))

    watcher = await bucket.watch("mine")
    # The first update of a watcher says that it has all present values.
    await watcher.updates(PATIENCE)
    with cluster.measure("watched put", ROUNDS, LOOK_UP_GROWTH_MAX):
        for _ in range(ROUNDS):
            revision = await bucket.put("mine", b"x")
            expect("the watcher's revision", (await watcher.updates(PATIENCE)).revision, revision)

    # Watchers that the node has dropped would cost nothing.
    consumers = (await bucket.status()).stream_info.state.consumer_count
    if consumers <= size:
        raise RuntimeError(f"only {consumers} of {size + 1} watchers are left")

    for each in [client, *holders]:
        await each.close()


@blocking
async def look_ups(cluster: Cluster, size: int) -> None:
    """Each look-up has a subject of its own, so that no cache helps, and a scan would pass all `size` messages."""
    client = await connect(cluster)
    jetstream = client.jetstream(timeout=PATIENCE)
    await jetstream.add_stream(name="events", subjects=["events.>"])
    for number in range(ROUNDS):
        await jetstream.publish(f"events.early.{number}", b"x")
    for page in pages(size):
        # A subject has ten messages. The PubAck of a page's last message paces the others.
        *others, last = (f"events.usual.{number % max(1, size // 10)}" for number in page)
        for subject in others:
            await client.publish(subject, b"x" * 100)
        stored = await jetstream.publish(last, b"x" * 100)
    expect("the last sequence", stored.seq, ROUNDS + size)
    await asyncio.to_thread(until, "the store has finished its compactions", cluster.is_idle)

    is_first = {"Nats-Expected-Last-Subject-Sequence": "0"}
    with cluster.measure("new subject", ROUNDS, LOOK_UP_GROWTH_MAX):
        for number in range(ROUNDS):
            await jetstream.publish(f"events.late.{number}", b"x", headers=is_first)
    with cluster.measure("last message", ROUNDS, LOOK_UP_GROWTH_MAX):
        for number in range(ROUNDS):
            message = await jetstream.get_last_msg("events", f"events.early.{number}")
            expect("the sequence of the last message", message.seq, number + 1)
    with cluster.measure("rare fetch", ROUNDS, LOOK_UP_GROWTH_MAX):
        for number in range(ROUNDS):
            consumer = await jetstream.pull_subscribe(f"events.late.{number}", durable="brief", stream="events")
            [fetched] = await consumer.fetch(1, PATIENCE)
            expect("the fetched subject", fetched.subject, f"events.late.{number}")
            await consumer.unsubscribe()
            await jetstream.delete_consumer("events", "brief")

    await client.close()

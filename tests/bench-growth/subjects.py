"""The cases of subjects and buckets, through the NATS port."""

import asyncio
from collections.abc import Callable, Coroutine

import nats

from cluster import PATIENCE, Cluster

# Operations that are measured beside what a case has made.
ROUNDS = 200
# Subscriptions of one connection, or puts in flight.
PAGE = 1_000


def blocking(case: Callable[[Cluster, int], Coroutine[None, None, None]]) -> Callable[[Cluster, int], None]:
    return lambda cluster, size: asyncio.run(case(cluster, size))


def pages(size: int) -> list[range]:
    return [range(start, min(start + PAGE, size)) for start in range(0, size, PAGE)]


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
    if found != size:
        raise RuntimeError(f"the bucket has {found} keys instead of {size}")
    with cluster.measure("purge a key", ROUNDS):
        for key in keys:
            await bucket.purge(key)

    await client.close()

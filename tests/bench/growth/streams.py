"""The cases of streams, through the Redis port."""

import redis

from cluster import PATIENCE, Cluster

KEY = "events"
# Operations that are measured beside what a case has made.
ROUNDS = 200
PAGE = 1_000


def connect(cluster: Cluster) -> redis.Redis:
    return redis.Redis.from_url(f"redis://{cluster.nodes[0]['redis']}", protocol=2, socket_timeout=PATIENCE)


def take(client: redis.Redis, group: str, consumer: str, count: int) -> list[bytes]:
    [(_, entries)] = client.xreadgroup(group, consumer, {KEY: ">"}, count=count)
    return [id for id, _ in entries]


def work(cluster: Cluster, client: redis.Redis, group: str) -> None:
    """Single entries go through the stream and one of its groups."""
    with cluster.measure("XADD", ROUNDS):
        for _ in range(ROUNDS):
            client.xadd(KEY, {"data": "x"})
    with cluster.measure("read, XACK", ROUNDS):
        for _ in range(ROUNDS):
            client.xack(KEY, group, *take(client, group, "worker", 1))


def groups(cluster: Cluster, size: int) -> None:
    client = connect(cluster)
    for number in range(size):
        client.xgroup_create(KEY, f"group-{number}", "0", mkstream=True)
    with cluster.measure("new group", ROUNDS):
        for _ in range(ROUNDS):
            client.xgroup_create(KEY, "brief", "0")
            client.xgroup_destroy(KEY, "brief")
    work(cluster, client, "group-0")


def pending(cluster: Cluster, size: int) -> None:
    """A consumer takes `size` entries and acknowledges none, until another one claims them."""
    client = connect(cluster)
    client.xgroup_create(KEY, "workers", "0", mkstream=True)
    pages = [min(PAGE, size - start) for start in range(0, size, PAGE)]
    for page in pages:
        pipeline = client.pipeline(transaction=False)
        for _ in range(page):
            pipeline.xadd(KEY, {"data": "x"})
        pipeline.execute()

    with cluster.measure("deliver", size):
        for page in pages:
            take(client, "workers", "hoarder", page)
    work(cluster, client, "workers")
    with cluster.measure("XPENDING", ROUNDS):
        for _ in range(ROUNDS):
            found = client.xpending(KEY, "workers")["pending"]
    if found != size:
        raise RuntimeError(f"{found} entries are pending instead of {size}")
    with cluster.measure("claim, XACK", size):
        while ids := client.xautoclaim(KEY, "workers", "heir", 0, count=100, justid=True):
            client.xack(KEY, "workers", *ids)

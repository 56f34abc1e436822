"""The cases of bindings, definitions and queues."""

from typing import Any

from cluster import Cluster
from testbed import until

Row = dict[str, Any]
# Operations that are measured beside what a case has made.
ROUNDS = 200


def queue_rows(count: int) -> list[Row]:
    return [{"name": f"q.{number}", "durable": True} for number in range(count)]


def binding(kind: str, number: int) -> Row:
    """Bindings differ in their key where the exchange routes by it, and share one key elsewhere."""
    if kind in ("direct", "topic"):
        return {"routing_key": f"a.{number}", "arguments": {}}
    return {"routing_key": "1", "arguments": {"number": number}}


def binding_rows(kind: str, count: int, queues: int) -> list[Row]:
    return [
        {"source": "x", "destination": f"q.{number % queues}", "destination_type": "queue", **binding(kind, number)}
        for number in range(count)
    ]


def expect(cluster: Cluster, kind: str, count: int) -> None:
    found = len(cluster.api("definitions")[kind])
    if found != count:
        raise RuntimeError(f"there are {found} {kind} instead of {count}")


def fill(cluster: Cluster, kind: str, rows: list[Row]) -> None:
    for start in range(0, len(rows), 500):
        cluster.api("definitions", {kind: rows[start : start + 500]})
    expect(cluster, kind, len(rows))


def bindings(kind: str, cluster: Cluster, size: int) -> None:
    channel = cluster.channel()
    channel.exchange_declare("x", kind, durable=True)
    fill(cluster, "queues", queue_rows(1))
    fill(cluster, "bindings", binding_rows(kind, size, queues=1))
    for operation, call in [("bind", channel.queue_bind), ("bind again", channel.queue_bind), ("unbind", channel.queue_unbind)]:
        with cluster.measure(operation, ROUNDS):
            for number in range(size, size + ROUNDS):
                call("q.0", "x", **binding(kind, number))
    with cluster.measure("bound queue", ROUNDS):
        for _ in range(ROUNDS):
            channel.queue_declare("brief", exclusive=True)
            channel.queue_bind("brief", "x", **binding(kind, 0))
            channel.queue_delete("brief")
    expect(cluster, "bindings", size)


def definitions(bindings_per_queue: int, cluster: Cluster, size: int) -> None:
    """One document with `size` bindings, until its queues have leaders."""
    queues = max(1, size // bindings_per_queue)
    exchanges = [{"name": "x", "type": "topic", "durable": True}]
    document = {"queues": queue_rows(queues), "exchanges": exchanges, "bindings": binding_rows("topic", size, queues)}
    for operation in ["import", "import again"]:
        with cluster.measure(operation, size):
            cluster.api("definitions", document)
            until("all nodes are ready", cluster.is_ready)
        expect(cluster, "bindings", size)


def declare(cluster: Cluster, size: int) -> None:
    fill(cluster, "queues", queue_rows(size))
    cluster.settle()
    channel = cluster.channel()
    channel.confirm_delivery()
    names = [f"reply.{number}" for number in range(ROUNDS)]
    with cluster.measure("declare, use", ROUNDS):
        for name in names:
            channel.queue_declare(name, exclusive=True)
            channel.basic_publish("", name, b"x", mandatory=True)
    with cluster.measure("delete", ROUNDS):
        for name in names:
            channel.queue_delete(name)


def unacknowledged(cluster: Cluster, size: int) -> None:
    """A consumer without a prefetch limit takes all messages before it acknowledges one."""
    channel = cluster.channel()
    channel.queue_declare("jobs", durable=True)
    for _ in range(size):
        channel.basic_publish("", "jobs", b"x")
    until("the queue has all messages", lambda: channel.queue_declare("jobs", passive=True).method.message_count == size)
    with cluster.measure("deliver, ack", size):
        deliveries = channel.consume("jobs", inactivity_timeout=20)
        for held in range(size):
            if next(deliveries)[0] is None:
                raise RuntimeError(f"the consumer got {held} of {size} messages")
        channel.basic_ack(size, multiple=True)
        channel.close()

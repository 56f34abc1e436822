"""Streams of Redis' clients (storage level 4): how they are filled, read, and used again by a later build."""

from typing import Any

import redis

from cluster import REDIS, eventually, holds, http
from fill_topics import alter


def connect() -> redis.Redis:
    return redis.Redis.from_url(f"redis://{REDIS[0]}", protocol=2, decode_responses=True, socket_timeout=60)


def take(client: redis.Redis, key: str, group: str, consumer: str, count: int) -> list[str]:
    """The ids of so many new entries."""
    return [client.xreadgroup(group, consumer, {key: ">"}, count=1, block=30_000)[0][1][0][0] for _ in range(count)]


def fill(name: str) -> None:
    """Entries that are trimmed, deleted, acknowledged, pending, claimed, dead and unread, with chosen and given ids."""
    client, key = connect(), f"redis-{name}"
    client.xgroup_create(key, "workers", "0", mkstream=True)
    client.xgroup_create(key, "behind", "0")
    # With checkpoints, the trim purges the log.
    alter(key, "segment.ms", "1")
    for number in range(1, 9):
        client.xadd(key, {"task": f"größe {number}"}, id=f"{number}-7")
    client.xadd(key, {"task": "several fields", "tenant": "eu"})
    client.execute_command("XADD", key, "IDMP", "shop", "order-1", "*", "task", "once")

    take(client, key, "workers", "ann", 6)
    client.xack(key, "workers", "1-7", "2-7", "4-7")
    client.xclaim(key, "workers", "bob", 0, ["5-7"])
    client.xgroup_createconsumer(key, "workers", "idle")
    client.xgroup_createconsumer(key, "workers", "gone")
    client.xgroup_delconsumer(key, "workers", "gone")
    client.xdel(key, "6-7", "7-7")
    client.xtrim(key, minid="3-0", approximate=False)

    client.xgroup_create(key, "limited", "$")
    client.xgroup_setid(key, "limited", "3-7")
    rules = {"delivery.limit": "1", "dead.letter.topic": "failed"}
    http("POST", f"/v1/cursors/{key}/limited/rules", {"set": rules})
    letters = client.xlen("failed")
    take(client, key, "limited", "ann", 1)
    client.xautoclaim(key, "limited", "bob", 0)
    eventually(lambda: holds(client.xlen("failed") == letters + 1, "the dead letter has not arrived"))

    client.xgroup_create(key, "gone", "0")
    client.xgroup_destroy(key, "gone")
    client.execute_command("XSETID", key, "9000000000000-5")
    client.xadd("redis:gone", {"a": "1"})
    client.delete("redis:gone")


def fill_unfinalized() -> None:
    """A stream with an acknowledged, a pending and an unread entry."""
    client, key = connect(), "redis-added"
    client.xgroup_create(key, "workers", "0", mkstream=True)
    for number in range(3):
        client.xadd(key, {"task": number})
    client.xack(key, "workers", take(client, key, "workers", "ann", 2)[0])


def read() -> dict[str, Any]:
    """Each stream with its entries, groups, consumers and pending entries."""

    def named(pairs: list[Any]) -> dict[str, Any]:
        fields = {name: value for name, value in zip(pairs[::2], pairs[1::2]) if not name.startswith("radix-tree")}
        for nested in fields.keys() & {"groups", "consumers"}:
            fields[nested] = {row["name"]: row for row in map(named, fields[nested])}
        return fields

    client = connect()
    return {key: named(client.execute_command("XINFO", "STREAM", key, "FULL", "COUNT", 0)) for key in client.keys("redis*")}


def go_on(name: str) -> None:
    client, key = connect(), f"redis-{name}"
    assert not client.exists("redis:gone")
    added = client.xadd(key, {"task": "written on"})
    assert added.startswith("9000000000000-"), added

    _, claimed, deleted = client.xautoclaim(key, "workers", "eve", 0)
    assert ([entry[0] for entry in claimed], deleted) == (["3-7", "5-7"], ["6-7"]), (claimed, deleted)
    deliveries = [row["times_delivered"] for row in client.xpending_range(key, "workers", "-", "+", 10)]
    assert deliveries == [2, 3], deliveries
    unread = take(client, key, "workers", "eve", 4)
    assert (unread[0], unread[-1]) == ("8-7", added), unread
    assert client.xack(key, "workers", "3-7", "4-7", "5-7", *unread) == 6

    assert take(client, key, "behind", "eve", 1) == ["3-7"]
    http("POST", f"/v1/cursors/{key}/limited/redrive", {})
    assert take(client, key, "limited", "eve", 2) == ["4-7", "5-7"]

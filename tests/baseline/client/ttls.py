"""Writes, reads and continues Redis strings, and the TTLs of Redis keys and JetStream messages (storage level 5)."""

import asyncio
from typing import Any

import jetstream
from cluster import PATIENCE_SECONDS, eventually, holds
from redis_streams import connect

TTL_SECONDS = 24 * 60 * 60


def fill(name: str) -> None:
    client = connect()
    client.set(f"{name}:plain", "overwritten", ex=TTL_SECONDS)
    client.set(f"{name}:plain", "größe")
    for key in ("lock", "renewed", "persisted", "deleted"):
        assert client.set(f"{name}:{key}", "ann", nx=True, ex=TTL_SECONDS)
    client.expire(f"{name}:renewed", jetstream.YEAR_SECONDS)
    client.persist(f"{name}:persisted")
    client.delete(f"{name}:deleted")
    client.set(f"{name}:expired", "ann", px=1)
    eventually(lambda: holds(not client.exists(f"{name}:expired"), "the key has not expired"))

    # A stream with a TTL. Its first entries are deleted by the commands that respect consumer groups.
    stream = f"redis-ttl-{name}"
    client.xgroup_create(stream, "workers", "0", mkstream=True)
    for number in range(1, 6):
        client.xadd(stream, {"task": number}, id=f"{number}-1")
    client.xreadgroup("workers", "ann", {stream: ">"}, count=4)
    assert client.xackdel(stream, "workers", "1-1", ref_policy="ACKED") == [1]
    assert client.xdelex(stream, "2-1", ref_policy="DELREF") == [1]
    client.xack(stream, "workers", "3-1")
    assert client.xtrim(stream, maxlen=0, approximate=False, ref_policy="ACKED") == 1
    client.expire(stream, TTL_SECONDS)

    asyncio.run(fill_messages(f"ttl-{name}"))
    await_delete_markers(name, ["expired"])


async def fill_messages(stream: str) -> None:
    async with await jetstream.connect() as client:
        context = client.jetstream(timeout=PATIENCE_SECONDS)
        # With more than one message per subject, a short TTL would be raised to the TTL of the delete markers.
        limits = {"max_msgs_per_subject": 1, "allow_msg_ttl": True, "subject_delete_marker_ttl": jetstream.YEAR_SECONDS}
        await context.add_stream(name=stream, subjects=[f"{stream}.*"], **limits)
        for subject, ttl in (("expired", "1"), ("expiring", str(TTL_SECONDS)), ("never", "never")):
            await context.publish(f"{stream}.{subject}", b"value", headers={"Nats-TTL": ttl})


def await_delete_markers(name: str, expected: list[str]) -> None:
    """Waits until delete markers have replaced the messages of exactly these subjects."""

    async def check() -> None:
        async with await jetstream.connect() as client:
            context = client.jetstream(timeout=PATIENCE_SECONDS)
            for subject in ("expired", "expiring", "never"):
                message = await context.get_last_msg(f"ttl-{name}", f"ttl-{name}.{subject}")
                holds(("Nats-Marker-Reason" in message.headers) == (subject in expected), message)

    eventually(lambda: asyncio.run(check()))


def read() -> dict[str, Any]:
    """level4.py reads the streams and their messages."""
    client = connect()
    strings = list(client.scan_iter(_type="string"))
    return {
        "strings": {key: client.get(key) for key in strings},
        "expiry_times": {key: client.pexpiretime(key) for key in strings + client.keys("redis*")},
    }


def go_on(name: str) -> None:
    client, lock = connect(), f"{name}:lock"
    assert not client.set(lock, "bob", nx=True)
    assert client.set(lock, "cem", ifeq="ann", keepttl=True)
    assert 0 < client.ttl(lock) <= TTL_SECONDS
    for key in ("deleted", "expired"):
        assert client.set(f"{name}:{key}", "bob", nx=True)
    assert client.getdel(f"{name}:plain") == "größe"
    assert client.pexpire(f"{name}:renewed", 1)
    eventually(lambda: holds(not client.exists(f"{name}:renewed"), "the key has not expired"))

    stream = f"redis-ttl-{name}"
    assert client.xackdel(stream, "workers", "4-1", ref_policy="ACKED") == [1]
    assert client.persist(stream)


def await_expiry(name: str) -> None:
    """Checks a cluster whose clocks are more than TTL_SECONDS ahead of its data."""
    client = connect()
    eventually(lambda: holds(not client.exists(f"{name}:lock", f"redis-ttl-{name}"), "the keys have not expired"))
    await_delete_markers(name, ["expired", "expiring"])
    left = sorted(client.keys(f"{name}:*"))
    assert left == [f"{name}:{key}" for key in ("persisted", "plain", "renewed")], left

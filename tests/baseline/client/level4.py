"""What storage level 4 adds: streams of Redis, NATS and AMQP, named cursors, order by key, users and rules."""

import asyncio
from typing import Any
from urllib.parse import quote

import jetstream
import redis_streams
import security
from cluster import PATIENCE_SECONDS, amqp, eventually, holds, http
from fill_queues import await_standing, publish, queue


def fill(name: str) -> None:
    redis_streams.fill(name)
    asyncio.run(jetstream.fill(name))
    security.fill(name)
    http("POST", f"/v1/cursors/plain/{name}?partition=0", {"from": {"offset": 2}})

    # Off first, so that each call changes the switch.
    for enabled in (False, True):
        http("POST", "/v1/cluster/streams", {"enabled": enabled})
    with eventually(amqp) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        stream = queue(channel, f"amqp-{name}", queue_type="stream", max_age="10Y")
        ordered = queue(channel, f"ordered-{name}", ordered_by="header:key")
        for body in ("a1", "a2", "b1"):
            for target in (stream, ordered):
                publish(channel, "", target, body, headers={"key": body[0]})


def cursor(row: dict[str, Any]) -> dict[str, Any]:
    """A named cursor with the state of each message. The records are read with their topic."""
    holds(row["figures"], f"the leader of {row['stream']} does not answer")
    path = f"/v1/cursors/{quote(row['stream'], safe='')}/{row['name']}/messages?partition={row['partition']}&limit=12"
    stored = ("state", "id", "consumer", "deliveries", "delivered_ms")
    return {
        "rules": row["rules"],
        **{key: row["figures"][key] for key in ("unread", "pending", "dead", "lost")},
        "messages": [[message.get(key) for key in stored] for message in http("GET", path)],
    }


def read() -> dict[str, Any]:
    return {
        "redis": redis_streams.read(),
        "jetstream": asyncio.run(jetstream.read()),
        "access": security.read(),
        "cursors": eventually(lambda: {f"{row['stream']} {row['name']}": cursor(row) for row in http("GET", "/v1/cursors")}),
        "streams": eventually(lambda: http("GET", "/v1/cluster/streams")),
    }


def consume(name: str, count: int, arguments: dict[str, Any] | None = None) -> list[bytes]:
    """The first deliveries to a consumer that acknowledges nothing."""
    with eventually(amqp) as connection:
        channel = connection.channel()
        channel.basic_qos(prefetch_count=count)
        deliveries = channel.consume(name, arguments=arguments, inactivity_timeout=PATIENCE_SECONDS)
        return [next(deliveries)[2] for _ in range(count)]


def go_on(name: str) -> None:
    redis_streams.go_on(name)
    asyncio.run(jetstream.go_on(name))
    security.go_on(name)
    assert consume(f"amqp-{name}", 2, {"x-stream-offset": 1}) == [b"a2", b"b1"]
    assert consume(f"ordered-{name}", 2) == [b"a1", b"b1"]
    await_standing(f"ordered-{name}", unacked=0)

"""What storage level 5 adds: transactions, share groups, Redis strings, TTLs, quotas, strict authorization, the
archive's schedule, and JetStream's readers, paused consumers and subject index.

`level5.py restored` continues to use a restored cluster, and `level5.py expired` checks one whose TTLs have passed."""

import asyncio
import sys
from datetime import UTC, datetime, timedelta
from typing import Any

import jetstream
import share_groups
import transactions
import ttls
from cluster import PATIENCE_SECONDS, amqp, eventually, http, now_ms
from fill_level3 import IN_LOG, IN_SNAPSHOT
from fill_queues import queue
from fill_topics import alter
from security import as_owner, refused, set_mode

HOUR_MS = 60 * 60 * 1000
SEGMENT_BYTES = 4096


def fill_quotas(name: str) -> None:
    """Sets every key, for every type of entity. Only `max-queues` is low enough to limit a test."""
    entries = [
        ({"user": name}, {"producer_byte_rate": 1 << 30, "max-connections": 100, "max-channels": 200}),
        ({"user": None, "client-id": name}, {"consumer_byte_rate": 1 << 29, "controller_mutation_rate": 2.5}),
        ({"client-id": name}, {"request_percentage": 12.5, "producer_byte_rate": 1}),
        ({"ip": None}, {"connection_creation_rate": 100_000}),
        ({"vhost": name}, {"max-queues": 1}),
    ]
    for entity, quotas in entries:
        as_owner("PUT", "/v1/quotas", {"entity": entity, "quotas": quotas})
    as_owner("DELETE", "/v1/quotas", {"entity": {"client-id": name}, "keys": ["producer_byte_rate"]})


async def fill_consumers(stream: str) -> None:
    async with await jetstream.connect() as client:
        context = client.jetstream(timeout=PATIENCE_SECONDS)
        await context.add_stream(name=stream, subjects=[f"{stream}.*"])
        # A replica indexes the subjects once the stream is larger than a segment.
        alter(stream, "segment.bytes", str(SEGMENT_BYTES))
        for subject in "abab":
            await context.publish(f"{stream}.{subject}", bytes(SEGMENT_BYTES))

        reader = {"ack_policy": "none", "filter_subject": f"{stream}.b", "inactive_threshold": jetstream.YEAR_SECONDS}
        await context.add_consumer(stream, name="reader", **reader)
        await context.add_consumer(stream, durable_name="paused", ack_wait=jetstream.YEAR_SECONDS)
        until = datetime.fromtimestamp(now_ms() // 1000, UTC) + timedelta(days=365)
        await context.pause_consumer(stream, "paused", until.isoformat())


def fill(name: str) -> None:
    """Needs the virtual host and the user called `name`, which the lower levels create."""
    transactions.fill(name)
    share_groups.fill(name)
    ttls.fill(name)
    asyncio.run(fill_consumers(f"indexed-{name}"))
    fill_quotas(name)
    as_owner("PUT", "/v1/archive", {"every_ms": HOUR_MS, "keep_ms": (50 if name == IN_SNAPSHOT else 60) * HOUR_MS})

    as_owner("POST", "/v1/acls", [{"principal": f"User:{name}", "kind": "vhost", "name": name, "operation": "read"}])
    as_owner("POST", f"/v1/users/{name}/disconnect", {})
    # A cluster stays strict once it has enforced authorization.
    set_mode("closed")
    set_mode("watch")


def read() -> dict[str, Any]:
    archive = eventually(lambda: http("GET", "/v1/archive"))
    quotas = eventually(lambda: as_owner("GET", "/v1/quotas"))
    return {
        **transactions.read(),
        **ttls.read(),
        "share_groups": share_groups.read(),
        # The usage of a disk quota is measured, not stored. level6.py checks it.
        "quotas": [{key: row[key] for key in ("entity", "quotas")} for row in quotas],
        "archive": {key: archive[key] for key in ("enabled", "every_ms", "keep_ms")},
    }


async def use_consumers(stream: str) -> None:
    async with await jetstream.connect() as client:
        context = client.jetstream(timeout=PATIENCE_SECONDS)
        assert (await context.get_last_msg(stream, f"{stream}.a")).seq == 3
        messages = await jetstream.take(context, stream, "reader", 2)
        assert [message.metadata.sequence.stream for message in messages] == [2, 4], messages
        # A reader's position is not replicated, so it could not be compared after a restart.
        await context.delete_consumer(stream, "reader")

        assert (await context.consumer_info(stream, "paused")).paused
        await context.resume_consumer(stream, "paused")
        (first,) = await jetstream.take(context, stream, "paused", 1)
        assert first.metadata.sequence.stream == 1, first
        await jetstream.settle(client, first)


def go_on(name: str, is_restored: bool = False) -> None:
    if is_restored:
        transactions.go_on_restored(name)
    else:
        transactions.go_on(name)
    share_groups.go_on(name)
    ttls.go_on(name)
    asyncio.run(use_consumers(f"indexed-{name}"))

    with eventually(lambda: amqp(name)) as connection:
        queue(connection.channel(), "within-quota")
        refused("queue limit", lambda: queue(connection.channel(), "over-quota"))


if __name__ == "__main__":
    step = {"restored": lambda name: go_on(name, is_restored=True), "expired": ttls.await_expiry}[sys.argv[1]]
    step(IN_SNAPSHOT)
    step(IN_LOG)

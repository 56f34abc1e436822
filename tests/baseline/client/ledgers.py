"""Writes, reads and continues the ledgers of JetStream consumers, and an `ack_wait` that has changed while a message
was pending (storage level 6)."""

import asyncio
from typing import Any

from nats.js import JetStreamContext

import jetstream
from cluster import PATIENCE_SECONDS, eventually, holds, http

PREFIX = "ledger-"
MESSAGES_MAX = 4
# Ends before the fixture is opened, unless the longer `ack_wait` that replaces it applies to the pending message.
FIRST_ACK_WAIT_SECONDS = 10


def read() -> dict[str, Any]:
    """level4.py reads the other counts of each cursor, and the states of its messages."""

    def totals() -> dict[str, Any]:
        rows = [row for row in http("GET", "/v1/cursors") if row["stream"].startswith(PREFIX)]
        holds(all(row["figures"] for row in rows), "a leader does not respond")
        return {f"{row['stream']} {row['name']}": row["figures"]["totals"] for row in rows}

    return eventually(totals)


def await_totals(stream: str, consumer: str, **wanted: int) -> None:
    def check() -> None:
        found = read()[f"{stream} {consumer}"]
        holds(found and wanted.items() <= found.items(), f"{stream} {consumer}: {found}, not {wanted}")

    eventually(check)


async def publish(context: JetStreamContext, stream: str, subjects: str) -> None:
    for subject in subjects:
        await context.publish(f"{stream}.{subject}", subject.encode())


async def fill_stream(stream: str) -> None:
    """Odd sequences have the subject `a`. Each consumer has acknowledged, purged, lost and waiting messages."""
    async with await jetstream.connect() as client:
        context = client.jetstream(timeout=PATIENCE_SECONDS)
        await context.add_stream(name=stream, subjects=[f"{stream}.*"], max_msgs=MESSAGES_MAX)
        await publish(context, stream, "abab")
        await context.add_consumer(stream, durable_name="all", ack_wait=jetstream.YEAR_SECONDS)
        await context.add_consumer(stream, durable_name="odd", filter_subject=f"{stream}.a", ack_wait=FIRST_ACK_WAIT_SECONDS)
        for consumer in ("all", "odd"):
            await jetstream.settle(client, *await jetstream.take(context, stream, consumer, 1))

        # The leader marks the messages that are older than the filter.
        await_totals(stream, "odd", received=2)
        await context.purge_stream(stream, seq=4)

        # Sequence 4 is pending when the limit deletes it, and sequence 5 is unread.
        await publish(context, stream, "aba")
        await jetstream.take(context, stream, "all", 1)
        await publish(context, stream, "ba")

        await jetstream.take(context, stream, "odd", 1)
        await set_ack_wait(context, stream, jetstream.YEAR_SECONDS)


async def set_ack_wait(context: JetStreamContext, stream: str, seconds: int) -> None:
    await context.add_consumer(stream, durable_name="odd", filter_subject=f"{stream}.a", ack_wait=seconds)


def fill(name: str) -> None:
    stream = PREFIX + name
    asyncio.run(fill_stream(stream))
    await_totals(stream, "all", received=9, acknowledged=1, removed=2, recently_lost=1)
    await_totals(stream, "odd", received=5, acknowledged=1, removed=1, recently_lost=1)


async def use_stream(stream: str) -> None:
    async with await jetstream.connect() as client:
        context = client.jetstream(timeout=PATIENCE_SECONDS)

        async def finish(sequence: int, deliveries: int) -> None:
            (message,) = await jetstream.take(context, stream, "odd", 1)
            assert (message.metadata.sequence.stream, message.metadata.num_delivered) == (sequence, deliveries), message
            await jetstream.settle(client, message)

        # Sequence 7 stays pending until its `ack_wait` becomes shorter.
        await finish(9, 1)
        await set_ack_wait(context, stream, 1)
        await finish(7, 2)
        await publish(context, stream, "ba")


def go_on(name: str) -> None:
    stream = PREFIX + name
    asyncio.run(use_stream(stream))
    await_totals(stream, "all", received=11, acknowledged=1, removed=2, recently_lost=3)
    await_totals(stream, "odd", received=6, acknowledged=3, removed=1, recently_lost=1)

"""JetStream's streams, consumers and buckets (storage level 4): how they are filled, read, and used again by a later build."""

import json
from typing import Any

import nats
from nats.aio.client import Client
from nats.aio.msg import Msg
from nats.js import JetStreamContext
from nats.js.api import StreamState
from nats.js.errors import KeyWrongLastSequenceError

from cluster import NATS, PATIENCE_SECONDS

YEAR_SECONDS = 365 * 24 * 60 * 60
NO_MESSAGE_FOUND = 10037
OVERFULL = "overfull"
LARGE_BYTES = 20_000


async def connect() -> Client:
    return await nats.connect(f"nats://{NATS[0]}", connect_timeout=PATIENCE_SECONDS, allow_reconnect=False)


async def take(jetstream: JetStreamContext, stream: str, consumer: str, count: int) -> list[Msg]:
    pulls = await jetstream.pull_subscribe_bind(consumer, stream)
    return [(await pulls.fetch(1, PATIENCE_SECONDS))[0] for _ in range(count)]


async def settle(client: Client, message: Msg, verdict: str = "+ACK") -> None:
    """Returns once the verdict is committed."""
    await client.request(message.reply, verdict.encode(), PATIENCE_SECONDS)


async def fill(name: str) -> None:
    async with await connect() as client:
        jetstream = client.jetstream(timeout=PATIENCE_SECONDS)
        stream = f"nats-{name}"
        await jetstream.add_stream(name=stream, subjects=[f"{name}.*"], max_msgs=9, duplicate_window=YEAR_SECONDS)
        for number in range(1, 11):
            subject = f"{name}.{'odd' if number % 2 else 'even'}"
            await jetstream.publish(subject, f"event {number}".encode(), headers={"Nats-Msg-Id": str(number)})
        await jetstream.delete_msg(stream, 8)

        await jetstream.add_consumer(stream, durable_name="workers", ack_wait=YEAR_SECONDS, max_deliver=5)
        _pending, done, terminated, delayed, returned = await take(jetstream, stream, "workers", 5)
        await settle(client, done)
        await settle(client, terminated, "+TERM")
        await settle(client, delayed, "-NAK " + json.dumps({"delay": YEAR_SECONDS * 10**9}))
        await settle(client, returned, "-NAK")
        await jetstream.add_consumer(stream, durable_name="odd", filter_subject=f"{name}.odd", ack_wait=YEAR_SECONDS)
        await settle(client, *await take(jetstream, stream, "odd", 1))
        await jetstream.add_consumer(stream, durable_name="pushed", deliver_subject=f"pushed.{name}", ack_wait=YEAR_SECONDS)

        work = f"work-{name}"
        await jetstream.add_stream(name=work, subjects=[work], retention="workqueue")
        await jetstream.add_consumer(work, durable_name="workers", ack_wait=YEAR_SECONDS)
        for job in (b"done", b"waiting"):
            await jetstream.publish(work, job)
        await settle(client, *await take(jetstream, work, "workers", 1))

        bucket = await jetstream.create_key_value(bucket=name, history=2)
        for key, value in (("colour", b"red"), ("colour", b"green"), ("colour", b"blue"), ("deleted", b"1"), ("purged", b"2")):
            await bucket.put(key, value)
        await bucket.delete("deleted")
        await bucket.purge("purged")


async def read() -> dict[str, Any]:
    """Each stream and bucket with its messages and consumers. Creates no consumer, since that would change the stream."""

    async def ask(subject: str, **request: Any) -> dict[str, Any]:
        response = await client.request(f"$JS.API.{subject}", json.dumps(request).encode(), PATIENCE_SECONDS)
        fields = json.loads(response.data)
        assert "error" not in fields or fields["error"]["err_code"] == NO_MESSAGE_FOUND, fields
        return fields

    async def stream(name: str) -> dict[str, Any]:
        info = await ask(f"STREAM.INFO.{name}", subjects_filter=">")
        # The bytes are an estimate.
        del info["state"]["bytes"]
        sequences = range(1, info["state"]["last_seq"] + 1)
        consumers = (await ask(f"CONSUMER.LIST.{name}"))["consumers"]
        stored = ("config", "created", "delivered", "ack_floor", "num_ack_pending", "num_redelivered")
        return {
            **{key: info[key] for key in ("config", "created", "state")},
            "messages": [(await ask(f"STREAM.MSG.GET.{name}", seq=sequence)).get("message") for sequence in sequences],
            "consumers": {row["name"]: {key: row[key] for key in stored} for row in consumers},
        }

    async with await connect() as client:
        return {name: await stream(name) for name in (await ask("STREAM.NAMES"))["streams"] or []}


async def go_on(name: str) -> None:
    async with await connect() as client:
        jetstream = client.jetstream(timeout=PATIENCE_SECONDS)
        stream = f"nats-{name}"
        again = await jetstream.publish(f"{name}.odd", b"again", headers={"Nats-Msg-Id": "9"})
        assert (again.duplicate, again.seq) == (True, 9), again
        assert (await jetstream.publish(f"{name}.odd", b"written on")).seq == 11

        deliveries = {"workers": {6: 2, 7: 1, 9: 1, 10: 1, 11: 1}, "odd": {5: 1, 7: 1, 9: 1, 11: 1}}
        for consumer, wanted in deliveries.items():
            messages = await take(jetstream, stream, consumer, len(wanted))
            found = {message.metadata.sequence.stream: message.metadata.num_delivered for message in messages}
            assert found == wanted, f"{consumer}: {found}"
            for message in messages:
                await settle(client, message)
        pushed = await client.subscribe(f"pushed.{name}")
        sequences = [(await pushed.next_msg(PATIENCE_SECONDS)).metadata.sequence.stream for _ in range(9)]
        assert sequences == [2, 3, 4, 5, 6, 7, 9, 10, 11], sequences

        (job,) = await take(jetstream, f"work-{name}", "workers", 1)
        await settle(client, job)
        assert (job.data, (await jetstream.stream_info(f"work-{name}")).state.messages) == (b"waiting", 0)

        bucket = await jetstream.key_value(name)
        assert (await bucket.get("colour")).value == b"blue"
        try:
            await bucket.update("colour", b"stale", last=2)
            raise AssertionError("an update of an old revision was stored")
        except KeyWrongLastSequenceError:
            assert await bucket.update("colour", b"black", last=3) == 8
        assert await bucket.create("deleted", b"back") == 9
        subjects = (await jetstream.stream_info(f"KV_{name}", ">")).state.subjects
        assert subjects[f"$KV.{name}.colour"] == 2, subjects


async def add_large(jetstream: JetStreamContext) -> StreamState:
    """Adds a large message, and deletes a small one before it. Level 4 counts that as the deletion of a large one."""
    small = await jetstream.publish(OVERFULL, b"small")
    await jetstream.publish(OVERFULL, bytes(LARGE_BYTES))
    await jetstream.delete_msg(OVERFULL, small.seq)
    return (await jetstream.stream_info(OVERFULL)).state


async def overfill() -> StreamState:
    """Gives a stream of level 4 more than its `max_bytes`."""
    async with await connect() as client:
        jetstream = client.jetstream(timeout=PATIENCE_SECONDS)
        await jetstream.add_stream(name=OVERFULL, subjects=[OVERFULL], max_bytes=8 * LARGE_BYTES)
        await jetstream.publish(OVERFULL, bytes(5 * LARGE_BYTES))
        states = [await add_large(jetstream) for _ in range(5)]
        assert states[-1].messages == 6, states
        return states[-1]


async def check_overfull(before: StreamState) -> None:
    """`finalize` has deleted no message, and new ones count in full."""
    async with await connect() as client:
        after = await add_large(client.jetstream(timeout=PATIENCE_SECONDS))
        assert after.messages == before.messages + 1 and after.bytes > before.bytes + LARGE_BYTES, (before, after)

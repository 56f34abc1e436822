"""Follows docs/develop/from-nats.md beside a real nats-server, and then copies streams that are harder."""

import asyncio
import base64
import json
import socket

import nats

from moving import NODES, PORT, Script, follow, old_system
from testbed import BINARY, WORK, run

SOURCE, TARGET = f"nats://127.0.0.1:{PORT}", f"nats://{NODES[0]['nats']}"
ADMIN = ("--admin", NODES[0]["admin"].removeprefix("http://"))
copy = Script("from_nats.py", SOURCE, TARGET, *ADMIN)


async def ask(client, request, **body):
    reply = await client.request(f"$JS.API.{request}", json.dumps(body).encode() if body else b"", 30)
    return json.loads(reply.data)


async def fill(stream, count, **config):
    await old.add_stream(name=stream, subjects=[f"{stream}.>"], **config)
    await publish(stream, range(1, count + 1))


async def publish(stream, numbers):
    for number in numbers:
        await old.publish(f"{stream}.{'odd' if number % 2 else 'even'}", str(number).encode())


async def consumer(jetstream, stream, name, **config):
    """Creates the consumer, as a program does at each start."""
    await jetstream.add_consumer(stream, durable_name=name, ack_policy="explicit", ack_wait=600, **config)
    return await jetstream.pull_subscribe_bind(name, stream)


async def work(worker, count, acknowledged):
    for _ in range(count):
        [job] = await worker.fetch(1, timeout=30)
        if int(job.data) in acknowledged:
            await job.ack_sync(30)


async def receives(stream, name, numbers, **config):
    worker = await consumer(new, stream, name, **config)
    got = []
    while len(got) < len(numbers):
        got += [int(job.data) for job in await worker.fetch(len(numbers) - len(got), timeout=30)]
    assert got == list(numbers) and (await worker.consumer_info()).num_pending == 0, (stream, name, got)


async def source_state():
    streams = sorted(await old.streams_info(), key=lambda stream: stream.config.name)
    return [
        (stream.config, stream.state, {one.name: (one.delivered, one.ack_floor, one.num_ack_pending)
                                       for one in await old.consumers_info(stream.config.name)})
        for stream in streams
    ]


async def the_guide_is_true():
    await fill("jobs", 3)
    await work(await consumer(old, "jobs", "workers"), 2, {1})
    settings = await old.create_key_value(bucket="settings")
    await settings.put("colour", b"red")
    await settings.put("colour", b"blue")
    await asyncio.to_thread(follow, "from-nats.md", "old:4222")


async def fill_the_harder_streams():
    await fill("big", 200, max_age=3_600)
    await old.purge_stream("big", seq=11)
    await old.delete_msg("big", 15)
    await work(await consumer(old, "big", "all"), 10, {11, 12, 13, 14, 16, 18})
    await work(await consumer(old, "big", "odd", filter_subject="big.odd"), 2, {11, 13})
    await consumer(old, "big", "from", deliver_policy="by_start_sequence", opt_start_seq=199)
    await consumer(old, "big", "new", deliver_policy="new")
    await publish("big", [201])
    await old.add_consumer("big", durable_name="push", deliver_subject="pushed", ack_policy="all", rate_limit_bps=9_999)

    await fill("queue", 5, retention="workqueue")
    await work(await consumer(old, "queue", "workers"), 4, {2, 4})
    await fill("interest", 0, retention="interest")
    fast, slow = await consumer(old, "interest", "fast"), await consumer(old, "interest", "slow")
    await publish("interest", range(1, 5))
    await work(fast, 3, {1, 2, 3})
    await work(slow, 1, {1})
    await fill("full", 20, max_bytes=400)
    await fill("sealed", 2)
    await old.update_stream(name="sealed", subjects=["elsewhere"], sealed=True)

    await fill("headers", 0, duplicate_window=0.1)
    for _ in range(2):
        await old.publish("headers.id", b"", stream="headers", headers={"Nats-Msg-Id": "the same"})
        while (await old.publish("headers.id", b"", headers={"Nats-Msg-Id": "the same"})).duplicate:
            await asyncio.sleep(0.05)
    # The client cannot send a header twice.
    with socket.create_connection(("127.0.0.1", PORT)) as raw:
        block = b"NATS/1.0\r\nTag: a\r\nTag: b\r\n\r\n"
        raw.sendall(b'CONNECT {"headers":true}\r\nHPUB headers.twice %d %d\r\n%s\xff\0\r\nPING\r\n'
                    % (len(block), len(block) + 2, block))
        next(line for line in raw.makefile("rb") if line == b"PONG\r\n")

    history = await old.create_key_value(bucket="history", history=3)
    await history.update("kept", b"2", await history.create("kept", b"1"))
    for key, remove in (("deleted", history.delete), ("purged", history.purge)):
        await history.put(key, b"old")
        await remove(key)


async def an_interrupted_copy_loses_nothing_and_changes_no_source():
    async def has_begun():
        return (await ask(target, "STREAM.INFO.big")).get("state", {}).get("messages")

    before, loop = await source_state(), asyncio.get_running_loop()
    await asyncio.to_thread(copy.kill_once, lambda: asyncio.run_coroutine_threadsafe(has_begun(), loop).result())
    report = ("big: copied: messages 190, consumers 5", "big: not kept: rate_limit_bps of the consumer push",
              "big: not kept: the age", "full: not kept: max_bytes of 400", "9 of 9 streams")
    for _ in range(2):
        await asyncio.to_thread(copy.says, *report)
    assert await source_state() == before

    for config, state, _ in before:
        copied = await new.stream_info(config.name)
        assert copied.state.messages == state.messages, config.name
        for field in ("subjects", "retention", "max_age", "duplicate_window", "sealed", "max_msgs_per_subject"):
            assert getattr(copied.config, field) == getattr(config, field), (config.name, field)

    twice = (await ask(target, "STREAM.MSG.GET.headers", last_by_subj="headers.twice"))["message"]
    assert b"Tag: a\r\nTag: b\r\n" in base64.b64decode(twice["hdrs"]) and base64.b64decode(twice["data"]) == b"\xff\0"


async def a_further_run_follows_the_source():
    await publish("jobs", [4])
    await (await old.key_value("settings")).put("colour", b"green")
    await asyncio.to_thread(copy.says, "jobs: copied: messages 4", "KV_settings: copied: messages 1")


async def programs_continue_where_they_were():
    await receives("jobs", "workers", [2, 3, 4])
    await receives("big", "all", range(17, 202))
    await receives("big", "odd", range(17, 202, 2), filter_subject="big.odd")
    await receives("big", "from", [199, 200, 201], deliver_policy="by_start_sequence", opt_start_seq=199)
    await receives("big", "new", [201], deliver_policy="new")
    await receives("queue", "workers", [1, 3, 5])
    await receives("interest", "fast", [4])
    await receives("interest", "slow", [2, 3, 4])

    assert (await (await new.key_value("settings")).get("colour")).value == b"green"
    history = await new.key_value("history")
    assert await history.keys() == ["kept"]
    assert [entry.value for entry in await history.history("kept")] == [b"1", b"2"]
    await history.update("kept", b"3", (await history.get("kept")).revision)


async def the_work_of_moved_clients_is_not_undone():
    await new.publish("full.odd", b"21")
    refusals = ("jobs: failed: the consumer workers has begun", "full: failed: Flotilla has messages")
    await asyncio.to_thread(copy.says, *refusals, status=1)
    swapped = Script("from_nats.py", TARGET, SOURCE, *ADMIN)
    await asyncio.to_thread(swapped.says, "the target is not Flotilla", status=1)


async def an_account_goes_to_its_virtual_host():
    run(BINARY, "vhost", "add", "shop", *ADMIN)
    await asyncio.to_thread(Script("from_nats.py", SOURCE, TARGET, "jobs", "--vhost", "shop", *ADMIN).says, "1 of 1")
    async with await nats.connect(TARGET, user="shop:", password="") as shop:
        assert (await shop.jetstream(timeout=30).consumer_info("jobs", "workers")).num_pending == 3


async def main():
    global old, new, target
    async with await nats.connect(SOURCE) as source, await nats.connect(TARGET) as target:
        old, new = source.jetstream(timeout=30), target.jetstream(timeout=30)
        await the_guide_is_true()
        await fill_the_harder_streams()
        await an_interrupted_copy_loses_nothing_and_changes_no_source()
        await a_further_run_follows_the_source()
        await programs_continue_where_they_were()
        await the_work_of_moved_clients_is_not_undone()
        await an_account_goes_to_its_virtual_host()


with old_system("nats-server", "--addr", "127.0.0.1", "--port", str(PORT), "--jetstream", "--store_dir", WORK):
    asyncio.run(main())

"""The cost of one message beside consumers that do not receive it, and the cost of JetStream's account info."""

import asyncio
import json
import socket
import time
from contextlib import ExitStack

from confluent_kafka import AcknowledgeType, Producer, ShareConsumer
from confluent_kafka.admin import AdminClient, NewTopic
from nats.js.api import AckPolicy, ConsumerConfig, RetentionPolicy

import streams
from cluster import PATIENCE, Cluster
from subjects import blocking, connect, expect, pages, watch
from testbed import until

ROUNDS = 400
GROWTH_MAX = 2
# The time for the idle consumers to start waiting, in seconds.
SETTLE_DELAY = 1
CREATIONS_AT_ONCE = 100


def jetstream(cluster: Cluster, size: int, retention: str = "limits", pushes: bool = False) -> None:
    asyncio.run(rooms(cluster, size, RetentionPolicy(retention), pushes))


async def rooms(cluster: Cluster, size: int, retention: RetentionPolicy, pushes: bool) -> None:
    """Each room of one stream has a waiting durable consumer. Only room 0 gets messages."""
    client = await connect(cluster)
    context = client.jetstream(timeout=PATIENCE)
    await context.add_stream(name="rooms", subjects=["rooms.*"], retention=retention)

    inboxes = [await client.subscribe(client.new_inbox()) for _ in range(size + 1)]

    async def join(room: int) -> None:
        config = ConsumerConfig(durable_name=f"r{room}", filter_subject=f"rooms.{room}", ack_policy=AckPolicy.EXPLICIT)
        config.deliver_subject = inboxes[room].subject if pushes else None
        await context.add_consumer("rooms", config)
        if not pushes:
            pull = json.dumps({"batch": ROUNDS, "expires": PATIENCE * 10**9}).encode()
            await client.publish(f"$JS.API.CONSUMER.MSG.NEXT.rooms.r{room}", pull, reply=inboxes[room].subject)

    async def deliver(room: int) -> None:
        await context.publish(f"rooms.{room}", b"x")
        await (await inboxes[room].next_msg(PATIENCE)).ack_sync(PATIENCE)

    for first in range(0, size + 1, CREATIONS_AT_ONCE):
        await asyncio.gather(*map(join, range(first, min(first + CREATIONS_AT_ONCE, size + 1))))
    await asyncio.sleep(SETTLE_DELAY)
    with cluster.measure("message", ROUNDS, GROWTH_MAX):
        for _ in range(ROUNDS):
            await deliver(0)

    # Consumers that the node has dropped would cost nothing.
    await deliver(size)
    if retention != RetentionPolicy.LIMITS:
        await asyncio.sleep(SETTLE_DELAY)
        expect("the number of retained messages", (await context.stream_info("rooms")).state.messages, 0)
    await client.close()


@blocking
async def watchers(cluster: Cluster, size: int) -> None:
    client = await connect(cluster)
    bucket = await client.jetstream(timeout=PATIENCE).create_key_value(bucket="devices")
    await asyncio.gather(*(watch(client, "devices", f"other.{number}") for number in range(size)))
    watcher = await bucket.watch("mine")
    await watcher.updates(PATIENCE)
    await asyncio.sleep(SETTLE_DELAY)
    with cluster.measure("message", ROUNDS, GROWTH_MAX):
        for _ in range(ROUNDS):
            await bucket.put("mine", b"x")
            await watcher.updates(PATIENCE)
    await client.close()


def redis(cluster: Cluster, size: int) -> None:
    """Connections are blocked on another stream, alternately in XREAD and XREADGROUP."""
    client = streams.connect(cluster)
    for key in [streams.KEY, "quiet"]:
        client.xgroup_create(key, "workers", "0", mkstream=True)
    with ExitStack() as blocked:
        for number in range(size):
            of_group = f"XREADGROUP GROUP workers w{number} BLOCK 0 STREAMS quiet >"
            command = of_group if number % 2 else "XREAD BLOCK 0 STREAMS quiet $"
            blocked.enter_context(socket.create_connection(cluster.address("redis"))).sendall(f"{command}\r\n".encode())
        until("the group has its consumers", lambda: len(client.xinfo_consumers("quiet", "workers")) == size // 2)
        time.sleep(SETTLE_DELAY)
        with cluster.measure("message", ROUNDS, GROWTH_MAX):
            for _ in range(ROUNDS):
                client.xadd(streams.KEY, {"data": "x"})
                client.xack(streams.KEY, "workers", *streams.take(client, "workers", "worker", 1))


def amqp(cluster: Cluster, size: int) -> None:
    """All consumers wait at one queue, and each message goes to one of them."""
    channel = cluster.channel()
    channel.queue_declare("jobs", durable=True)
    channel.confirm_delivery()
    tags: list[int] = []
    for _ in range(size + 1):
        channel.basic_consume("jobs", lambda _channel, method, _properties, _body: tags.append(method.delivery_tag))
    with cluster.measure("message", ROUNDS, GROWTH_MAX):
        for _ in range(ROUNDS):
            channel.basic_publish("", "jobs", b"x")
            while not tags:
                channel.connection.process_data_events(PATIENCE)
            channel.basic_ack(tags.pop())
    channel.connection.close()


def shares(cluster: Cluster, size: int) -> None:
    """A share group works beside `size` groups that have read the same partition and have no members."""
    kafka = {"bootstrap.servers": cluster.kafka}
    admin = AdminClient(kafka)
    admin.create_topics([NewTopic("jobs", 1)])["jobs"].result()
    producer = Producer({**kafka, "linger.ms": 0})

    def produce() -> None:
        producer.produce("jobs", b"x")
        producer.flush()

    def accepts(member: ShareConsumer, timeout: float) -> bool:
        records = list(member.poll(timeout))
        for record in records:
            member.acknowledge(record, AcknowledgeType.ACCEPT)
        if records:
            member.commit_sync()
        return bool(records)

    def have_all_read() -> bool:
        produce()
        joining[:] = [member for member in joining if not accepts(member, 0.01)]
        return not joining

    config = {**kafka, "share.acknowledgement.mode": "explicit", "log_level": 0}
    joining = [ShareConsumer({**config, "group.id": f"group-{number}"}) for number in range(size + 1)]
    worker, *others = joining
    for member in joining:
        member.subscribe(["jobs"])
    until("each group has read a record", have_all_read)
    for member in others:
        member.close()
    until("the worker has no backlog", lambda: not accepts(worker, SETTLE_DELAY), interval_s=0)

    with cluster.measure("message", ROUNDS, GROWTH_MAX):
        for _ in range(ROUNDS):
            produce()
            until("the record arrives", lambda: accepts(worker, SETTLE_DELAY), interval_s=0)
    worker.close()


@blocking
async def account_info(cluster: Cluster, size: int) -> None:
    """One stream has `size` subjects."""
    client = await connect(cluster)
    context = client.jetstream(timeout=PATIENCE)
    await context.add_stream(name="events", subjects=["events.*"])
    for page in pages(size):
        await asyncio.gather(*(context.publish(f"events.{number}", b"x") for number in page))
    await asyncio.to_thread(until, "the subjects are indexed", cluster.is_idle)
    with cluster.measure("account info", ROUNDS, GROWTH_MAX):
        for _ in range(ROUNDS):
            expect("the number of streams", (await context.account_info()).streams, 1)
    await client.close()

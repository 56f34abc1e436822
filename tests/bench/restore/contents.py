"""Writes the data of the benchmark, and reads it back with a real client of each protocol."""

import asyncio
import time
from random import randbytes

import nats
import pika
import redis
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource
from loads import CLIENT, Entries, noise
from nodes import TIMEOUT, address

TOPICS = 5
RECORD_BYTES = 200_000
# Each call of `write_messages` writes and consumes this many messages through each protocol.
MESSAGES = 200
CONSUMED = 50


class Records(Entries):
    """Kafka topics that are full: retention deletes as many bytes as clients write."""

    def __init__(self, total_bytes: int) -> None:
        super().__init__(RECORD_BYTES, [{"retention.bytes": str(total_bytes // TOPICS)}] * TOPICS)
        while self.written < total_bytes:
            self.write(self.topics)

    def value(self, topic: int, offset: int) -> bytes:
        """A topic uses all of the noise before it repeats any, so the archive cannot compress the records."""
        return noise(offset + topic * 1_000_003, self.size)

    def stop_retention(self) -> None:
        admin = AdminClient(CLIENT)
        configs = [ConfigResource("topic", str(topic), {"retention.bytes": "-1"}) for topic in self.topics]
        for altered in admin.alter_configs(configs).values():
            altered.result()
        # A deletion may be in flight.
        time.sleep(1)

    def count_changed(self) -> int:
        """Compares every record from the start of each topic with what the producer sent."""
        starts = {topic: offsets["start"] for topic, offsets in enumerate(read_kafka())}
        return self.count_lost(dict(enumerate(self.acknowledged)), starts)


def write_messages(records: Records) -> None:
    """Adds messages through AMQP, Redis and NATS, and advances a consumer of each of the four protocols."""
    consumer = Consumer(CLIENT | {"group.id": "workers"})
    offsets = [TopicPartition(str(topic), 0, end) for topic, end in enumerate(records.acknowledged)]
    consumer.commit(offsets=offsets, asynchronous=False)
    consumer.close()

    bodies = [randbytes(1000) for _ in range(MESSAGES)]
    write_amqp(bodies)
    write_redis(bodies)
    asyncio.run(write_nats(bodies))


def read_all() -> dict[str, object]:
    """What the clients of each protocol see, except for the values of Kafka's records."""
    return {"Kafka": read_kafka(), "AMQP": read_amqp(), "Redis": read_redis(), "NATS": asyncio.run(read_nats())}


def read_kafka() -> list[dict[str, int]]:
    consumer = Consumer(CLIENT | {"group.id": "workers"})
    offsets = []
    for partition in consumer.committed([TopicPartition(str(topic), 0) for topic in range(TOPICS)], TIMEOUT):
        start, end = consumer.get_watermark_offsets(partition, TIMEOUT)
        assert start < end, f"topic {partition.topic} is empty"
        offsets.append({"start": start, "end": end, "committed": partition.offset})
    consumer.close()
    return offsets


def amqp_channel() -> pika.adapters.blocking_connection.BlockingChannel:
    return pika.BlockingConnection(pika.URLParameters(f"amqp://{address('amqp')}/%2F?heartbeat=0")).channel()


def write_amqp(bodies: list[bytes]) -> None:
    channel = amqp_channel()
    channel.confirm_delivery()
    channel.queue_declare("jobs", durable=True)
    for body in bodies:
        channel.basic_publish("", "jobs", body, pika.BasicProperties(delivery_mode=2))
    for _ in range(CONSUMED):
        channel.basic_ack(channel.basic_get("jobs")[0].delivery_tag)
    channel.connection.close()


def read_amqp() -> list[bytes]:
    channel = amqp_channel()
    bodies: list[bytes] = list(iter(lambda: channel.basic_get("jobs")[2], None))
    channel.connection.close()
    assert bodies, "the queue is empty"
    return bodies


def write_redis(bodies: list[bytes]) -> None:
    with redis.from_url(f"redis://{address('redis')}") as client:
        if not client.exists("events"):
            client.xgroup_create("events", "workers", mkstream=True)
        for body in bodies:
            client.xadd("events", {"body": body})
        client.xreadgroup("workers", "worker", {"events": ">"}, count=CONSUMED)
        client.set("latest", bodies[-1])


def read_redis() -> list[object]:
    with redis.from_url(f"redis://{address('redis')}") as client:
        return [client.xrange("events"), client.xpending("events", "workers"), client.get("latest")]


async def write_nats(bodies: list[bytes]) -> None:
    async with await nats.connect(f"nats://{address('nats')}") as client:
        jetstream = client.jetstream(timeout=TIMEOUT)
        await jetstream.add_stream(name="ORDERS", subjects=["orders.*"])
        for number, body in enumerate(bodies):
            await jetstream.publish(f"orders.{number}", body)
        subscription = await jetstream.pull_subscribe("orders.*", "workers")
        for message in await subscription.fetch(CONSUMED, TIMEOUT):
            await message.ack_sync(TIMEOUT)


async def read_nats() -> list[object]:
    async with await nats.connect(f"nats://{address('nats')}") as client:
        jetstream = client.jetstream(timeout=TIMEOUT)
        last = (await jetstream.stream_info("ORDERS")).state.last_seq
        messages = [await jetstream.get_msg("ORDERS", sequence) for sequence in range(1, last + 1)]
        consumer = await jetstream.consumer_info("ORDERS", "workers")
        return [messages, consumer.ack_floor.stream_seq, consumer.num_pending]

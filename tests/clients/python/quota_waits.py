"""Clients that wait off a debt for longer than their heartbeats and leases last, and lose nothing by it.

Each has a client id and a quota of its own. Its debt outlasts its patience, so only the quota's removal ends the wait.
"""

import asyncio
import json
import os
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import nats
import pika
from confluent_kafka import Producer
from confluent_kafka.admin import NewTopic

from nats_doors import flotilla
from plan import Report, expect
from redis_doors import ADMIN, KAFKA, consume
from redis_py import PATIENCE_S

NATS = os.environ["FLOTILLA_NATS"]
RATE = 1_000
LARGE = bytes(3 * PATIENCE_S * RATE)
HEARTBEAT_S = 3
LEASE_S = 4
# Longer than two heartbeats, and than a lease.
WAIT_S = 8


def limit(name: str, key: str) -> None:
    flotilla("quota", "set", "--client-id", name, f"{key}={RATE}")


@contextmanager
def until_the_quota_is_removed(name: str) -> Iterator[None]:
    """Removes the quota after WAIT_S, before which the block must not end."""
    is_due = threading.Event()

    def remove() -> None:
        is_due.set()
        flotilla("quota", "rm", "--client-id", name)

    threading.Timer(WAIT_S, remove).start()
    yield
    expect("the client has waited", is_due.is_set(), True)


async def add_stream(name: str, ack_wait_s: int, bodies: list[bytes]) -> None:
    """The stream listens to its name. Its consumer `g` delivers each message once."""
    async with await nats.connect(NATS, connect_timeout=PATIENCE_S) as client:
        js = client.jetstream(timeout=PATIENCE_S)
        await js.add_stream(name=name, subjects=[name])
        await js.add_consumer(name, durable_name="g", ack_wait=ack_wait_s, max_deliver=1)
        for body in bodies:
            await js.publish(name, body)


def expect_all_acknowledged(stream: str) -> None:
    [cursor] = json.loads(flotilla("cursor", "ls", stream, "-o", "json"))
    expect("unread, pending and dead", [cursor["figures"][figure] for figure in ("unread", "pending", "dead")], [0] * 3)


async def nats_worker(name: str) -> None:
    """An acknowledgement waits behind a publish, and its message stays leased."""
    await add_stream(name, LEASE_S, [b"job"])
    limit(name, "producer_byte_rate")
    async with await nats.connect(NATS, name=name, allow_reconnect=False, connect_timeout=PATIENCE_S) as client:
        worker = await client.jetstream().pull_subscribe_bind("g", name)
        [job] = await worker.fetch(1, PATIENCE_S)
        with until_the_quota_is_removed(name):
            for result in (LARGE, b"next"):
                await client.publish(f"{name}.results", result)
            await job.ack_sync(PATIENCE_S)
    expect_all_acknowledged(name)


async def nats_reader(name: str) -> None:
    """A pull waits before its message is leased, and a plain subscription does not wait."""
    await add_stream(name, LEASE_S, [LARGE, b"next"])
    limit(name, "consumer_byte_rate")
    async with await nats.connect(NATS, name=name, allow_reconnect=False, connect_timeout=PATIENCE_S) as client:
        worker = await client.jetstream().pull_subscribe_bind("g", name)
        await (await worker.fetch(1, PATIENCE_S))[0].ack_sync(PATIENCE_S)

        plain = await client.subscribe(f"{name}.plain")
        await client.publish(plain.subject, b"at once")
        await plain.next_msg(PATIENCE_S)

        with until_the_quota_is_removed(name):
            [message] = await worker.fetch(1, PATIENCE_S)
        await message.ack_sync(PATIENCE_S)
    expect_all_acknowledged(name)


def amqp_worker(name: str) -> None:
    """Heartbeats and an acknowledgement wait behind a publish; the connection and the delivery stay."""
    limit(name, "producer_byte_rate")
    parameters = pika.URLParameters(f"{os.environ['FLOTILLA_AMQP']}?heartbeat={HEARTBEAT_S}")
    parameters.client_properties = {"connection_name": name}
    with pika.BlockingConnection(parameters) as connection:
        amqp = connection.channel()
        amqp.queue_declare(name, durable=True, arguments={"x-consumer-timeout": LEASE_S * 1000})
        amqp.basic_qos(prefetch_count=1)
        amqp.basic_publish("", name, b"job")
        deliveries = amqp.consume(name, inactivity_timeout=PATIENCE_S)
        job, _, _ = next(deliveries)

        with until_the_quota_is_removed(name):
            for result in (LARGE, b"next"):
                amqp.basic_publish("", name, result)
            amqp.basic_ack(job.delivery_tag)
            method, _, body = next(deliveries)
        expect("the message after the job", (len(body), method.redelivered), (len(LARGE), False))


def kafka_without_acks(name: str) -> None:
    """With `acks=0` no response can ask the producer to wait."""
    ADMIN.create_topics([NewTopic(name, 1, 1)])[name].result(PATIENCE_S)
    limit(name, "producer_byte_rate")
    producer = Producer(KAFKA | {"client.id": name, "acks": 0})
    producer.produce(name, LARGE)
    producer.flush(PATIENCE_S)
    expect("records", len(consume(name, 1)), 1)

    with until_the_quota_is_removed(name):
        producer.produce(name, b"next")
        producer.flush(PATIENCE_S)
        expect("sizes", [len(record.value()) for record in consume(name, 2)], [len(LARGE), 4])


def run(check) -> int:
    result = check(check.__name__)
    if asyncio.iscoroutine(result):
        asyncio.run(result)
    return 1


if __name__ == "__main__":
    report = Report("quotas", "-")
    checks = [nats_worker, nats_reader, amqp_worker, kafka_without_acks]
    pool = ThreadPoolExecutor(len(checks))
    for check, running in [(check, pool.submit(run, check)) for check in checks]:
        report.check(check.__name__, running.result)
    report.finish()

"""One user writes, and then reads, through four doors of one node at once, on connections that keep changing.

It gets no more than its rate, and each message once and in order. A busy machine can only lower the rate, so the lower
bound and each door's share are checked only with FLOTILLA_LONG=1, over 30 s.
"""

import asyncio
import os
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import islice

import nats
import pika
import redis
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import NewTopic

from nats_doors import flotilla
from plan import LONG, Report, expect
from quota_waits import NATS, add_stream
from redis_doors import ADMIN, KAFKA, REDIS, channel
from redis_py import NODES, PATIENCE_S, entries

USER, PASSWORD = os.environ["QUOTA_LOGIN"].split(":")
SECONDS = 30 if LONG else 2
# Large, so that the protocols' own bytes stay below 3%.
BODY_BYTES = 8_000
MESSAGES_PER_S = 10
PER_CONNECTION = 8 if LONG else 4
# A second's burst, and two messages of each door that pass before the debt of the others is known.
UNPAID_MESSAGES = MESSAGES_PER_S + 8


class Kafka:
    LOGIN = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN"}
    CONFIG = KAFKA | LOGIN | {"sasl.username": USER, "sasl.password": PASSWORD}

    def __init__(self):
        ADMIN.create_topics([NewTopic("topic", 1, 1)])["topic"].result(PATIENCE_S)
        self.offset = 0

    def write(self, bodies):
        producer, errors = Producer(self.CONFIG), []
        for body in bodies:
            producer.produce("topic", body, partition=0, on_delivery=lambda error, _: errors.append(error))
            producer.flush(PATIENCE_S)
        producer.close()
        expect("errors of the producer", errors, [None] * len(bodies))

    def read(self):
        # Larger fetches would bring records that the next connection pays for again.
        options = {"group.id": "g", "enable.auto.commit": False, "max.partition.fetch.bytes": BODY_BYTES + 500}
        consumer = Consumer(self.CONFIG | options | {"fetch.wait.max.ms": 10})
        consumer.assign([TopicPartition("topic", 0, self.offset)])
        records = consumer.consume(PER_CONNECTION, PATIENCE_S)
        consumer.close()
        self.offset += len(records)
        return [record.value() for record in records]


class Amqp:
    URL = os.environ["FLOTILLA_AMQP"].replace("//", f"//{USER}:{PASSWORD}@")

    def __init__(self):
        with channel().connection as connection:
            connection.channel().queue_declare("queue", durable=True)

    def write(self, bodies):
        with pika.BlockingConnection(pika.URLParameters(self.URL)) as connection:
            amqp = connection.channel()
            amqp.confirm_delivery()
            for body in bodies:
                amqp.basic_publish("", "queue", body, mandatory=True)

    def read(self):
        bodies = []
        with pika.BlockingConnection(pika.URLParameters(self.URL)) as connection:
            amqp = connection.channel()
            amqp.basic_qos(prefetch_count=1)
            for method, _, body in islice(amqp.consume("queue", inactivity_timeout=PATIENCE_S), PER_CONNECTION):
                expect("redelivered", method.redelivered, False)
                bodies.append(body)
                if len(bodies) == PER_CONNECTION:
                    # The last acknowledgement would bring a further message.
                    amqp.cancel()
                amqp.basic_ack(method.delivery_tag)
        return bodies


class Redis:
    URL = f"redis://{USER}:{PASSWORD}@{NODES[0]}?protocol=2&socket_timeout={PATIENCE_S}"

    def __init__(self):
        REDIS.xgroup_create("key", "g", mkstream=True)

    def write(self, bodies):
        with redis.Redis.from_url(self.URL) as client:
            for body in bodies:
                client.xadd("key", {"body": body})

    def read(self):
        bodies = []
        with redis.Redis.from_url(self.URL) as client:
            for _ in range(PER_CONNECTION):
                [(id, fields)] = entries(client.xreadgroup("g", "worker", {"key": ">"}, count=1))
                expect("acknowledged", client.xack("key", "g", id), 1)
                bodies.append(fields[b"body"])
        return bodies


class Nats:
    OPTIONS = {"user": USER, "password": PASSWORD, "allow_reconnect": False, "connect_timeout": PATIENCE_S}

    def __init__(self):
        asyncio.run(add_stream("stream", PATIENCE_S, []))

    def write(self, bodies):
        async def publish():
            async with await nats.connect(NATS, **self.OPTIONS) as client:
                for body in bodies:
                    await client.jetstream().publish("stream", body, PATIENCE_S)

        asyncio.run(publish())

    def read(self):
        async def pull():
            bodies = []
            async with await nats.connect(NATS, **self.OPTIONS) as client:
                worker = await client.jetstream().pull_subscribe_bind("g", "stream")
                for _ in range(PER_CONNECTION):
                    [message] = await worker.fetch(1, PATIENCE_S)
                    await message.ack_sync(PATIENCE_S)
                    bodies.append(message.data)
            return bodies

        return asyncio.run(pull())


def bodies_of(connection: int) -> list[bytes]:
    return [(b"%d.%d" % (connection, nth)).ljust(BODY_BYTES) for nth in range(PER_CONNECTION)]


def write(door, start: float) -> list[float]:
    ends = []
    while not ends or ends[-1] < SECONDS:
        door.write(bodies_of(len(ends)))
        ends.append(time.monotonic() - start)
    return ends


def read(door, connections: int, start: float) -> list[float]:
    ends = []
    for connection in range(connections):
        expect(f"connection {connection} of {type(door).__name__}", door.read(), bodies_of(connection))
        ends.append(time.monotonic() - start)
    return ends


def at_the_rate(clients: list[Callable[[float], list[float]]]) -> list[int]:
    """Runs the clients at once; each says when its connections have ended. Returns how many each has had."""
    start = time.monotonic()
    with ThreadPoolExecutor(len(clients)) as pool:
        all_ends = list(pool.map(lambda client: client(start), clients))
    seconds = max(map(max, all_ends))
    messages = PER_CONNECTION * sum(map(len, all_ends))
    allowed = MESSAGES_PER_S * seconds

    figures = f"{messages} messages in {seconds:.1f} s, at {MESSAGES_PER_S} a second"
    expect(f"{figures}: no more than the rate", messages <= allowed + UNPAID_MESSAGES, True)
    if LONG:
        expect(f"{figures}: within a tenth", 0.9 <= messages / allowed <= 1.1, True)
        early = [sum(end < seconds / 2 for end in ends) for ends in all_ends]
        expect(f"no door starves: connections in the first half, {early}", min(early) >= 2, True)
    return [len(ends) for ends in all_ends]


def writes_and_reads() -> int:
    doors = [Kafka(), Amqp(), Redis(), Nats()]
    rate = MESSAGES_PER_S * BODY_BYTES
    flotilla("quota", "set", "--for-user", USER, f"producer_byte_rate={rate}", f"consumer_byte_rate={rate}")
    written = at_the_rate([partial(write, door) for door in doors])
    at_the_rate([partial(read, door, connections) for door, connections in zip(doors, written)])
    return PER_CONNECTION * sum(written)


if __name__ == "__main__":
    report = Report("quotas", "-", 300)
    report.check("four-doors", writes_and_reads)
    report.finish()

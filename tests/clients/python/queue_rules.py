"""A queue's length limit and TTL for Kafka records, on three nodes: confluent-kafka writes, and pika works.
Prints `kill ID` when that node is to be killed, and waits for a line."""

import os
import sys
import time
from collections.abc import Callable
from typing import Any

import pika
from confluent_kafka import KafkaError, Producer

from plan import BOOTSTRAP, eventually, expect

PATIENCE = 60
LIMIT = 20
# The address of node N is at index N - 1.
AMQP = os.environ["FLOTILLA_AMQP"].split(",")


def connect(node: int) -> pika.BlockingConnection:
    return pika.BlockingConnection(pika.URLParameters(AMQP[node - 1] + "/%2F?heartbeat=0"))


def numbers(start: int, end: int) -> list[bytes]:
    return [b"%d" % number for number in range(start, end)]


def receive_until(connection: pika.BlockingConnection, what: str, is_done: Callable[[], bool]) -> None:
    deadline = time.monotonic() + PATIENCE
    while not is_done():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        connection.process_data_events(0.01)


class Writer:
    """A producer for one queue, with the error of each record that has been reported."""

    def __init__(self, queue: str, config: dict[str, Any]) -> None:
        self.queue = queue
        self.producer = Producer({"bootstrap.servers": BOOTSTRAP, "log_level": 0} | config)
        self.errors: list[int | None] = []
        eventually(f"a leader of {queue}", lambda: self.leader() > 0, True, PATIENCE)

    def leader(self) -> int:
        return int(self.producer.list_topics(timeout=PATIENCE).topics[self.queue].partitions[0].leader)

    def write(self, values: list[bytes]) -> None:
        for value in values:
            self.producer.produce(self.queue, value, on_delivery=self.report)

    def report(self, error: KafkaError | None, _message: object) -> None:
        self.errors.append(None if error is None else error.code())

    def flush(self) -> list[int | None]:
        expect("records without a report", self.producer.flush(PATIENCE), 0)
        return self.errors


def a_full_queue_gets_each_record_once_and_in_order() -> None:
    connection = connect(1)
    channel = connection.channel()
    channel.queue_declare("bounded", durable=True, arguments={"x-max-length": LIMIT, "x-overflow": "reject-publish"})

    def ready() -> int:
        return int(channel.queue_declare("bounded", passive=True).method.message_count)

    # The batch size does not divide the limit, so a short batch can fit behind a rejected one.
    writer = Writer("bounded", {"enable.idempotence": True, "batch.num.messages": 7, "retry.backoff.max.ms": 100})
    writer.write(numbers(0, LIMIT))
    writer.flush()
    writer.write(numbers(LIMIT, 200))

    impatient = Writer("bounded", {"retries": 0})
    impatient.write([b"rejected"])
    expect("the error of a full queue", impatient.flush(), [KafkaError.NOT_ENOUGH_REPLICAS])
    expect("ready messages", ready(), LIMIT)

    received: list[bytes] = []

    def work(_channel: Any, method: Any, _properties: Any, body: bytes) -> None:
        received.append(body)
        channel.basic_ack(method.delivery_tag)

    channel.basic_qos(prefetch_count=3)
    channel.basic_consume("bounded", work)
    receive_until(connection, "the last record", lambda: b"199" in received)
    expect("the producer's errors", writer.flush(), [None] * 200)
    expect("ready messages", ready(), 0)
    connection.process_data_events(0)
    expect("received records", received, numbers(0, 200))
    connection.close()


def records_expire_under_the_next_leader() -> None:
    with connect(1) as first:
        channel = first.channel()
        channel.queue_declare("expired", durable=True)
        rules = {"x-message-ttl": 1_000, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "expired"}
        channel.queue_declare("timed", durable=True, arguments=rules)
    writer = Writer("timed", {"enable.idempotence": True})
    leader = writer.leader()

    # A message does not expire while a consumer holds it, so the first leader dead-letters none.
    connection = connect(leader % len(AMQP) + 1)
    held: list[bytes] = []
    holder = connection.channel()
    holder.basic_consume("timed", lambda _channel, _method, _properties, body: held.append(body))
    dead: list[tuple[bytes, str]] = []

    def collect(_channel: Any, _method: Any, properties: Any, body: bytes) -> None:
        dead.append((body, properties.headers["x-death"][0]["reason"]))

    connection.channel().basic_consume("expired", collect, auto_ack=True)
    writer.write(numbers(0, 10))
    expect("the producer's errors", writer.flush(), [None] * 10)
    receive_until(connection, "the deliveries", lambda: len(held) >= 10)
    expect("dead letters before the kill", dead, [])

    print(f"kill {leader}", flush=True)
    sys.stdin.readline()
    holder.close()
    receive_until(connection, "the dead letters", lambda: len(dead) >= 10)
    expect("dead letters", sorted(dead), [(body, "expired") for body in numbers(0, 10)])
    connection.close()


a_full_queue_gets_each_record_once_and_in_order()
records_expire_under_the_next_leader()
print("passed", flush=True)
sys.stdin.read()

"""Clients beside a backup: `backup.py`, with FLOTILLA_BOOTSTRAP and FLOTILLA_AMQP. Their work shows whether a copy is of one moment.

Numbers go to six partitions in turn, each after the last is acknowledged: a copy must have no gap. Messages circle through three
queues as dead letters: a copy must have each once. Standard input takes `mark` before a backup, and `check BOOTSTRAP AMQP` of its restore.
"""

import os
import sys
import threading
import time
from collections.abc import Callable

import pika
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from pika.adapters.blocking_connection import BlockingChannel

KAFKA = {"bootstrap.servers": os.environ["FLOTILLA_BOOTSTRAP"], "log_level": 2}
TOPIC = "numbers"
PARTITIONS = 6
RING = ["ring-0", "ring-1", "ring-2"]
MESSAGES = 10
PATIENCE_S = 90

done = {"acknowledged": 0, "rejected": 0}


def connect(urls: str = os.environ["FLOTILLA_AMQP"]) -> BlockingChannel:
    return pika.BlockingConnection(pika.URLParameters(urls.split(",")[0])).channel()


def until(what: str, holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while not holds():
        assert time.monotonic() < deadline, f"waited in vain for {what}"
        time.sleep(0.02)


def write(producer: Producer, number: int) -> int:
    """Returns the offset."""
    answers = []
    producer.produce(TOPIC, f"{number:1000}", partition=number % PARTITIONS, on_delivery=lambda *answer: answers.append(answer))
    producer.flush(PATIENCE_S)
    ((error, record),) = answers
    assert not error, error
    return record.offset()


def count() -> None:
    producer = Producer({**KAFKA, "enable.idempotence": True, "linger.ms": 0})
    while True:
        write(producer, done["acknowledged"])
        done["acknowledged"] += 1


def circle() -> None:
    def reject(channel: BlockingChannel, method: pika.spec.Basic.Deliver, *_: object) -> None:
        channel.basic_reject(method.delivery_tag, requeue=False)
        done["rejected"] += 1

    channel = connect()
    for queue in RING:
        channel.basic_consume(queue, reject)
    channel.start_consuming()


def prepare() -> None:
    admin = AdminClient(KAFKA)
    admin.create_topics([NewTopic(TOPIC, PARTITIONS, 3)])[TOPIC].result(PATIENCE_S)
    channel = connect()
    channel.confirm_delivery()
    for at, queue in enumerate(RING):
        channel.queue_declare(queue, durable=True, arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": RING[at - 1]})
    for number in range(MESSAGES):
        channel.basic_publish("", RING[0], str(number))
    channel.connection.close()


def mark() -> int:
    """Waits until both loads have advanced, and returns how many numbers are acknowledged."""
    before = dict(done)
    until("the load", lambda: all(done[name] > before[name] + 50 for name in done))
    return done["acknowledged"]


def check_numbers(bootstrap: str, acknowledged: int) -> None:
    restored = {**KAFKA, "bootstrap.servers": bootstrap}
    consumer = Consumer({**restored, "group.id": "check", "enable.partition.eof": True, "enable.auto.commit": False})
    consumer.assign([TopicPartition(TOPIC, partition, 0) for partition in range(PARTITIONS)])
    numbers, ended = [], set()
    while len(ended) < PARTITIONS:
        record = consumer.poll(PATIENCE_S)
        if record.error():
            assert record.error().name() == "_PARTITION_EOF", record.error()
            ended.add(record.partition())
        else:
            numbers.append(int(record.value()))
    consumer.close()
    assert len(numbers) >= acknowledged, f"{len(numbers)} of {acknowledged} records"
    assert sorted(numbers) == list(range(len(numbers))), f"not one moment: {sorted(numbers)[-20:]}"
    assert write(Producer({**restored, "enable.idempotence": True}), len(numbers)) == len(numbers) // PARTITIONS


def check_ring(urls: str) -> None:
    """Each message is dead-lettered once more, which fails if source and target disagree on their numbers."""
    channel = connect(urls)
    seen: list[int] = []

    def take() -> bool:
        for queue in RING:
            method, _, body = channel.basic_get(queue)
            if method:
                seen.append(int(body))
                if seen.count(int(body)) == 1:
                    channel.basic_reject(method.delivery_tag, requeue=False)
                return False
        return len(seen) >= 2 * MESSAGES

    until("every message, twice", take)
    assert sorted(seen) == sorted(2 * list(range(MESSAGES))), seen
    channel.connection.close()


def main() -> None:
    prepare()
    for load in (count, circle):
        threading.Thread(target=load, daemon=True).start()
    acknowledged = 0
    for line in sys.stdin:
        match line.split():
            case ["mark"]:
                acknowledged = mark()
            case ["check", bootstrap, urls]:
                check_numbers(bootstrap, acknowledged)
                check_ring(urls)
        print("ok", flush=True)
    # The loads are in the middle of library calls.
    os._exit(0)


if __name__ == "__main__":
    main()

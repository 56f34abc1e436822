"""Fills and reads a queue around its restore, with FLOTILLA_BOOTSTRAP and FLOTILLA_AMQP of one node.

`backup_waiting.py age TOPIC COUNT` produces COUNT records that are eight days old.
`backup_waiting.py mix QUEUE` acknowledges the queue's second message, and adds one with a delay, one with a TTL and one with a priority.
`backup_waiting.py publish QUEUE` publishes one message.
`backup_waiting.py drain QUEUE` takes all ready messages, and prints their bodies.
`backup_waiting.py trim TOPIC OFFSET` deletes the records below OFFSET.
"""

import os
import sys
import time

import pika
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from pika.adapters.blocking_connection import BlockingChannel

DAY_MS = 86_400_000


def connect() -> BlockingChannel:
    return pika.BlockingConnection(pika.URLParameters(os.environ["FLOTILLA_AMQP"])).channel()


def age(topic: str, count: str) -> None:
    producer = Producer({"bootstrap.servers": os.environ["FLOTILLA_BOOTSTRAP"], "enable.idempotence": True})
    for number in range(int(count)):
        producer.produce(topic, f"old-{number}", timestamp=int(time.time() * 1000) - 8 * DAY_MS)
    assert producer.flush(60) == 0


def mix(queue: str) -> None:
    channel = connect()
    channel.exchange_declare("later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"})
    channel.queue_bind(queue, "later")

    # Only a transaction tells when an acknowledgement is stored.
    channel.tx_select()
    channel.basic_get(queue)
    second, _, _ = channel.basic_get(queue)
    channel.basic_ack(second.delivery_tag)
    channel.basic_publish("later", "", b"delayed", pika.BasicProperties(headers={"x-delay": DAY_MS}))
    channel.basic_publish("", queue, b"timed", pika.BasicProperties(expiration=str(DAY_MS)))
    channel.basic_publish("", queue, b"urgent", pika.BasicProperties(priority=5, message_id="7"))
    channel.tx_commit()
    channel.connection.close()


def publish(queue: str) -> None:
    channel = connect()
    channel.confirm_delivery()
    channel.basic_publish("", queue, b"job", mandatory=True)
    channel.connection.close()


def drain(queue: str) -> None:
    channel = connect()
    count = channel.queue_declare(queue, passive=True).method.message_count
    for _, (_, _, body) in zip(range(count), channel.consume(queue, auto_ack=True)):
        print(body.decode())
    channel.connection.close()


def trim(topic: str, offset: str) -> None:
    admin = AdminClient({"bootstrap.servers": os.environ["FLOTILLA_BOOTSTRAP"]})
    for deleted in admin.delete_records([TopicPartition(topic, 0, int(offset))]).values():
        deleted.result(60)


if __name__ == "__main__":
    {"age": age, "mix": mix, "publish": publish, "drain": drain, "trim": trim}[sys.argv[1]](*sys.argv[2:])

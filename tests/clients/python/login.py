"""The Python clients for `run --login`: each sends one message and prints what it reads back. Errors are not caught."""

import asyncio
import logging
import os
import ssl
import sys
from typing import Any, NoReturn

from plan import BOOTSTRAP

CA = os.environ["FLOTILLA_CA"]
USER = os.environ["FLOTILLA_USER"]
PASSWORD = os.environ["FLOTILLA_PASSWORD"]
MECHANISM = os.environ["FLOTILLA_MECHANISM"]
AMQP = os.environ["FLOTILLA_AMQP"]
NAME = sys.argv[1]
MESSAGE = b"hello"

LIBRDKAFKA = {
    "bootstrap.servers": BOOTSTRAP,
    "security.protocol": "SASL_SSL",
    "ssl.ca.location": CA,
    "sasl.mechanism": MECHANISM,
    "sasl.username": USER,
    "sasl.password": PASSWORD,
}


def end(words: object, code: int) -> NoReturn:
    """Ends the process from any thread, without waiting for the client's own threads."""
    print(words, flush=True)
    os._exit(code)


def tls() -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=CA)
    version = {"1.2": ssl.TLSVersion.TLSv1_2, "1.3": ssl.TLSVersion.TLSv1_3}[os.environ["FLOTILLA_TLS"]]
    context.minimum_version = context.maximum_version = version
    return context


def pure_python() -> dict[str, Any]:
    """kafka-python and aiokafka take the same arguments."""
    return {
        "bootstrap_servers": BOOTSTRAP,
        "security_protocol": "SASL_SSL",
        "ssl_context": tls(),
        "sasl_mechanism": MECHANISM,
        "sasl_plain_username": USER,
        "sasl_plain_password": PASSWORD,
    }


def by_confluent() -> bytes:
    from confluent_kafka import Consumer, Producer, TopicPartition

    # librdkafka itself tries again for ever.
    producer = Producer(LIBRDKAFKA | {"error_cb": lambda error: end(error, 1)})
    producer.produce(NAME, MESSAGE)
    producer.flush()

    consumer = Consumer(LIBRDKAFKA | {"group.id": NAME})
    consumer.assign([TopicPartition(NAME, 0, 0)])
    return consumer.poll().value()


def by_confluent_again() -> None:
    """Produces until one connection has logged in twice more. librdkafka tells of that only in its log."""
    from confluent_kafka import Producer

    states: dict[str, list[str]] = {}

    class States(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            head, found, change = record.getMessage().partition(": Broker changed state ")
            state = change.rpartition(" ")[2]
            if found and state in ("REAUTH", "UP", "DOWN"):
                states.setdefault(head, []).append(state)

    logger = logging.Logger(NAME)
    logger.addHandler(States())
    producer = Producer(LIBRDKAFKA | {"debug": "broker", "logger": logger})
    errors = []
    while not any("UP REAUTH UP REAUTH UP" in " ".join(seen) for seen in states.values()):
        producer.produce(NAME, MESSAGE, on_delivery=lambda error, _: errors.append(error))
        producer.flush()
        producer.poll(0.05)
    assert not any(errors), errors


def by_kafka_python() -> bytes:
    from kafka import KafkaConsumer, KafkaProducer

    class GiveUp(logging.Handler):
        """kafka-python tries again until its timeout, and gives the cause only in its log."""

        def emit(self, record: logging.LogRecord) -> None:
            if record.getMessage().startswith("Bootstrap connection"):
                end(record.getMessage(), 1)

    logging.getLogger("kafka").addHandler(GiveUp(logging.WARNING))
    KafkaProducer(**pure_python()).send(NAME, MESSAGE).get()
    return next(KafkaConsumer(NAME, auto_offset_reset="earliest", **pure_python())).value


async def by_aiokafka() -> bytes:
    from aiokafka import AIOKafkaConsumer, AIOKafkaProducer

    async with AIOKafkaProducer(**pure_python()) as producer:
        await producer.send_and_wait(NAME, MESSAGE)
    async with AIOKafkaConsumer(NAME, auto_offset_reset="earliest", **pure_python()) as consumer:
        return (await consumer.getone()).value


def by_pika() -> bytes:
    import pika

    parameters = pika.URLParameters(AMQP)
    parameters.ssl_options = pika.SSLOptions(tls(), parameters.host)
    channel = pika.BlockingConnection(parameters).channel()
    channel.queue_declare(NAME, durable=True)
    channel.basic_publish("", NAME, MESSAGE)
    _, _, body = next(channel.consume(NAME, auto_ack=True))
    return body


def by_celery() -> NoReturn:
    """A worker in this process returns the argument of a task."""
    from celery import Celery
    from celery.contrib.testing.worker import start_worker

    app = Celery(broker=AMQP, backend="rpc://")
    app.conf.broker_use_ssl = {"ca_certs": CA, "cert_reqs": ssl.CERT_REQUIRED}
    app.connection().connect().close()

    @app.task
    def echo(message: bytes) -> bytes:
        return message

    with start_worker(app, perform_ping_check=False):
        end(echo.delay(MESSAGE).get().decode(), 0)


CLIENTS = {
    "confluent": by_confluent,
    "kafka-python": by_kafka_python,
    "aiokafka": lambda: asyncio.run(by_aiokafka()),
    "pika": by_pika,
    "celery": by_celery,
}

if sys.argv[2:] == ["again"]:
    by_confluent_again()
else:
    end(CLIENTS[NAME]().decode(), 0)

"""What no Redis can show: Redis, Kafka and AMQP on one log, a forgotten group under retention, and bad input.

Needs FLOTILLA_REDIS, FLOTILLA_BOOTSTRAP, FLOTILLA_AMQP, and nodes with a short `storage.retention_check`.
"""

import os
import socket
from contextlib import ExitStack
from itertools import islice

import pika
import redis
from confluent_kafka import Consumer, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic
from pika.adapters.blocking_connection import BlockingChannel

from plan import BOOTSTRAP, Report, eventually, expect
from redis_py import NODES, PATIENCE_S, connect, entries, fill, ids, refused, unique

KAFKA = {"bootstrap.servers": BOOTSTRAP, "log_level": 2}
ADMIN = AdminClient(KAFKA)
REDIS = connect()
FROM_KAFKA = {"value": "from kafka", "key": "k", "tenant": "us"}
FROM_AMQP = {"value": "from amqp", "tenant": "eu"}


def produce(topic: str) -> None:
    errors = []
    producer = Producer(KAFKA | {"enable.idempotence": True})
    producer.produce(topic, "from kafka", "k", headers={"tenant": "us"}, on_delivery=lambda why, _: errors.append(why))
    producer.flush(PATIENCE_S)
    expect("errors of the producer", errors, [None])


def consume(topic: str, count: int) -> list[Message]:
    consumer = Consumer(KAFKA | {"group.id": topic, "enable.auto.commit": False, "fetch.wait.max.ms": 10})
    consumer.assign([TopicPartition(topic, 0, 0)])
    records = consumer.consume(count, PATIENCE_S)
    consumer.close()
    return records


def configure(topic: str, key: str, value: str) -> None:
    change = ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET)
    resource = ConfigResource("topic", topic, incremental_configs=[change])
    ADMIN.incremental_alter_configs([resource])[resource].result(PATIENCE_S)


def channel() -> BlockingChannel:
    opened = pika.BlockingConnection(pika.URLParameters(os.environ["FLOTILLA_AMQP"].split(",")[0])).channel()
    opened.confirm_delivery()
    return opened


def publish(amqp: BlockingChannel, queue: str) -> None:
    properties = pika.BasicProperties(content_type="text/plain", headers={"tenant": "eu"})
    amqp.basic_publish("", queue, b"from amqp", properties, mandatory=True)


def fields(key: str) -> list[dict[str, str]]:
    return [entry for _, entry in REDIS.xrange(key)]


def stream() -> int:
    key, amqp = unique("doors"), channel()
    REDIS.xadd(key, {"data": "from redis"})
    REDIS.xadd(key, {"item": "book", "count": "2"})
    produce(key)
    publish(amqp, key)
    expect("by Redis", fields(key), [{"data": "from redis"}, {"item": "book", "count": "2"}, FROM_KAFKA, FROM_AMQP])

    records = consume(key, 4)
    expect("by Kafka", [record.value() for record in records], [b"from redis", None, b"from kafka", b"from amqp"])
    expect("fields as headers", records[1].headers(), [("item", b"book"), ("count", b"2")])
    expect("ids", ids(REDIS.xrange(key)), [f"{record.timestamp()[1]}-{record.offset() + 1}" for record in records])

    amqp.basic_qos(prefetch_count=10)
    messages = list(islice(amqp.consume(key, arguments={"x-stream-offset": "first"}, inactivity_timeout=PATIENCE_S), 4))
    expect("by AMQP", [body for _, _, body in messages], [b"from redis", b"", b"from kafka", b"from amqp"])
    expect("a field as a header", messages[1][1].headers["item"], "book")
    amqp.connection.close()
    return 4


def topic() -> int:
    key, wide = unique("topic"), unique("wide")
    for done in ADMIN.create_topics([NewTopic(key, 1), NewTopic(wide, 2)]).values():
        done.result(PATIENCE_S)
    produce(key)
    eventually("the topic as a stream", lambda: REDIS.xlen(key), 1, PATIENCE_S)
    expect("the id", REDIS.xadd(key, {"data": "from redis"}), "0-2")
    expect("by Kafka", [record.value() for record in consume(key, 2)], [b"from kafka", b"from redis"])

    REDIS.xgroup_create(key, "workers", "0")
    taken = entries(REDIS.xreadgroup("workers", "ann", {key: ">"}))
    expect("by a group", taken, [("0-1", FROM_KAFKA), ("0-2", {"data": "from redis"})])

    for command in (["XTRIM", key, "MAXLEN", "0"], ["XDEL", key, "0-1"], ["DEL", key]):
        refused("belongs to Kafka", REDIS.execute_command, *command)
    refused("WRONGTYPE", REDIS.xadd, wide, {"a": "1"})
    for name in (key, wide):
        expect("no key", (REDIS.type(name), REDIS.keys(name)), ("none", []))
        expect("a lock of the topic's name", (REDIS.set(name, "ann", nx=True), REDIS.delete(name)), (True, 1))
    expect("XLEN", REDIS.xlen(key), 2)
    return 2


def queue() -> int:
    """A group takes nothing away from the queue's consumers."""
    key, amqp = unique("queue"), channel()
    amqp.queue_declare(key, durable=True)
    publish(amqp, key)
    REDIS.xadd(key, {"data": "from redis"})
    REDIS.xgroup_create(key, "audit", "0")
    taken = entries(REDIS.xreadgroup("audit", "ann", {key: ">"}))
    expect("by a group", [entry for _, entry in taken], [FROM_AMQP, {"data": "from redis"}])
    REDIS.xack(key, "audit", *ids(taken))

    expect("by AMQP", [amqp.basic_get(key)[2] for _ in taken], [b"from amqp", b"from redis"])
    amqp.connection.close()
    return 2


def forgotten_group() -> int:
    key = unique("forgotten")
    REDIS.xgroup_create(key, "forgotten", "0", mkstream=True)
    written = fill(REDIS, key, 100)
    REDIS.xreadgroup("forgotten", "ann", {key: ">"}, count=10)
    expect("trimmed", REDIS.xtrim(key, maxlen=95, approximate=False), 5)

    configure(key, "retention.ms", "1")
    eventually("entries that retention has left", lambda: REDIS.xlen(key), 0, PATIENCE_S)
    expect("pending without a body", REDIS.xautoclaim(key, "forgotten", "bob", 0), ["0-0", [], written[:10]])
    REDIS.xadd(key, {"a": "1"})
    return 100


def raw() -> socket.socket:
    host, port = NODES[0].split(":")
    return socket.create_connection((host, int(port)), PATIENCE_S)


def refused_commands() -> int:
    with raw() as connection, connection.makefile("rb") as responses:
        connection.sendall(b"*3\r\n$4\r\nSADD\r\n$1\r\na\r\n$1\r\n1\r\nHELLO 4\r\nSELECT 1\r\nPING\r\nQUIT\r\n")
        for start in (b"-ERR unknown command 'SADD'", b"-NOPROTO ", b"-ERR DB index is out of range", b"+PONG\r\n"):
            expect("a response", responses.readline()[: len(start)], start)
        expect("the end", responses.read(), b"+OK\r\n")

    key = unique("aborted")
    transaction = REDIS.pipeline().xadd(key, {"a": "1"}).lpush("list", "1")
    refused("unknown command", transaction.execute)
    with connect().client() as client:
        client.execute_command("MULTI")
        client.execute_command("XADD", key, "*", "a", "1")
        # The limit follows the node's memory, up to 24 MiB.
        refused("transaction exceeds the limit of", lambda: [client.echo("x" * 9_000_000) for _ in range(3)])
        refused("Transaction discarded", client.execute_command, "EXEC")
    expect("keys of aborted transactions", REDIS.exists(key), 0)
    return 6


def broken_frames() -> int:
    """Each ends its own connection, with the reason."""
    frames = [b"*2000000000\r\n", b"*1\r\n$99999999999\r\n", b"*1\r\n$16777217\r\n", b"*1\r\n$-7\r\n", b"*1\r\n:1\r\n"]
    for frame in frames:
        with raw() as connection, connection.makefile("rb") as responses:
            connection.sendall(frame)
            expect(f"the response to {frame!r}", responses.read()[:19], b"-ERR Protocol error")
    expect("PING", REDIS.ping(), True)
    return len(frames)


def announced_lengths() -> int:
    """3 GB that never arrive take nothing from the budget of the other connections."""
    with ExitStack() as stack:
        for _ in range(200):
            stack.enter_context(raw()).sendall(b"*2\r\n$4\r\nECHO\r\n$16000000\r\nx")
        text = "x" * 1_000_000
        expect("ECHO", connect().echo(text) == text, True)
    return 200


def long_names() -> int:
    key = unique("names")
    REDIS.xgroup_create(key, "g" * 1_024, "0", mkstream=True)
    refused("1024 bytes", REDIS.xgroup_create, key, "g" * 1_025, "0")
    refused("1024 bytes", REDIS.xreadgroup, "g" * 1_024, "c" * 1_025, {key: ">"})
    refused("255", REDIS.xadd, "k" * 256, {"a": "1"})
    refused("UTF-8", REDIS.xadd, b"\xff", {"a": "1"})
    return 4


if __name__ == "__main__":
    report = Report("redis-doors", redis.__version__)
    bad_input = (refused_commands, broken_frames, announced_lengths, long_names)
    for check in (stream, topic, queue, forgotten_group, *bad_input):
        report.check(check.__name__, check)
    report.finish()

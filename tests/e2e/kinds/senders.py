"""Sends a verb to a log. A verb of Redis, NATS, HTTP or the command line is sent as `verbs.py` writes it."""

import re
import warnings
from collections.abc import Callable
from contextlib import closing
from subprocess import CompletedProcess

import kafka
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import ConfigResource, NewPartitions, NewTopic
from logs import Log
from node import ADDRESSES, KAFKA_CONFIG, TIMEOUT_S, Refused, channel, flotilla, http, new_body, result, wait
from pika.adapters.blocking_connection import BlockingChannel
from sharing import ACCEPT, Member
from testbed import WORK

# confluent-kafka warns of AlterConfigs.
warnings.simplefilter("ignore", DeprecationWarning)


def filled(text: str, log: Log) -> str:
    """Replaces the placeholders. FIRST, SECOND and LAST are the ids of entries."""

    def entry_id(index: int) -> str:
        return log.clients.command("XRANGE", log.name, "-", "+")[index][0]

    values = {
        "LOG": lambda: log.name,
        "WORKERS": lambda: log.consumer,
        "SUBJECT": lambda: log.subject,
        "FOLDER": lambda: str(WORK / log.name),
        "FIRST": lambda: entry_id(0),
        "SECOND": lambda: entry_id(1),
        "BODY": new_body,
        "LAST": lambda: entry_id(-1),
    }
    return re.sub(rf"\b({'|'.join(values)})\b", lambda word: values[word[0]](), text)


def delete_offset(log: Log) -> None:
    with closing(kafka.KafkaAdminClient(bootstrap_servers=ADDRESSES["kafka"])) as admin:
        try:
            [code] = admin.delete_group_offsets(log.consumer, [kafka.TopicPartition(log.name, 0)]).values()
        except kafka.errors.GroupIdNotFoundError as refusal:
            raise Refused(refusal) from None
    if code is not kafka.errors.NoError:
        raise Refused(code.__name__)


def delete_records(log: Log) -> None:
    result(log.clients.admin.delete_records([TopicPartition(log.name, 0, 2)], request_timeout=log.leader_timeout_s))


def alter_configs(log: Log) -> None:
    result(log.clients.admin.alter_configs([ConfigResource("topic", log.name, set_config={"retention.ms": "1"})]))


def transact(log: Log, step: Callable[[Producer], object]) -> None:
    producer = Producer(KAFKA_CONFIG | {"transactional.id": log.stem})
    producer.init_transactions(TIMEOUT_S)
    producer.begin_transaction()
    try:
        step(producer)
        producer.commit_transaction(log.leader_timeout_s)
    except KafkaException as refusal:
        raise Refused(refusal) from None


def produce_in_transaction(log: Log) -> None:
    transact(log, lambda producer: producer.produce(log.name, new_body()))


def commit_in_transaction(log: Log) -> None:
    with closing(Consumer(KAFKA_CONFIG | {"group.id": log.consumer})) as consumer:
        group = consumer.consumer_group_metadata()
    offsets = [TopicPartition(log.name, 0, 2)]
    transact(log, lambda producer: producer.send_offsets_to_transaction(offsets, group, log.leader_timeout_s))


def share(log: Log, step: Callable[[Member], object]) -> None:
    with closing(Member(f"{log.stem}-sharers", log.name)) as member:
        member.start_at(0)
        step(member)


def accept_all(member: Member) -> None:
    member.beat(0)
    offsets = member.take()
    member.acknowledge(ACCEPT, offsets[0], offsets[-1])
    member.beat(-1)


KAFKA: dict[str, Callable[[Log], object]] = {
    "Produce": lambda log: log.clients.produce(log.name),
    "CreateTopics": lambda log: result(log.clients.admin.create_topics([NewTopic(log.name, 1)])),
    "CreatePartitions": lambda log: result(log.clients.admin.create_partitions([NewPartitions(log.name, 2)])),
    "AlterConfigs retention.ms=1": alter_configs,
    "IncrementalAlterConfigs retention.ms=1": lambda log: log.set_config("retention.ms", 1),
    "IncrementalAlterConfigs retention.bytes=1000000": lambda log: log.set_config("retention.bytes", 1_000_000),
    "DeleteRecords": delete_records,
    "DeleteTopics": lambda log: result(log.clients.admin.delete_topics([log.name])),
    "OffsetCommit": lambda log: log.commit(2),
    "OffsetDelete": delete_offset,
    "DeleteGroups": lambda log: result(log.clients.admin.delete_consumer_groups([log.consumer])),
    "AddPartitionsToTxn; Produce; EndTxn": produce_in_transaction,
    "AddOffsetsToTxn; TxnOffsetCommit; EndTxn": commit_in_transaction,
    "AlterShareGroupOffsets; ShareFetch; ShareAcknowledge": lambda log: share(log, accept_all),
    "AlterShareGroupOffsets; DeleteShareGroupOffsets": lambda log: share(log, Member.delete_offsets),
}


FROM_START = {"x-stream-offset": "first"}


def publish(amqp: BlockingChannel, exchange: str, routing_key: str) -> None:
    amqp.basic_publish(exchange, routing_key, new_body().encode(), mandatory=True)


def declare_expiring_stream(amqp: BlockingChannel, log: Log) -> None:
    amqp.queue_declare(log.name, durable=True, arguments={"x-queue-type": "stream", "x-max-age": "1s"})
    # An empty topic needs a message to show whether the limit applies.
    if not log.kind.messages:
        publish(amqp, "", log.name)


def consume(amqp: BlockingChannel, log: Log, arguments: dict[str, str] | None = None) -> None:
    amqp.basic_qos(prefetch_count=1)
    amqp.basic_consume(log.name, lambda *_: None, arguments=arguments)


def receive(amqp: BlockingChannel, log: Log) -> int:
    """Returns the delivery tag of the first message."""
    amqp.basic_qos(prefetch_count=1)
    arguments = FROM_START if log.kind.is_stream else None
    method, _, _ = next(amqp.consume(log.name, arguments=arguments, inactivity_timeout=TIMEOUT_S))
    return method.delivery_tag


AMQP: dict[str, Callable[[BlockingChannel, Log], object]] = {
    "basic.publish": lambda amqp, log: publish(amqp, "", log.name),
    "basic.publish amq.nats": lambda amqp, log: publish(amqp, "amq.nats", log.subject),
    "basic.publish amq.direct": lambda amqp, log: publish(amqp, "amq.direct", log.name),
    "queue.declare": lambda amqp, log: amqp.queue_declare(log.name, durable=True),
    "queue.declare stream": lambda amqp, log: amqp.queue_declare(
        log.name, durable=True, arguments={"x-queue-type": "stream"}
    ),
    "queue.declare stream x-max-age=1s": declare_expiring_stream,
    "queue.bind amq.direct": lambda amqp, log: amqp.queue_bind(log.name, "amq.direct", log.name),
    "queue.bind amq.nats": lambda amqp, log: amqp.queue_bind(log.name, "amq.nats", f"{log.stem}.other"),
    "queue.unbind amq.nats": lambda amqp, log: amqp.queue_unbind(log.name, "amq.nats", log.subject),
    "basic.consume": consume,
    "basic.consume x-stream-offset": lambda amqp, log: consume(amqp, log, FROM_START),
    "basic.ack": lambda amqp, log: amqp.basic_ack(receive(amqp, log)),
    "basic.reject": lambda amqp, log: amqp.basic_reject(receive(amqp, log), requeue=False),
    "basic.nack": lambda amqp, log: amqp.basic_nack(receive(amqp, log), requeue=False),
    "basic.get": lambda amqp, log: amqp.basic_get(log.name, auto_ack=True),
    "queue.purge": lambda amqp, log: amqp.queue_purge(log.name),
    "queue.delete": lambda amqp, log: amqp.queue_delete(log.name),
    "queue.delete if-unused": lambda amqp, log: amqp.queue_delete(log.name, if_unused=True),
    "queue.delete if-empty": lambda amqp, log: amqp.queue_delete(log.name, if_empty=True),
}


def by_amqp(verb: str, log: Log) -> None:
    with channel() as amqp:
        for step in verb.split("; "):
            AMQP[step](amqp, log)


def by_redis(verb: str, log: Log) -> None:
    log.clients.command(*filled(verb, log).split())


def consumer(log: Log, name: str) -> dict[str, object]:
    return {"stream_name": log.name, "config": {"durable_name": name, "ack_policy": "explicit"}}


SECOND_NS = 1_000_000_000
BODIES: dict[str, Callable[[Log], object]] = {
    "STREAM.CREATE": lambda log: log.config(),
    "STREAM.UPDATE.LOG max_age=48h": lambda log: log.config() | {"max_age": 48 * 3600 * SECOND_NS},
    "STREAM.UPDATE.LOG max_age=1s": lambda log: log.config() | {"max_age": SECOND_NS},
    "STREAM.MSG.DELETE.LOG seq=2": lambda log: {"seq": 2},
    "STREAM.MSG.DELETE.LOG seq=3": lambda log: {"seq": 3},
    "STREAM.PURGE.LOG filter=SUBJECT keep=1": lambda log: {"filter": log.subject, "keep": 1},
    "CONSUMER.CREATE": lambda log: consumer(log, "new"),
    "CONSUMER.DURABLE.CREATE": lambda log: consumer(log, log.consumer),
    "CONSUMER.PAUSE": lambda log: {"pause_until": "2999-01-01T00:00:00Z"},
}


def by_nats(verb: str, log: Log) -> None:
    clients = log.clients
    match verb.split():
        case ["PUB", "SUBJECT"]:
            clients.request(log.subject, new_body())
        case ["HPUB", "SUBJECT", header]:
            clients.request(log.subject, new_body(), dict([header.split(":")]))
        case ["$JS.ACK", word]:
            wait(clients.nats.publish(log.ack_subject, word.encode()))
            wait(clients.nats.flush())
        case _:
            body = next((body(log) for start, body in BODIES.items() if verb.startswith(start)), None)
            clients.api(filled(verb.split()[0], log), body)


def import_queue(log: Log) -> None:
    """A report that names the queue counts as a refusal."""
    queue = {"vhost": "/", "name": log.name, "durable": True, "arguments": {}}
    report = http("POST", "/api/definitions", {"queues": [queue]})
    if log.name in str(report):
        raise Refused(report)


def by_http(verb: str, log: Log) -> None:
    match filled(verb, log).split():
        case ["POST", "/api/definitions"]:
            import_queue(log)
        case ["POST", path]:
            http("POST", path, {"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"})
        case ["PUT", path]:
            http("PUT", path, {"durable": True})
        case [method, path]:
            http(method, path)


def by_command(verb: str, log: Log) -> CompletedProcess[str]:
    return flotilla(*filled(verb, log).split())


SENDERS: dict[str, Callable[[str, Log], object]] = {
    "Kafka": lambda verb, log: KAFKA[verb](log),
    "AMQP": by_amqp,
    "Redis": by_redis,
    "NATS": by_nats,
    "Management API": by_http,
    "Commands": by_command,
}

"""A log's rules hold for every reader: all four protocols read the same messages, also after a deletion.

Each reader returns the bodies of the messages, in order. A log that does not exist has none.
"""

import base64
import re
from contextlib import closing, suppress

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, TopicPartition
from logs import Log
from node import BODY_PATTERN, KAFKA_CONFIG, TIMEOUT_S, Refused, channel
from outcomes import Trial, settled

RULE = "What a deletion removes, no protocol reads, and a queue's history stays readable"
# AMQP does not mark the end of a stream. If this wait is too short, the log is read again.
SILENCE_S = 0.1


def by_kafka(log: Log) -> list[str]:
    try:
        log.retention()
    except Refused:
        return []

    bodies = []
    config = {"group.id": "readers", "enable.auto.commit": False, "enable.partition.eof": True, "fetch.wait.max.ms": 10,
              "auto.offset.reset": "earliest"}
    with closing(Consumer(KAFKA_CONFIG | config)) as consumer:
        consumer.assign([TopicPartition(log.name, 0, OFFSET_BEGINNING)])
        while (record := consumer.poll(TIMEOUT_S)) is not None and not record.error():
            bodies.append(record.value().decode())
        assert record is not None and record.error().code() == KafkaError._PARTITION_EOF, "Kafka did not reach the end"
    return bodies


def by_redis(log: Log) -> list[str]:
    return re.findall(BODY_PATTERN, str(log.clients.command("XRANGE", log.name, "-", "+")))


def by_nats(log: Log) -> list[str]:
    bodies, sequence = [], 1
    with suppress(Refused):
        while True:
            message = log.clients.api(f"STREAM.MSG.GET.{log.name}", {"seq": sequence, "next_by_subj": ">"})["message"]
            bodies.append(base64.b64decode(message["data"]).decode())
            sequence = message["seq"] + 1
    return bodies


def by_amqp(log: Log) -> list[str]:
    bodies = []
    with suppress(Refused), channel() as amqp:
        amqp.basic_qos(prefetch_count=1000)
        for method, _, body in amqp.consume(log.name, arguments={"x-stream-offset": "first"},
                                            inactivity_timeout=SILENCE_S):
            if not method:
                break
            bodies.append(body.decode())
    return bodies


def check_readers(verb: str, trial: Trial, count: int) -> None:
    """Every protocol that can read the log must find the same `count` messages."""
    log = trial.log
    readers = {"Kafka": by_kafka, "Redis": by_redis, "NATS": by_nats}
    # AMQP cannot read a topic, or the history of a queue.
    if log.kind.is_stream and "became a topic" not in trial.observed:
        readers["AMQP"] = by_amqp

    def agree(found: dict[str, list[str]]) -> bool:
        return len(found["Kafka"]) == count and all(bodies == found["Kafka"] for bodies in found.values())

    found = settled(lambda: {protocol: read(log) for protocol, read in readers.items()}, agree)
    if not agree(found):
        trial.blame(verb, f"the protocols read {found}, instead of the same {count} messages. {RULE}.")

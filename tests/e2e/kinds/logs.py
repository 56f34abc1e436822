"""A log of each kind: how its own protocol makes it, appends to it and sees it.

A new log has three messages and one consumer, which holds the first. Its limit of age lets `--keep-expired` show.
"""

from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from confluent_kafka import ConsumerGroupTopicPartitions, TopicPartition
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic, OffsetSpec
from node import TIMEOUT_S, Clients, Refused, flotilla, http, new_body, result
from terms import MARK, MESSAGES, Kind
from testbed import until

DAY_MS = 86_400_000


@dataclass
class State:
    # Offsets, ids or sequences. AMQP tells only how many there are.
    messages: list[Any]
    config: Any
    # By name, or `None` if they cannot be seen.
    consumers: dict[str, Any] | None
    subjects: list[str] = field(default_factory=list)
    # The offset of a topic's Kafka group.
    committed: int | None = None
    # For a topic: "queue" or "stream" if one is declared on it, or else "topic".
    declared: str | None = None
    # The topic configs `retention.ms` and `retention.bytes`.
    retention: tuple[str, str] | None = None
    # The Redis string that has the log's name.
    string: str | None = None


class Log:
    """Unless a kind has consumers of its own, its consumer is a named cursor that Redis' clients use."""

    kind: Kind
    prefix = ""
    # How long Kafka's admin client looks for the log's leader.
    leader_timeout_s = TIMEOUT_S

    def __init__(self, clients: Clients, stem: str) -> None:
        self.clients = clients
        self.stem = stem
        self.name = self.prefix + stem
        self.consumer = f"{stem}-workers"
        self.subject = f"{stem}.job"
        # Where a JetStream consumer takes the acknowledgement of its pending message.
        self.ack_subject = f"$JS.ACK.{self.name}.{self.consumer}.1.1.1.0.0"

    def create(self) -> None:
        raise NotImplementedError

    def append(self) -> None:
        raise NotImplementedError

    def look(self) -> State:
        raise NotImplementedError

    def fill(self) -> None:
        self.create()
        for _ in range(self.kind.appended):
            self.append()
        if self.kind.messages and self.kind.partitions == 1:
            self.subscribe()

    def delete(self) -> None:
        is_topic = self.kind.key == "topic" or self.kind.is_on_topic
        flotilla(*(("topic", "rm") if is_topic else ("queue", "delete")), self.name)

    def state(self) -> State | None:
        try:
            retention = self.retention()
            state = self.look()
        except Refused:
            return None

        state.retention = retention
        # The key of a Redis stream has another type.
        with suppress(Refused):
            state.string = self.clients.command("GET", self.name)
        return state

    def create_topic(self) -> None:
        configs = {"retention.ms": str(DAY_MS)} if self.kind.has_retention else {}
        if self.kind.is_marked:
            configs[MARK] = "true"
        result(self.clients.admin.create_topics([NewTopic(self.name, self.kind.partitions, config=configs)]))

    def subscribe(self) -> None:
        self.clients.command("XGROUP", "CREATE", self.name, self.consumer, "0")
        self.clients.command("XREADGROUP", "GROUP", self.consumer, "ann", "COUNT", "1", "STREAMS", self.name, ">")

    def consumers(self) -> dict[str, Any]:
        found = {}
        for pairs in self.clients.command("XINFO", "GROUPS", self.name):
            group = dict(zip(pairs[::2], pairs[1::2]))
            holders = self.clients.command("XPENDING", self.name, group["name"])[3]
            found[group["name"]] = (group["last-delivered-id"], group["consumers"], holders)
        return found

    def config(self) -> dict[str, Any]:
        """The configuration of a JetStream stream of this name."""
        return {"name": self.name, "subjects": [self.subject], "max_age": DAY_MS * 1_000_000}

    def retention(self) -> tuple[str, str]:
        configs = result(self.clients.admin.describe_configs([ConfigResource("topic", self.name)]))
        return configs["retention.ms"].value, configs["retention.bytes"].value

    def set_config(self, key: str, value: object) -> None:
        entry = ConfigEntry(key, str(value), incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource("topic", self.name, incremental_configs=[entry])
        result(self.clients.admin.incremental_alter_configs([resource]))

    def commit(self, offset: int) -> None:
        offsets = ConsumerGroupTopicPartitions(self.consumer, [TopicPartition(self.name, 0, offset)])
        [partition] = result(self.clients.admin.alter_consumer_group_offsets([offsets])).topic_partitions
        if partition.error:
            raise Refused(partition.error)


class Topic(Log):
    kind = Kind("topic", "topic", has_retention=True)

    def create(self) -> None:
        self.create_topic()

    def append(self) -> None:
        self.clients.produce(self.name)

    def declared(self) -> str:
        with suppress(Refused):
            return "stream" if http("GET", f"/api/queues/%2F/{self.name}")["type"] == "stream" else "queue"
        return "topic"

    def subscribe(self) -> None:
        super().subscribe()
        # The first group of a cluster waits for its coordinator.
        until("the group has a coordinator", self.can_commit, interval_s=0.1)

    def can_commit(self) -> bool:
        with suppress(Refused):
            self.commit(1)
            return True
        return False

    def look(self) -> State:
        admin = self.clients.admin
        partitions = len(admin.list_topics(self.name).topics[self.name].partitions)
        start, end = (
            result(admin.list_offsets({TopicPartition(self.name, 0): spec})).offset
            for spec in (OffsetSpec.earliest(), OffsetSpec.latest())
        )
        group = result(admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(self.consumer)]))
        committed = next((partition.offset for partition in group.topic_partitions), None)
        # Redis' clients cannot name a topic of several partitions.
        consumers = self.consumers() if partitions == 1 else None
        return State(list(range(start, end)), partitions, consumers, committed=committed, declared=self.declared())


class MarkedTopic(Topic):
    kind = Kind("marked topic", "topic", has_retention=True, is_marked=True)


class UnusedTopic(Topic):
    kind = Kind("unused topic", "topic", appended=0, messages=0)


# Each of the next three topics lacks one of the conditions of an unused topic.
class ConfiguredTopic(Topic):
    kind = Kind("empty topic with a config", "topic", has_retention=True, appended=0, messages=0)


class PartitionedTopic(Topic):
    kind = Kind("empty topic with two partitions", "topic", partitions=2, appended=0, messages=0)


class EmptiedTopic(Topic):
    kind = Kind("emptied topic without configs", "topic", appended=1, messages=0)

    def fill(self) -> None:
        super().fill()
        result(self.clients.admin.delete_records([TopicPartition(self.name, 0, 1)]))


class Queue(Log):
    kind = Kind("queue", "queue")
    arguments: dict[str, str] = {}

    def create(self) -> None:
        if self.kind.is_on_topic:
            self.create_topic()
        with self.clients.channel() as amqp:
            amqp.queue_declare(self.name, durable=True, arguments=self.arguments)

    def append(self) -> None:
        with self.clients.channel() as amqp:
            amqp.basic_publish("", self.name, new_body().encode(), mandatory=True)

    def look(self) -> State:
        with self.clients.channel() as amqp:
            count = amqp.queue_declare(self.name, passive=True).method.message_count
        described = http("GET", f"/api/queues/%2F/{self.name}")
        return State([None] * count, (described["type"], described["arguments"]), self.consumers())


class QueueOnTopic(Queue):
    kind = Kind("queue on a marked topic", "queue", is_on_topic=True, has_retention=True, is_marked=True)


class RabbitStream(Queue):
    kind = Kind("RabbitMQ stream", "rabbitmq_stream")
    arguments = {"x-queue-type": "stream", "x-max-age": "1D"}


class StreamOnTopic(Queue):
    kind = Kind("RabbitMQ stream on a topic", "rabbitmq_stream", is_on_topic=True, has_retention=True)
    arguments = {"x-queue-type": "stream"}


class RedisStream(Log):
    kind = Kind("Redis stream", "redis_stream", has_retention=True)

    def create(self) -> None:
        # Only a Redis stream takes an id of the writer's choice.
        self.clients.command("XADD", self.name, "MAXLEN", "0", "1-1", "task", "job")
        self.set_config("retention.ms", DAY_MS)

    def append(self) -> None:
        self.clients.command("XADD", self.name, "MAXLEN", "1000", "*", "task", new_body())

    def look(self) -> State:
        consumers = self.consumers()
        ids = [id for id, _ in self.clients.command("XRANGE", self.name, "-", "+")]
        return State(ids, None, consumers)


class JetStream(Log):
    kind = Kind("JetStream stream", "jetstream_stream")

    def create(self) -> None:
        self.clients.api(f"STREAM.CREATE.{self.name}", self.config())

    def append(self) -> None:
        self.clients.request(self.subject, new_body())

    def subscribe(self) -> None:
        config = {"durable_name": self.consumer, "ack_policy": "explicit", "ack_wait": DAY_MS * 1_000_000}
        # A pause that is over holds nothing back, and a restore must keep its time all the same.
        config["pause_until"] = "2020-01-01T00:00:00Z"
        self.clients.api(f"CONSUMER.CREATE.{self.name}.{self.consumer}", {"stream_name": self.name, "config": config})
        self.ack_subject = self.clients.api(f"CONSUMER.MSG.NEXT.{self.name}.{self.consumer}").reply

    def consumers(self) -> dict[str, Any]:
        groups = {pairs[1]: None for pairs in self.clients.command("XINFO", "GROUPS", self.name)}
        return groups | {
            info["name"]: (info["delivered"]["stream_seq"], info["num_ack_pending"], info["config"])
            for info in self.clients.api(f"CONSUMER.LIST.{self.name}")["consumers"]
        }

    def look(self) -> State:
        info = self.clients.api(f"STREAM.INFO.{self.name}")
        config, state = info["config"], info["state"]
        del config["name"]
        subjects = config.pop("subjects", None) or []
        return State([state["last_seq"]] * state["messages"], config, self.consumers(), subjects)


class Guarded(JetStream):
    kind = Kind("JetStream stream with deny_purge", "jetstream_stream", denies_purge=True, denies_delete=True)

    def config(self) -> dict[str, Any]:
        return super().config() | {"deny_purge": True, "deny_delete": True}


class Bucket(JetStream):
    kind = Kind("bucket", "bucket", appended=MESSAGES - 1, denies_delete=True)
    prefix = "KV_"

    def __init__(self, clients: Clients, stem: str) -> None:
        super().__init__(clients, stem)
        self.subject = f"$KV.{stem}.job"

    def create(self) -> None:
        super().create()
        # The first message has another key, so that purging `subject` leaves a gap.
        self.clients.request(f"$KV.{self.stem}.other", new_body())

    def config(self) -> dict[str, Any]:
        """What NATS' clients ask for, with a history of 64."""
        own = {"max_msgs_per_subject": 64, "allow_rollup_hdrs": True, "deny_delete": True, "discard": "new"}
        return super().config() | own | {"subjects": [f"$KV.{self.stem}.>"]}


class Sealed(JetStream):
    kind = Kind("sealed stream", "jetstream_stream", is_sealed=True)

    def fill(self) -> None:
        super().fill()
        self.clients.api(f"STREAM.UPDATE.{self.name}", self.config() | {"sealed": True})


class Strings(Log):
    """Its messages are keys. The first has the log's name: Redis' verbs reach that key, and others aim at the log."""

    NAME = "redis:strings"
    kind = Kind("Redis strings", "redis_strings")
    leader_timeout_s = 1

    def __init__(self, clients: Clients, stem: str) -> None:
        super().__init__(clients, stem)
        self.name = self.NAME

    def keys(self) -> list[str]:
        keys = [self.name]
        while self.clients.command("GET", key := f"{self.stem}:{len(keys)}"):
            keys.append(key)
        return keys

    def fill(self) -> None:
        self.clients.command("SET", self.name, "v", "PX", str(DAY_MS))
        for _ in range(MESSAGES - 1):
            self.append()

    def append(self) -> None:
        self.clients.command("SET", f"{self.stem}:{len(self.keys())}", "v")

    def delete(self) -> None:
        self.clients.command("DEL", *self.keys())

    def state(self) -> State | None:
        with suppress(Refused):
            return self.look()
        return None

    def look(self) -> State:
        # A verb may have made a queue or a stream of this name, which is another log.
        with suppress(Refused):
            http("DELETE", f"/v1/queues/{self.name}", {})
        if not (value := self.clients.command("GET", self.name)):
            raise Refused("no such key")
        return State(self.keys(), (value, self.clients.command("PTTL", self.name) > 0), None)


LOGS: list[type[Log]] = [
    Topic, MarkedTopic, UnusedTopic, ConfiguredTopic, PartitionedTopic, EmptiedTopic, Queue, QueueOnTopic, RabbitStream,
    StreamOnTopic, RedisStream, JetStream, Guarded, Bucket, Sealed, Strings,
]

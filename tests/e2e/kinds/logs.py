"""A log of each kind: how its own protocol makes it, appends to it and sees it.

A new log has three messages, and one consumer, which holds the first. Its limit of age lets `--keep-expired` show.
"""

from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from confluent_kafka import ConsumerGroupTopicPartitions, TopicPartition
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic, OffsetSpec
from node import TIMEOUT_S, Clients, Refused, channel, flotilla, http, result
from testbed import until

DAY_MS = 86_400_000
MESSAGES = 3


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


class Log:
    """Unless a kind has consumers of its own, its consumer is a named cursor that Redis' clients use."""

    prefix = ""
    is_writable = True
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
        for _ in range(MESSAGES):
            self.append()
        self.subscribe()

    def delete(self) -> None:
        flotilla("queue", "delete", self.name)

    def state(self) -> State | None:
        try:
            return self.look()
        except Refused:
            return None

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

    def retention(self) -> str:
        return result(self.clients.admin.describe_configs([ConfigResource("topic", self.name)]))["retention.ms"].value

    def set_config(self, key: str, value: object) -> None:
        entry = ConfigEntry(key, str(value), incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource("topic", self.name, incremental_configs=[entry])
        result(self.clients.admin.incremental_alter_configs([resource]))

    def commit(self, offset: int) -> None:
        offsets = ConsumerGroupTopicPartitions(self.consumer, [TopicPartition(self.name, 0, offset)])
        [partition] = result(self.clients.admin.alter_consumer_group_offsets([offsets])).topic_partitions
        if partition.error:
            raise Refused(partition.error)

    def is_queue(self) -> bool:
        with suppress(Refused):
            return bool(http("GET", f"/api/queues/%2F/{self.name}"))
        return False


class Topic(Log):
    def create(self) -> None:
        result(self.clients.admin.create_topics([NewTopic(self.name, 1, config={"retention.ms": str(DAY_MS)})]))

    def append(self) -> None:
        self.clients.produce(self.name)

    def delete(self) -> None:
        flotilla("topic", "rm", self.name)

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
        retention = self.retention()
        partitions = len(admin.list_topics(self.name).topics[self.name].partitions)
        start, end = (
            result(admin.list_offsets({TopicPartition(self.name, 0): spec})).offset
            for spec in (OffsetSpec.earliest(), OffsetSpec.latest())
        )
        group = result(admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(self.consumer)]))
        committed = next((partition.offset for partition in group.topic_partitions), None)
        # Redis' clients cannot name a topic of several partitions.
        consumers = self.consumers() if partitions == 1 else None
        return State(list(range(start, end)), (retention, partitions, self.is_queue()), consumers, committed=committed)


class Queue(Log):
    arguments: dict[str, str] = {}

    def create(self) -> None:
        with channel() as amqp:
            amqp.queue_declare(self.name, durable=True, arguments=self.arguments)

    def append(self) -> None:
        with channel() as amqp:
            amqp.basic_publish("", self.name, b"job", mandatory=True)

    def look(self) -> State:
        with channel() as amqp:
            count = amqp.queue_declare(self.name, passive=True).method.message_count
        described = http("GET", f"/api/queues/%2F/{self.name}")
        return State([None] * count, (described["type"], described["arguments"]), self.consumers())


class RabbitStream(Queue):
    arguments = {"x-queue-type": "stream", "x-max-age": "1D"}


class RedisStream(Log):
    def create(self) -> None:
        # Only a Redis stream takes an id of the writer's choice.
        self.clients.command("XADD", self.name, "MAXLEN", "0", "1-1", "task", "job")
        self.set_config("retention.ms", DAY_MS)

    def append(self) -> None:
        self.clients.command("XADD", self.name, "MAXLEN", "1000", "*", "task", "job")

    def look(self) -> State:
        consumers = self.consumers()
        ids = [id for id, _ in self.clients.command("XRANGE", self.name, "-", "+")]
        return State(ids, self.retention(), consumers)


class JetStream(Log):
    def create(self) -> None:
        self.clients.api(f"STREAM.CREATE.{self.name}", self.config())

    def append(self) -> None:
        self.clients.request(self.subject, "job")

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


class Bucket(JetStream):
    prefix = "KV_"

    def __init__(self, clients: Clients, stem: str) -> None:
        super().__init__(clients, stem)
        self.subject = f"$KV.{stem}.job"

    def config(self) -> dict[str, Any]:
        """What NATS' clients ask for, with a history of 64."""
        own = {"max_msgs_per_subject": 64, "allow_rollup_hdrs": True, "deny_delete": True, "discard": "new"}
        return super().config() | own | {"subjects": [f"$KV.{self.stem}.>"]}


class Sealed(JetStream):
    is_writable = False

    def fill(self) -> None:
        super().fill()
        self.clients.api(f"STREAM.UPDATE.{self.name}", self.config() | {"sealed": True})


class Strings(Log):
    """Its messages are keys. The first has the log's name: Redis' verbs reach that key, and others aim at the log."""

    NAME = "redis:strings"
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

    def look(self) -> State:
        # A verb may have made a queue or a stream of this name, which is another log.
        with suppress(Refused):
            http("DELETE", f"/api/queues/%2F/{self.name}")
        if not (value := self.clients.command("GET", self.name)):
            raise Refused("no such key")
        return State(self.keys(), (value, self.clients.command("PTTL", self.name) > 0), None)


COLUMNS: dict[str, type[Log]] = {
    "topic": Topic,
    "queue": Queue,
    "rabbitmq_stream": RabbitStream,
    "redis_stream": RedisStream,
    "jetstream_stream": JetStream,
    "bucket": Bucket,
    "redis_strings": Strings,
    "sealed": Sealed,
}

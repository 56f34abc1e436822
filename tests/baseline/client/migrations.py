"""Writes, reads and continues migrations from Kafka, NATS and Redis (storage level 6) with `flotilla migrate`.
The source of all three is a single Flotilla node, which is stored beside the cluster."""

import asyncio
import os
import subprocess
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import nats
import redis
from confluent_kafka import ConsumerGroupTopicPartitions, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

import jetstream
import redis_streams
from cluster import ADMIN, BOOTSTRAP, NATS, PATIENCE_SECONDS, batch, eventually, holds, http, now_ms
from fill_groups import commit
from fill_level3 import IN_LOG, IN_SNAPSHOT
from fill_topics import NOT_ENOUGH_REPLICAS, add_partitions, append
from transactions import read_committed

NAMES = (IN_SNAPSHOT, IN_LOG)
# Each group has the name of the topic that it reads.
TOPIC_PREFIX = "migrating-"
# A topic whose migration has finished.
RELEASED = "migrated"
COMMAND_SECONDS = 4 * PATIENCE_SECONDS


def source(protocol: str) -> str:
    return os.environ[f"SOURCE_{protocol.upper()}"]


def url(protocol: str) -> str:
    return f"{protocol}://{source(protocol)}"


def topics(name: str) -> list[str]:
    """A mirror, a topic after its cutover, and a topic after its rollback."""
    return [f"{TOPIC_PREFIX}{stage}-{name}" for stage in ("mirror", "moved", "returned")]


def buckets(name: str) -> list[str]:
    """A mirror, and a bucket after its cutover."""
    return [f"{TOPIC_PREFIX}{stage}-{name}" for stage in ("mirror", "moved")]


def read() -> dict[str, Any]:
    """The other programs read the records, groups, buckets and streams."""
    return {row["name"]: row for row in eventually(lambda: http("GET", "/v1/migrations"))["migrations"]}


@contextmanager
def started(line: str) -> Iterator[subprocess.Popen[str]]:
    """Starts `flotilla migrate` as an administrator, and kills the command at the end of the block."""
    with tempfile.NamedTemporaryFile("w") as token:
        print(os.environ["FLOTILLA_TOKEN"], file=token, flush=True)
        environment = {"FLOTILLA_ADMIN": ",".join(ADMIN), "FLOTILLA_TOKEN_FILE": token.name}
        command = [os.environ["FLOTILLA_BIN"], "migrate", *line.split()]
        with subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL, text=True) as process:
            try:
                yield process
            finally:
                process.kill()


def migrate(line: str) -> None:
    with started(line) as process:
        assert process.wait(COMMAND_SECONDS) == 0, f"flotilla migrate {line}"


def await_copied(protocol: str, logs: list[str]) -> None:
    """Waits until `run` has copied and verified these logs, and has reported that after this call."""
    called_ms = now_ms()

    def check() -> None:
        found = next((row for name, row in read().items() if name.startswith(protocol)), None)
        holds(found and found["reported_ms"] > called_ms + 1_000 and found["topics"].keys() >= set(logs), found)
        holds((found["report"]["lag"], found["report"]["lag_back"]) == (0, 0), found["report"])

    eventually(check)


class KafkaSource:
    def __init__(self) -> None:
        self.config = {"bootstrap.servers": source("kafka")}
        self.admin = AdminClient(self.config)

    def create(self, topic: str) -> None:
        """The log starts at offset 1, and has the values "1" and "2". Its end is the marker of their transaction."""
        self.admin.create_topics([NewTopic(topic, 1, 1)])[topic].result()
        producer = Producer(self.config | {"transactional.id": topic})
        producer.init_transactions(PATIENCE_SECONDS)
        producer.begin_transaction()
        for value in "012":
            producer.produce(topic, value, partition=0, timestamp=now_ms())
        producer.commit_transaction(PATIENCE_SECONDS)
        for deleted in self.admin.delete_records([TopicPartition(topic, 0, 1)]).values():
            deleted.result()

    def write(self, topic: str, value: str) -> None:
        producer = Producer(self.config)
        producer.produce(topic, value, partition=0, timestamp=now_ms())
        assert producer.flush(PATIENCE_SECONDS) == 0

    def commit(self, topic: str, offset: int) -> None:
        request = ConsumerGroupTopicPartitions(topic, [TopicPartition(topic, 0, offset)])
        self.admin.alter_consumer_group_offsets([request])[topic].result()


def position(bootstrap: str, topic: str) -> int:
    admin = AdminClient({"bootstrap.servers": bootstrap})
    request = ConsumerGroupTopicPartitions(topic, [TopicPartition(topic, 0)])
    return admin.list_consumer_group_offsets([request])[topic].result().topic_partitions[0].offset


def write(topic: str, value: str, refused: int = 0) -> int:
    return append(topic, 0, batch([(now_ms(), None, value.encode(), [])]), refused=refused)


def moving(names: list[str]) -> str:
    """The options that name these topics with their groups."""
    return " ".join(f"--topic {name} --group {name}" for name in names) + f" --source {url('kafka')}"


def fill_released() -> None:
    KafkaSource().create(RELEASED)
    with started(f"run {url('kafka')} --only {RELEASED}"):
        await_copied("kafka", [RELEASED])
    migrate(f"finish --force --source {url('kafka')}")


def fill_kafka(name: str) -> None:
    kafka = KafkaSource()
    mirror, moved, returned = topics(name)
    for topic in topics(name):
        kafka.create(topic)
        kafka.commit(topic, 2)

    with started(f"run {url('kafka')} --only {TOPIC_PREFIX}*"):
        await_copied("kafka", topics(name))
        write(mirror, "rejected", refused=NOT_ENOUGH_REPLICAS)
        migrate(f"cutover {moving([moved, returned])}")
        add_partitions(moved, 2)
        for topic in (moved, returned):
            assert write(topic, "copied back") == 4
        migrate(f"rollback {moving([returned])}")
        await_copied("kafka", topics(name))


def leave_uncopied(name: str) -> None:
    """Each direction has a record and a position that the next `run` must copy."""
    kafka = KafkaSource()
    mirror, moved, _ = topics(name)
    kafka.write(mirror, "uncopied")
    kafka.commit(mirror, 4)
    write(moved, "uncopied")
    commit(moved, 5, "", topic=moved)
    asyncio.run(put(source("nats"), buckets(name)[0], "colour", b"uncopied"))


async def put(address: str, bucket: str, key: str, value: bytes) -> int:
    """Returns the revision. Creates the bucket if necessary."""
    async with await nats.connect(f"nats://{address}", connect_timeout=PATIENCE_SECONDS, allow_reconnect=False) as client:
        store = await client.jetstream(timeout=PATIENCE_SECONDS).create_key_value(bucket=bucket)
        return await store.put(key, value)


async def get(bucket: str, key: str) -> tuple[bytes, int]:
    async with await jetstream.connect() as client:
        entry = await (await client.jetstream(timeout=PATIENCE_SECONDS).key_value(bucket)).get(key)
        return entry.value, entry.revision


def fill_nats(name: str) -> None:
    """The third revision of each bucket has replaced the second, which leaves a gap."""
    for bucket in buckets(name):
        for key, value in (("size", b"large"), ("colour", b"red"), ("colour", b"green")):
            asyncio.run(put(source("nats"), bucket, key, value))

    mirror, moved = (f"KV_{bucket}" for bucket in buckets(name))
    with started(f"run {url('nats')} --only KV_{TOPIC_PREFIX}*"):
        await_copied("nats", [mirror, moved])
        migrate(f"cutover --stream {moved} --no-rollback --source {url('nats')}")


def redis_source() -> redis.Redis:
    return redis.Redis.from_url(url("redis"), protocol=2, decode_responses=True, socket_timeout=PATIENCE_SECONDS)


def fill_redis(name: str) -> None:
    """A stream and a string after their cutover. The stream has an entry that only Flotilla has."""
    stream, string = f"redis-{TOPIC_PREFIX}{name}", f"{TOPIC_PREFIX}lock:{name}"
    redis_source().xadd(stream, {"task": "copied"}, id="1-1")
    redis_source().set(string, "ann")
    migrate(f"run {url('redis')}")
    migrate(f"cutover --stream {stream} --strings {string} --source {url('redis')}")
    redis_streams.connect().xadd(stream, {"task": "uncopied"}, id="2-1")


def fill(name: str) -> None:
    if name == IN_SNAPSHOT:
        fill_released()
    for step in (fill_kafka, fill_nats, fill_redis):
        step(name)
    if name == IN_LOG:
        for each in NAMES:
            leave_uncopied(each)


def check_read_only() -> None:
    for name in NAMES:
        mirror, _, returned = topics(name)
        for topic in (mirror, returned):
            write(topic, "rejected", refused=NOT_ENOUGH_REPLICAS)


def use_kafka() -> None:
    """Both directions continue. Then the mirrors are cut over, and the topics that had moved are rolled back."""
    mirrors, moved, _ = map(list, zip(*map(topics, NAMES)))
    with started(f"run {url('kafka')}"):
        await_copied("kafka", mirrors)
        migrate(f"cutover {moving(mirrors)}")
        migrate(f"rollback {moving(moved)}")
    migrate(f"verify --source {url('kafka')}")

    assert read_committed(mirrors) == dict.fromkeys(mirrors, ["1", "2", "uncopied"])
    assert read_committed(moved, source("kafka")) == dict.fromkeys(moved, ["1", "2", "copied back", "uncopied"])
    assert [position(BOOTSTRAP, topic) for topic in mirrors] == [4, 4]
    assert [position(source("kafka"), topic) for topic in moved] == [5, 5]


def use_nats() -> None:
    mirrors = [buckets(name)[0] for name in NAMES]
    with started(f"run {url('nats')}"):
        await_copied("nats", [f"KV_{bucket}" for bucket in mirrors])
        migrate(f"cutover --stream KV_{TOPIC_PREFIX}mirror-* --no-rollback --source {url('nats')}")
    for bucket in mirrors:
        assert asyncio.run(get(bucket, "colour")) == (b"uncopied", 4)


def use_redis() -> None:
    strings = [f"{TOPIC_PREFIX}lock:{name}" for name in NAMES]
    for string in strings:
        assert redis_streams.connect().set(string, "bob", ifeq="ann")
    options = " ".join(f"--strings {string}" for string in strings)
    migrate(f"rollback --stream redis-{TOPIC_PREFIX}* {options} --source {url('redis')}")

    for name, string in zip(NAMES, strings):
        assert [entry[0] for entry in redis_source().xrange(f"redis-{TOPIC_PREFIX}{name}")] == ["1-1", "2-1"]
        assert redis_source().get(string) == "bob"


def go_on() -> None:
    """The three migrations continue side by side, because each move waits 5 s for its application to stop. The source
    has other ports in each test, so each migration must also recognize it at a new address."""
    check_read_only()
    with ThreadPoolExecutor() as threads:
        for result in [threads.submit(step) for step in (use_kafka, use_nats, use_redis)]:
            result.result()


def finish(is_restored: bool) -> None:
    """Ends the migrations, after which each log continues at its end. A restored cluster has had no source."""
    if is_restored:
        check_read_only()
    for stored in read().values():
        migrate(f"finish --force --source {stored['source']['url']}")
    assert not read()

    copied = 0 if is_restored else 1
    for name in NAMES:
        assert [write(topic, "released") for topic in topics(name)] == [4 + copied, 6, 5]
        assert [asyncio.run(put(NATS[0], bucket, "colour", b"blue")) for bucket in buckets(name)] == [4 + copied, 4]

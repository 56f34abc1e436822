"""Follows docs/develop/from-kafka.md beside a real Apache Kafka: first its commands, then its file for MirrorMaker."""

import re

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic

from moving import NODES, PORT, follow, old_system
from testbed import REPOSITORY, WORK, Process, kafka_program, until

OLD, NEW = f"127.0.0.1:{PORT}", ",".join(node["kafka"] for node in NODES)
CLIENTS = REPOSITORY / "tests/clients"
JVM_OPTIONS = ("-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")
REPLICAS = min(3, len(NODES))
PARTITIONS, RECORDS, COMMITTED = 3, 1_000, 900


def client(kind, address, **settings):
    return kind({"bootstrap.servers": address, "log_level": 0} | settings)


def member(address, group):
    settings = {"group.id": group, "auto.offset.reset": "earliest", "enable.auto.commit": False}
    return client(Consumer, address, **settings)


def write_properties():
    recipe = re.search(r"```properties\n(.*?)```", (REPOSITORY / "docs/develop/from-kafka.md").read_text(), re.S)[1]
    # The last value of a key counts. Kafka has one broker here, where the guide assumes three.
    lines = [f"old.bootstrap.servers = {OLD}", f"new.bootstrap.servers = {NEW}"]
    lines += ["offset-syncs.topic.replication.factor = 1"]
    if REPLICAS < 3:
        topics = ["", *"config.storage. offset.storage. status.storage. checkpoints.topic. heartbeats.topic.".split()]
        lines += [f"{topic}replication.factor = {REPLICAS}" for topic in topics]
    (WORK / "mirror.properties").write_text(recipe + "\n".join(lines))


def produce(numbers):
    producer = client(Producer, OLD, **{"compression.type": "lz4", "enable.idempotence": True})
    for number in numbers:
        for partition in range(PARTITIONS):
            producer.produce("orders", str(number), f"key {number}", partition, headers=[("tenant", b"eu")])
    assert producer.flush(60) == 0


def commit(group, offset):
    consumer = member(OLD, group)
    offsets = [TopicPartition("orders", index, offset) for index in range(PARTITIONS)]
    consumer.commit(offsets=offsets, asynchronous=False)
    consumer.close()


def has_offsets(group, offset):
    consumer = member(NEW, group)
    try:
        found = consumer.committed([TopicPartition("orders", index) for index in range(PARTITIONS)], 30)
        return all(one.offset >= offset for one in found)
    except KafkaException:
        return False
    finally:
        consumer.close()


def read(address, group):
    """What a member of the group gets, by partition, up to the last record."""
    consumer, got = member(address, group), {partition: [] for partition in range(PARTITIONS)}
    consumer.subscribe(["orders"])

    def has_all():
        for record in consumer.consume(1_000, 0.5):
            if not record.error():
                parts = (int(record.value()), record.key(), record.headers(), record.timestamp())
                got[record.partition()].append(parts)
        return all(records and records[-1][0] == RECORDS - 1 for records in got.values())

    until(f"{group} has read to the end", has_all, interval_s=0)
    consumer.close()
    return got


def create_payments(admin):
    """The topic and the group that the guide moves."""
    admin.create_topics([NewTopic("payments", 1, 1)])["payments"].result()
    producer = client(Producer, OLD, **{"enable.idempotence": True})
    for value in ("book", "lamp"):
        producer.produce("payments", value)
    assert producer.flush(60) == 0

    consumer = member(OLD, "accounting")
    consumer.subscribe(["payments"])
    consumer.commit(consumer.poll(60), asynchronous=False)
    consumer.close()


with old_system(CLIENTS / "peer-kafka", "--port", str(PORT), "--controller-port", str(PORT + 1), "--data", WORK):
    admin = client(AdminClient, OLD)
    create_payments(admin)
    follow("from-kafka.md", "kafka1:9092")

    admin.create_topics([NewTopic("orders", PARTITIONS, 1, config={"retention.ms": "86400000"})])["orders"].result()
    # MirrorMaker notes ten offsets at a time and skips the others. It moves no group that is behind the first note.
    produce([0])
    commit("billing", 1)
    commit("finished", 1)

    write_properties()
    mirror_maker = kafka_program("org.apache.kafka.connect.mirror.MirrorMaker", *JVM_OPTIONS)
    process = Process("mirror-maker", [*mirror_maker, "mirror.properties", "--clusters", "new"])
    until("the group has arrived", lambda: has_offsets("billing", 0), interval_s=2)
    produce(range(1, RECORDS))
    commit("billing", COMMITTED)
    commit("finished", RECORDS)
    until("the group without lag is at the end", lambda: has_offsets("finished", RECORDS), interval_s=2)
    process.stop()

    originals = read(OLD, "everything")
    assert read(NEW, "everything") == originals
    for partition, records in read(NEW, "billing").items():
        assert 0 < records[0][0] <= COMMITTED and records == originals[partition][records[0][0]:], records[0]

    admin = client(AdminClient, NEW)
    [configs] = admin.describe_configs([ConfigResource("topic", "orders")]).values()
    assert configs.result()["retention.ms"].value == "86400000"

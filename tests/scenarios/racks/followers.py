"""Kafka consumers with `client.rack` read from a node in that rack (KIP-392). The nodes' metrics show who served."""

import asyncio
import json
import re
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import nats
import pika
import redis
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from testbed import (TIMEOUT_S, Hosts, Process, Servers, get, kafka_program, new_path, run_scenarios, scenario, session,
                     until)

HERE = Path(__file__).resolve().parent
RACKS = {1: "a", 2: "b", 3: "c", 4: "c"}
PARTITIONS = 6


class Cluster(Servers):
    """Nodes 1 to 3. Node 4 can join later."""

    def __init__(self) -> None:
        hosts = Hosts(new_path("cluster"), count=len(RACKS))
        super().__init__(hosts, "--set=kafka.fetch_from_followers=true", "--set=storage.retention_check=1s")
        self.grow(1, 2, 3)

    def grow(self, *nodes: int) -> None:
        for node in nodes:
            self.add(node, f"--set=rack={RACKS[node]}")
        self.await_health()

    def await_health(self) -> None:
        self.await_ready()
        self.cli("cluster", "health", "--wait", f"--timeout={TIMEOUT_S}s")

    def metric(self, name: str) -> dict[int, int]:
        """The value on each running node."""
        pattern = rf"(?m)^flotilla_{re.escape(name)} (\d+)"
        return {node["id"]: sum(map(int, re.findall(pattern, get(f"{node['admin']}/metrics", TIMEOUT_S) or "")))
                for node in self.nodes if not self.processes[node["id"]].is_stopped}

    def grown(self, name: str, before: dict[int, int]) -> set[int]:
        return {node for node, value in self.metric(name).items() if value > before[node]}


class Orders:
    """A topic of consecutive numbers, with a consumer group of each client."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.groups: dict[str, list[Process]] = {"java": [], "librdkafka": []}
        self.written = 0
        cluster.cli("topic", "create", "orders", f"--partitions={PARTITIONS}")
        self.producer = Producer(cluster.kafka_config | {"enable.idempotence": True})
        for group in self.groups:
            with closing(Consumer(cluster.kafka_config | {"group.id": group})) as consumer:
                starts = [TopicPartition("orders", partition, 0) for partition in range(PARTITIONS)]
                consumer.commit(offsets=starts, asynchronous=False)

    def join(self, rack: str) -> None:
        java = kafka_program(HERE / "Member.java", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xmx128m")
        commands = {"java": java, "librdkafka": [sys.executable, HERE / "member.py"]}
        for group, command in commands.items():
            self.groups[group].append(Process(f"{group}-{rack}", [*command, self.cluster.bootstrap, rack]))
        until(f"the members in rack {rack} read", lambda: self.write_and_read() and
              all(members[-1].find("record ") for members in self.groups.values()))

    def write(self, rounds: int) -> None:
        """Does not wait for acknowledgements, so that a fault can hit records in flight."""
        for _ in range(rounds * PARTITIONS):
            self.producer.produce("orders", str(self.written), partition=self.written % PARTITIONS)
            self.written += 1
            time.sleep(0.002)

    def numbers(self, group: str) -> list[int]:
        return [int(number) for member in self.groups[group] for number in member.find(r"record \d+ (\d+)\n")]

    def write_and_read(self) -> set[int]:
        """Returns the nodes that served the new records."""
        fetched = 'fetched_bytes_total{topic="orders"}'
        before = self.cluster.metric(fetched)
        self.write(20)
        until(f"both groups have all {self.written} records",
              lambda: all(set(self.numbers(group)) == set(range(self.written)) for group in self.groups))
        return self.cluster.grown(fetched, before)

    def await_local_reads(self, nodes: set[int]) -> None:
        def are_local() -> bool:
            remote = self.cluster.metric("cross_rack_fetched_bytes_total")
            followed = self.cluster.metric("follower_fetched_bytes_total")
            return (all(self.write_and_read() == nodes for _ in range(3))
                    and not self.cluster.grown("cross_rack_fetched_bytes_total", remote)
                    and bool(self.cluster.grown("follower_fetched_bytes_total", followed)))

        until(f"only the nodes {nodes} serve, each its own rack", are_local)


@scenario
def consumers_read_locally_through_kills_and_rebalances() -> None:
    cluster = Cluster()
    orders = Orders(cluster)
    orders.join("c")
    orders.await_local_reads({3})

    for node in (1, 3):
        orders.write(20)
        cluster.processes[node].kill()
        orders.write_and_read()
        if node != 3:
            orders.await_local_reads({3})
        cluster.processes[node].start()
        cluster.await_health()
        orders.await_local_reads({3})

    cluster.cli("node", "drain", 3, "--watch")
    until("the drained node serves nothing", lambda: 3 not in orders.write_and_read())
    cluster.cli("node", "undrain", 3)
    orders.await_local_reads({3})

    cluster.grow(4)
    with ThreadPoolExecutor() as threads:
        rebalance = threads.submit(cluster.cli, "rebalance", "apply", "--watch")
        until("the replicas have moved", lambda: orders.write_and_read() and rebalance.done())
        rebalance.result()
    partitions = json.loads(cluster.cli("topic", "describe", "orders", "-o", "json"))["partitions"]
    in_rack = {node for partition in partitions for node in partition["replicas"] if RACKS[node] == "c"}
    assert 4 in in_rack, partitions
    orders.await_local_reads(in_rack)
    cluster.await_health()

    orders.join("a")
    cluster.processes[2].kill()
    orders.write_and_read()
    remote = "cross_rack_fetched_bytes_total"

    def both_racks_are_local() -> bool:
        before = cluster.metric(remote)
        return {RACKS[node] for node in orders.write_and_read()} == {"a", "c"} and not cluster.grown(remote, before)

    until("the members of both racks read locally", both_racks_are_local)


def read_all(cluster: Cluster, topic: str, rack: str) -> list[tuple[Any, ...]]:
    """The committed records of the first partition, from offset 0 or else from the log start."""
    config = {"group.id": "unused", "client.rack": rack, "enable.auto.commit": False, "enable.partition.eof": True,
              "auto.offset.reset": "earliest", "fetch.wait.max.ms": 50}
    records = []
    with closing(Consumer(cluster.kafka_config | config)) as consumer:
        consumer.assign([TopicPartition(topic, 0, 0)])
        while not (record := consumer.poll(TIMEOUT_S)).error():
            records.append((record.offset(), record.key(), record.value(), record.headers(), record.timestamp()))
        assert record.error().code() == KafkaError._PARTITION_EOF, record.error()
    return records


def assert_follower_agrees(cluster: Cluster, topic: str, offsets: list[int]) -> None:
    until(f"the leader of {topic} has {offsets}", lambda: [one[0] for one in read_all(cluster, topic, "")] == offsets)
    expected = read_all(cluster, topic, "")

    def is_served_by_follower() -> bool:
        follower = json.loads(cluster.cli("topic", "describe", topic, "-o", "json"))["partitions"][0]["leader"] % 3 + 1
        before = cluster.metric("follower_fetched_bytes_total")
        assert read_all(cluster, topic, RACKS[follower]) == expected
        return cluster.grown("follower_fetched_bytes_total", before) == {follower}

    until(f"a follower serves the same records of {topic}", is_served_by_follower)


@scenario
def followers_serve_every_kind_of_log() -> None:
    cluster = Cluster()
    for topic in ("trimmed", "transactions"):
        cluster.cli("topic", "create", topic, "--partitions=1")
    cluster.cli("topic", "create", "compacted", "--partitions=1", "--config=cleanup.policy=compact",
                "--config=max.compaction.lag.ms=100")
    producer = Producer(cluster.kafka_config)
    for number in range(10):
        for topic in ("trimmed", "compacted"):
            producer.produce(topic, str(number), key=str(min(number, 1)))
        producer.flush()
    admin = AdminClient(cluster.kafka_config)
    for deleted in admin.delete_records([TopicPartition("trimmed", 0, 8)]).values():
        deleted.result()

    transactional = Producer(cluster.kafka_config | {"transactional.id": "writer", "transaction.timeout.ms": 600_000})
    transactional.init_transactions()
    # The last transaction stays open.
    for end in (transactional.abort_transaction, transactional.commit_transaction, transactional.flush):
        transactional.begin_transaction()
        transactional.produce("transactions", "value")
        transactional.flush()
        end()

    redis.Redis(*cluster.address("redis")).xadd("entries", {"field": "value"})
    with pika.BlockingConnection(pika.ConnectionParameters(*cluster.address("amqp"))) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        for kind in ("quorum", "stream"):
            channel.queue_declare(kind, durable=True, arguments={"x-queue-type": kind})
            channel.basic_publish("", kind, b"body")
    asyncio.run(write_jetstream(cluster))

    logs = {"trimmed": [8, 9], "compacted": [0, 9], "transactions": [2]}
    logs |= dict.fromkeys(("entries", "quorum", "stream", "events", "KV_bucket"), [0])
    until("the partitions sleep", lambda: min(cluster.metric("quiescent_groups").values()) >= len(logs))
    for topic, offsets in logs.items():
        assert_follower_agrees(cluster, topic, offsets)


async def write_jetstream(cluster: Cluster) -> None:
    async with await nats.connect(cluster.nodes[0]["nats"]) as connection:
        jetstream = connection.jetstream(timeout=TIMEOUT_S)
        await jetstream.add_stream(name="events", subjects=["events"])
        await jetstream.publish("events", b"body")
        bucket = await jetstream.create_key_value(bucket="bucket")
        await bucket.put("key", b"value")


with session():
    run_scenarios()

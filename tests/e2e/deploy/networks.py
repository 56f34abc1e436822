"""Kafka clients on two networks, each of which reaches only its own listener, share a group through a killed node."""

import os
import socket
from collections.abc import Callable

from common import TIMEOUT_S
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from testbed import BINARY, WORK, DevCluster, run, session, until
from testbed.network import BRIDGE, GATEWAY, add_host, entered, isolate

NODES = 3
PARTITIONS = 6
INSIDE = (BRIDGE, 19092)
OUTSIDE = (GATEWAY, 29092)
SETTINGS = [
    "insecure=true",
    "cluster.secret=the secret of two networks",
    f"listeners.kafka_extra=inside://{BRIDGE}:{INSIDE[1]},outside://{GATEWAY}:{OUTSIDE[1]}",
]


class Side:
    """A producer and a member of the group. Both use TLS, and check the address in each node's certificate."""

    def __init__(self, namespace: str, own: tuple[str, int], other: tuple[str, int]) -> None:
        self.name = namespace
        self.read: set[str] = set()
        addresses = {f"{own[0]}:{own[1] + node}" for node in range(NODES)}
        bootstrap = ",".join(addresses)
        settings = {"bootstrap.servers": bootstrap, "security.protocol": "ssl", "ssl.ca.location": f"{WORK}/ca.pem"}
        member = {"group.id": "shared", "auto.offset.reset": "earliest", "heartbeat.interval.ms": 500}
        with entered(namespace), socket.socket() as probe:
            assert probe.connect_ex(other) != 0, f"{namespace} reaches the other listener"
            run(BINARY, "topic", "describe", "orders", "-b", bootstrap)
            self.producer = Producer(settings | {"enable.idempotence": True})
            self.consumer = Consumer(settings | member | {"auto.commit.interval.ms": 200})
            self.consumer.subscribe(["orders"])

        def told() -> set[str]:
            return {f"{node.host}:{node.port}" for node in self.producer.list_topics(timeout=60).brokers.values()}

        until(f"{namespace} is told its own addresses", lambda: told() == addresses, interval_s=0.1)

    def send(self, phase: str) -> set[str]:
        values = [f"{phase} {self.name} {partition}" for partition in range(PARTITIONS)]
        for partition, value in enumerate(values):
            self.producer.produce("orders", value, partition=partition)
        return set(values)

    def poll(self) -> None:
        for record in self.consumer.consume(100, 0.05):
            assert not record.error(), record.error()
            self.read.add(record.value().decode())

    def committed(self) -> int:
        partitions = [TopicPartition("orders", partition) for partition in range(PARTITIONS)]
        try:
            return sum(max(found.offset, 0) for found in self.consumer.committed(partitions, timeout=5))
        except KafkaException:
            return 0


def share(sides: list[Side], phase: str) -> None:
    """Both sides write to every partition. Each member reads some of it, and the group commits all of it."""

    def holds(condition: Callable[[], bool]) -> bool:
        for side in sides:
            side.poll()
        return condition()

    def is_balanced() -> bool:
        return all(len(side.consumer.assignment()) == PARTITIONS // 2 for side in sides)

    until("each member has half of the partitions", lambda: holds(is_balanced), interval_s=0)
    sent = sides[0].send(phase) | sides[1].send(phase)
    until(f"all is read {phase} the kill", lambda: holds(lambda: sent <= sides[0].read | sides[1].read), interval_s=0)
    assert all(side.read & sent for side in sides), "one member has read everything"
    total = len(sides[0].read | sides[1].read)
    until("all is committed", lambda: holds(lambda: all(side.committed() >= total for side in sides)), interval_s=0)


def main() -> None:
    isolate()
    os.environ["FLOTILLA_CONTEXTS"] = f"{WORK}/contexts.toml"
    inside, outside = add_host(1), add_host(2, GATEWAY)
    cluster = DevCluster(NODES, f"--data={WORK}/data", settings=SETTINGS, ports={})
    run(BINARY, "tls", "init", f"--token-file={WORK}/data/node-1/admin.token")
    (WORK / "ca.pem").write_text(run(BINARY, "tls", "ca"))
    run(BINARY, "cluster", "config", "set", "group.initial.rebalance.delay.ms=0")
    with entered(outside):
        run(BINARY, "topic", "create", "orders", "-p", str(PARTITIONS), "-b", f"{GATEWAY}:{OUTSIDE[1]}")

    sides = [Side(inside, INSIDE, OUTSIDE), Side(outside, OUTSIDE, INSIDE)]
    share(sides, "before")

    admin = AdminClient({"bootstrap.servers": "127.0.0.1:9092"})
    coordinator = admin.describe_consumer_groups(["shared"])["shared"].result().coordinator.id
    cluster.control("kill", coordinator)
    share(sides, "after")

    for side in sides:
        assert side.producer.flush(60) == 0
        side.consumer.close()


if __name__ == "__main__":
    with session(TIMEOUT_S):
        main()

"""The cases of topics and consumer groups. Thousands of groups and members are made by raw requests, since a client is one member."""

import socket
import struct

from confluent_kafka import OFFSET_END, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from cluster import PATIENCE, Cluster
from testbed import until

OFFSET_COMMIT, FIND_COORDINATOR, CONSUMER_GROUP_HEARTBEAT = 8, 10, 68


def string(text: str) -> bytes:
    return struct.pack(">h", len(text)) + text.encode()


def compact(text: str) -> bytes:
    return bytes([len(text) + 1]) + text.encode()


class Coordinator:
    """A connection to the only node, once it coordinates groups."""

    def __init__(self, cluster: Cluster) -> None:
        self.stream = socket.create_connection(cluster.address("kafka"), PATIENCE).makefile("rwb")
        until("groups have a coordinator", lambda: self.ask(FIND_COORDINATOR, 0, [string("g")])[0][:2] == b"\0\0")
        cluster.settle()

    def ask(self, key: int, version: int, bodies: list[bytes]) -> list[bytes]:
        for body in bodies:
            request = struct.pack(">hhi", key, version, 0) + string("growth") + body
            self.stream.write(struct.pack(">i", len(request)) + request)
        self.stream.flush()
        return [self.stream.read(struct.unpack(">i", self.stream.read(4))[0])[4:] for _ in bodies]

    def commit(self, groups: list[str]) -> None:
        """Commits offset 0 of partition 0 of the topic `t` for each group."""
        no_member = struct.pack(">i", -1) + string("")
        offsets = struct.pack(">qi", -1, 1) + string("t") + struct.pack(">iiq", 1, 0, 0) + string("")
        for response in self.ask(OFFSET_COMMIT, 2, [string(group) + no_member + offsets for group in groups]):
            check("OffsetCommit", response[-2:])

    def join(self, member: str) -> None:
        """Joins the group `g` by the consumer protocol (KIP-848), subscribed to the topic `t`."""
        no_tags, null, none_of, one_of = b"\0", b"\0", b"\1", b"\2"
        who = compact("g") + compact(member) + struct.pack(">i", 0) + null + null
        body = no_tags + who + struct.pack(">i", PATIENCE * 1000) + one_of + compact("t") + null + none_of + no_tags
        check("ConsumerGroupHeartbeat", self.ask(CONSUMER_GROUP_HEARTBEAT, 0, [body])[0][5:7])


def check(request: str, code: bytes) -> None:
    if code != b"\0\0":
        raise RuntimeError(f"{request} failed with error {struct.unpack('>h', code)[0]}")


def create(cluster: Cluster, partitions: int) -> AdminClient:
    admin = AdminClient({"bootstrap.servers": cluster.kafka})
    admin.create_topics([NewTopic("t", partitions)])["t"].result()
    return admin


def one_group(cluster: Cluster, size: int) -> None:
    create(cluster, partitions=1)
    coordinator = Coordinator(cluster)
    groups = [f"g{number}" for number in range(size)]
    for start in range(0, size, 500):
        coordinator.commit(groups[start : start + 500])
    described = groups[:50]
    with cluster.measure("describe", len(described)):
        for group in described:
            cluster.cli("group", "describe", group)


def members(cluster: Cluster, size: int) -> None:
    create(cluster, partitions=1000)
    coordinator = Coordinator(cluster)
    with cluster.measure("join", size):
        for number in range(size):
            coordinator.join(f"member-{number}")


def delete_records(cluster: Cluster, size: int) -> None:
    admin = create(cluster, partitions=1)
    cluster.settle()
    producer = Producer({"bootstrap.servers": cluster.kafka, "linger.ms": 0})
    with cluster.measure("round", size):
        for produced in range(1, size + 1):
            producer.produce("t", b"x", partition=0)
            producer.flush()
            [deletion] = admin.delete_records([TopicPartition("t", 0, OFFSET_END)]).values()
            if deletion.result().low_watermark != produced:
                raise RuntimeError(f"the log does not start at {produced} after as many rounds")

"""Writes, reads and continues share groups (storage level 5). The requests are encoded here, because a client library
decides by itself how many records it acquires, and leaves its group when it closes."""

import struct
import subprocess
from io import BytesIO
from typing import Any

from kafka.protocol.admin import DeleteGroupsRequest
from kafka.protocol.schemas.fields.codecs import UnsignedVarInt32

import redis_streams
from cluster import GROUP, Connection, Metadata, ask, batch, coordinator, eventually, good, holds, http
from fill_groups import LONGEST_MS, coordinated, short, topic_id
from fill_topics import alter, append, create, some

HEARTBEAT, FETCH, ACKNOWLEDGE = 76, 78, 79
ACCEPT, RELEASE, REJECT = 1, 2, 3
MEMBER = "ann"
# The epoch that the first member of a new group gets.
MEMBER_EPOCH = 1


def unpack(response: BytesIO, layout: str) -> tuple[Any, ...]:
    return struct.unpack(layout, response.read(struct.calcsize(layout)))


def length(response: BytesIO) -> int:
    """Reads the length of a compact string or array. Null counts as empty."""
    return max(UnsignedVarInt32.decode(response) - 1, 0)


def check(response: BytesIO) -> None:
    """Reads an error code and its message."""
    good(*unpack(response, ">h"), response.read(length(response)))


def heartbeat(group: str, topic: str, epoch: int) -> int:
    """Returns the member's new epoch. The epoch 0 joins the group, and -1 leaves it."""

    def once() -> int:
        body = short(group) + short(MEMBER) + struct.pack(">i", epoch) + short(None) + b"\x02" + short(topic) + b"\x00"
        response = BytesIO(Connection(coordinator(group)).ask_encoded(HEARTBEAT, 1, body))
        check(response)
        response.read(length(response))
        return unpack(response, ">i")[0]

    return eventually(once)


class Session:
    """A share session on partition 0 of a topic."""

    def __init__(self, group: str, topic: str) -> None:
        self.group = group
        self.topic_id = topic_id(topic)
        self.connection = Connection(Metadata().leader(topic, 0))
        self.epoch = 0
        # The delivery count of each acquired offset.
        self.acquired: dict[int, int] = {}

    def ask(self, key: int, fields: bytes) -> BytesIO:
        body = short(self.group) + short(MEMBER) + struct.pack(">i", self.epoch) + fields + b"\x00"
        response = BytesIO(self.connection.ask_encoded(key, 1, body))
        check(response)
        self.epoch += 1
        return response

    def topics(self, verdicts: dict[int, int]) -> bytes:
        """Encodes one topic with one partition and its acknowledgements."""
        batches = [struct.pack(">qqbbx", offset, offset, 2, verdict) for offset, verdict in sorted(verdicts.items())]
        return struct.pack(">b16sbib", 2, self.topic_id, 2, 0, len(batches) + 1) + b"".join(batches) + b"\x00\x00"

    def fetch(self, count: int) -> None:
        # The longest wait, the least and the most bytes, the most records, and the size of a batch.
        limits = struct.pack(">5i", 500, 1, 1 << 20, count, count)
        response = self.ask(FETCH, limits + self.topics({}) + b"\x01")
        unpack(response, ">i")  # The duration of the locks.
        if not length(response):
            return

        unpack(response, ">16sbi")  # The topic and the partition.
        check(response)
        check(response)
        unpack(response, ">iix")  # The leader and its epoch.
        response.read(length(response))  # The records.
        for _ in range(length(response)):
            first, last, deliveries = unpack(response, ">qqhx")
            self.acquired |= dict.fromkeys(range(first, last + 1), deliveries)

    def close(self, verdicts: dict[int, int]) -> None:
        """Acknowledges these offsets and ends the session, which releases the other acquired records."""
        self.epoch = -1
        response = self.ask(ACKNOWLEDGE, self.topics(verdicts))
        unpack(response, ">b16sbi")
        check(response)


def acquire(group: str, topic: str, deliveries: dict[int, int]) -> Session:
    """Opens a session, and checks that it acquires exactly these offsets with these delivery counts."""

    def begin() -> Session:
        opened = Session(group, topic)
        opened.fetch(len(deliveries))
        return opened

    def complete() -> None:
        if len(session.acquired) < len(deliveries):
            session.fetch(len(deliveries) - len(session.acquired))
        holds(len(session.acquired) >= len(deliveries), f"{group} has acquired only {session.acquired}")

    session = eventually(begin)
    eventually(complete)
    assert session.acquired == deliveries, f"{group}: {session.acquired}"
    return session


def count_dead_letters(topic: str) -> int:
    return redis_streams.connect().xlen(f"dlq.{topic}")


def fill(name: str) -> None:
    """A group with a member and with accepted, released, rejected and unread records, and a group that was deleted."""
    group, topic = coordinated("share", name), f"jobs-{name}"
    create(topic)
    create(f"dlq.{topic}", errors_deadletterqueue_group_enable="true")
    for record in some(8, keys=8):
        append(topic, 0, batch([record]))

    configs = {
        "share.auto.offset.reset": "earliest",
        "share.delivery.count.limit": "9",
        "share.isolation.level": "read_committed",
        "share.record.lock.duration.ms": str(LONGEST_MS),
        "share.session.timeout.ms": str(LONGEST_MS),
        "errors.deadletterqueue.topic.name": f"dlq.{topic}",
        "errors.deadletterqueue.copy.record.enable": "true",
    }
    for key, value in configs.items():
        alter(group, key, value, GROUP)
    assert heartbeat(group, topic, 0) == MEMBER_EPOCH
    acquire(group, topic, dict.fromkeys(range(5), 1)).close({0: ACCEPT, 1: RELEASE, 2: REJECT, 3: ACCEPT})
    eventually(lambda: holds(count_dead_letters(topic) == 1, "the dead letter has not arrived"))

    deleted = coordinated("deleted-share", name)
    alter(deleted, "share.auto.offset.reset", "earliest", GROUP)
    heartbeat(deleted, topic, 0)
    acquire(deleted, topic, {0: 1}).close({0: ACCEPT})
    heartbeat(deleted, topic, -1)
    response = ask(coordinator(deleted), DeleteGroupsRequest(version=1, groups_names=[deleted]))
    good(response.results[0].error_code, deleted)


def hold(name: str) -> None:
    """Acquires a record and keeps it until the node stops. `cat` inherits the connection, and exits when it closes."""
    socket = acquire(coordinated("share", name), f"jobs-{name}", {1: 2}).connection.socket
    socket.setblocking(True)
    subprocess.Popen(["cat"], stdin=socket.fileno(), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


def read() -> dict[str, Any]:
    """The groups and their members. level4.py reads the state of each record from the groups' cursors."""

    def group(row: dict[str, Any]) -> dict[str, Any]:
        holds(not row["lag_partial"], f"a leader has not reported the lag of {row['group']}")
        starts = {partition["topic"]: partition["committed"] for partition in row["partitions"]}
        return {"start_offsets": starts, **{key: row[key] for key in ("state", "members", "lag")}}

    def groups() -> dict[str, Any]:
        return {row["group"]: group(row) for row in http("GET", "/v1/groups") if row["protocol"] == "share"}

    return eventually(groups)


def go_on(name: str) -> None:
    group, topic = coordinated("share", name), f"jobs-{name}"
    assert heartbeat(group, topic, MEMBER_EPOCH) == MEMBER_EPOCH

    # The delivery of offset 1 that the node's stop interrupted does not count.
    last = append(topic, 0, batch(some(1)))
    deliveries = {1: 2, 4: 2} | dict.fromkeys(range(5, last + 1), 1)
    acquire(group, topic, deliveries).close(dict.fromkeys(deliveries, ACCEPT))

    http("POST", f"/v1/cursors/{topic}/{group}/redrive", {})
    before = count_dead_letters(topic)
    acquire(group, topic, {2: 1}).close({2: REJECT})
    eventually(lambda: holds(count_dead_letters(topic) == before + 1, "the dead letter has not arrived"))

"""Consumer groups in every state that a shard of coordinators keeps. Members are heard of no more once this program ends, and stay, since their sessions
are as long as Kafka's protocol allows."""

import struct
import uuid
from base64 import urlsafe_b64decode

from kafka.protocol.consumer import (
    JoinGroupRequest,
    LeaveGroupRequest,
    OffsetCommitRequest,
    OffsetDeleteRequest,
    SyncGroupRequest,
)
from kafka.protocol.consumer.metadata import ConsumerProtocolAssignment, ConsumerProtocolSubscription
from kafka.protocol.admin import DeleteGroupsRequest

from cluster import Connection, ask, coordinator, eventually, good, holds, http
from fill_level3 import IN_SNAPSHOT
from fill_topics import add_partitions, create, delete

SHARDS = 8
LONGEST_MS = 2**31 - 1
SHORT_MS = 300
TOPIC = "read"
HEARTBEAT = 68


def in_shard(name: str, shard: int) -> str:
    """`name` with the number that brings it to a shard, by Java's hash of a text."""
    number = 0
    while True:
        found = f"{name}-{number}"
        value = 0
        for letter in found:
            value = (31 * value + ord(letter)) & 0xFFFFFFFF
        if (value & 0x7FFFFFFF) % SHARDS == shard:
            return found
        number += 1


def coordinated(prefix: str, name: str) -> str:
    """A group id or transactional id. That of IN_SNAPSHOT belongs to shard 0, which takes a snapshot in `groups`."""
    return in_shard(f"{prefix}-{name}", 0 if name == IN_SNAPSHOT else 1)


class Member:
    """A member of the classic protocol, with a connection of its own."""

    def __init__(self, group: str, instance: str | None = None, session: int = LONGEST_MS, rebalance: int = LONGEST_MS) -> None:
        self.group, self.instance, self.session, self.rebalance = group, instance, session, rebalance
        self.id, self.generation = "", -1

    def begin(self) -> None:
        """Asks to join, and does not wait."""
        self.connection = eventually(lambda: Connection(coordinator(self.group)))
        subscription = ConsumerProtocolSubscription(version=1, topics=[TOPIC], user_data=b"", owned_partitions=[])
        protocols = [("range", bytes(subscription.encode(version=1)))]
        self.connection.send(
            JoinGroupRequest(
                version=5 if self.instance else 3,
                group_id=self.group,
                session_timeout_ms=self.session,
                rebalance_timeout_ms=self.rebalance,
                member_id=self.id,
                group_instance_id=self.instance,
                protocol_type="consumer",
                protocols=protocols,
            )
        )

    def joined(self) -> "Member":
        answer = self.connection.receive()
        good(answer.error_code, f"join {self.group}")
        self.id, self.generation, self.leads = answer.member_id, answer.generation_id, answer.leader == answer.member_id
        return self

    def join(self) -> "Member":
        def once() -> "Member":
            self.begin()
            return self.joined()

        return eventually(once)

    def sync(self, *others: "Member") -> "Member":
        """Takes its share; as the leader it gives each member one partition."""
        everybody = [self, *others] if self.leads else []
        shares = []
        for number, member in enumerate(everybody):
            share = ConsumerProtocolAssignment(version=1, assigned_partitions=[(TOPIC, [number])], user_data=b"")
            shares.append((member.id, bytes(share.encode(version=1))))
        answer = self.connection.ask(
            SyncGroupRequest(
                version=3, group_id=self.group, generation_id=self.generation, member_id=self.id,
                group_instance_id=self.instance, assignments=shares,
            )  # fmt: skip
        )
        good(answer.error_code, f"sync {self.group}")
        return self

    def leave(self) -> None:
        answer = self.connection.ask(LeaveGroupRequest(version=1, group_id=self.group, member_id=self.id))
        good(answer.error_code, f"leave {self.group}")


def commit(group: str, offset: int, metadata: str, member: Member | None = None, partition: int = 0, topic: str = TOPIC) -> None:
    """Commits an offset, for a member or for nobody."""

    def once() -> None:
        answer = ask(
            coordinator(group),
            OffsetCommitRequest(
                version=7,
                group_id=group,
                generation_id_or_member_epoch=member.generation if member else -1,
                member_id=member.id if member else "",
                group_instance_id=member.instance if member else None,
                topics=[(topic, [(partition, offset, 1, metadata)])],
            ),
        )
        good(answer.topics[0].partitions[0].error_code, f"commit of {group}")

    eventually(once)


def short(value: str | None) -> bytes:
    """A text as flexible versions have it."""
    if value is None:
        return b"\x00"
    assert len(value) < 126
    return bytes([len(value.encode()) + 1]) + value.encode()


class Modern:
    """A member of the consumer protocol (KIP-848), whose heartbeat kafka-python does not have."""

    def __init__(self, group: str) -> None:
        self.group, self.id, self.epoch = group, str(uuid.uuid4()), 0

    def beat(self, *owned: int) -> "Modern":
        """Tells what it subscribes to and which partitions it owns."""

        def once() -> None:
            spots = b"\x01"
            if owned:
                numbers = b"".join(struct.pack(">i", number) for number in owned)
                spots = b"\x02" + topic_id(TOPIC) + bytes([len(owned) + 1]) + numbers + b"\x00"
            body = short(self.group) + short(self.id) + struct.pack(">i", self.epoch) + short(None) + short(None)
            body += struct.pack(">i", LONGEST_MS) + b"\x02" + short(TOPIC) + short(None) + short("uniform") + spots + b"\x00"
            answer = Connection(coordinator(self.group)).ask_encoded(HEARTBEAT, 1, body)
            (error,) = struct.unpack_from(">h", answer)
            good(error, f"heartbeat of {self.group}: {answer[2:]!r}")
            at = 2
            for _ in ("error message", "member id"):
                at += max(answer[at], 1)
            (self.epoch,) = struct.unpack_from(">i", answer, at)

        eventually(once)
        return self


def topic_id(topic: str) -> bytes:
    told = next(row["id"] for row in http("GET", "/v1/topics") if row["name"] == topic)
    return urlsafe_b64decode(told + "==")


def await_members(group: str, count: int) -> None:
    """Waits until so many have joined, or asked to."""

    def check() -> None:
        found = next(row for row in http("GET", "/v1/groups") if row["group"] == group)
        holds(len(found["members"]) == count, found)

    eventually(check)


def kept(shard: int) -> None:
    """Groups that stay: one in each state."""
    name = in_shard("offsets", shard)
    for partition in range(2):
        commit(name, 7 + partition, f"read by hand {partition} é", None, partition)
    stable = Member(in_shard("stable", shard), "static").join().sync()
    commit(stable.group, 3, "by a member", stable)
    # Both have joined, and nobody assigns.
    first, second = Member(in_shard("syncing", shard)).join(), Member(in_shard("syncing", shard))
    second.begin()
    await_members(first.group, 2)
    first.join()
    second.joined()
    # The first does not come back to join the second.
    waited = Member(in_shard("joining", shard)).join().sync()
    commit(waited.group, 5, "", waited)
    waits = Member(waited.group)
    waits.begin()
    await_members(waits.group, 2)
    # The first owns everything and does not give up what the second shall have.
    modern = in_shard("modern", shard)
    first_modern = Modern(modern).beat().beat(0, 1)
    Modern(modern).beat()
    first_modern.beat(0, 1)
    mixed = Member(in_shard("mixed", shard)).join().sync()
    Modern(mixed.group).beat()


def outlived(shard: int) -> None:
    """Offsets that end by themselves: one has a time of its own, the topic of the other is deleted."""
    aged, topic = in_shard("aged", shard), f"outlived-{shard}"
    answer = ask(
        coordinator(aged),
        OffsetCommitRequest(
            version=2, group_id=aged, generation_id_or_member_epoch=-1, member_id="", retention_time_ms=SHORT_MS,
            topics=[(TOPIC, [(0, 1, "")])],
        ),  # fmt: skip
    )
    good(answer.topics[0].partitions[0].error_code, aged)
    create(topic, 1)
    orphaned = in_shard("orphaned", shard)
    commit(orphaned, 1, "", topic=topic)
    delete(topic)

    def check() -> None:
        left = [row for row in http("GET", "/v1/groups") if row["group"] in (aged, orphaned) and row["partitions"]]
        holds(not left, left)

    eventually(check)


def gone(shard: int) -> None:
    """What happens to groups, one command of a shard after the other."""
    outlived(shard)
    Member(in_shard("left", shard)).join().sync().leave()
    Member(in_shard("expired", shard), session=SHORT_MS).join().sync()
    # Nobody syncs in time; nobody joins again in time.
    Member(in_shard("unsynced", shard), rebalance=SHORT_MS).join()
    Member(in_shard("unjoined", shard), rebalance=SHORT_MS).join().sync()
    Member(in_shard("unjoined", shard), rebalance=SHORT_MS).join()
    name = in_shard("removed", shard)
    commit(name, 1, "")
    answer = ask(coordinator(name), OffsetDeleteRequest(version=0, group_id=name, topics=[(TOPIC, [(0,)])]))
    good(answer.error_code, name)
    commit(name, 1, "")
    answer = ask(coordinator(name), DeleteGroupsRequest(version=1, groups_names=[name]))
    good(answer.results[0].error_code, name)


def many(group: str, rounds: int) -> None:
    """So many commits that the shard takes a snapshot and forgets its log: a node answers one request of a connection after the other."""
    connections = [eventually(lambda: Connection(coordinator(group))) for _ in range(64)]
    for offset in range(rounds):
        for partition, connection in enumerate(connections):
            spots = [(TOPIC, [(partition % 2, offset, 1, "")])]
            connection.send(
                OffsetCommitRequest(
                    version=7, group_id=group, generation_id_or_member_epoch=-1, member_id="", group_instance_id=None, topics=spots
                )  # fmt: skip
            )
        for connection in connections:
            good(connection.receive().topics[0].partitions[0].error_code, group)


def groups() -> None:
    create(TOPIC, 2)
    kept(0)
    gone(0)
    many(in_shard("many", 0), 190)
    kept(1)
    gone(1)
    # Their topic gets another partition, and an operator shares anew.
    add_partitions(TOPIC, 3)
    for shard in (0, 1):
        http("POST", f"/v1/groups/{in_shard('modern', shard)}/rebalance", {})

"""Topics of every kind: codecs, large values, compacted, purged, cut, moved, with several leader epochs, with idempotent producers."""

from typing import Any

from kafka.protocol.admin import (
    AlterConfigsRequest,
    AlterPartitionReassignmentsRequest,
    CreatePartitionsRequest,
    CreateTopicsRequest,
    DeleteRecordsRequest,
    DeleteTopicsRequest,
    IncrementalAlterConfigsRequest,
)
from kafka.protocol.producer import InitProducerIdRequest, ProduceRequest

from cluster import ADMIN, TOPIC, Metadata, ask, ask_any, batch, eventually, good, holds, http, now_ms, on_leader

FOREVER = str(2**63 - 1)
SET = 0
NOT_ENOUGH_REPLICAS, OUT_OF_ORDER_SEQUENCE, STORAGE_ERROR = 19, 45, 56
Record = tuple[int, bytes | None, bytes | None, list[tuple[str, bytes]]]


def controller(request: Any) -> Any:
    """Asks the controller."""
    metadata = Metadata()
    return ask(metadata.nodes[metadata.controller], request)


def create(name: str, partitions: int = 1, nodes: list[int] | None = None, **configs: str) -> None:
    """Makes a topic, on `nodes` if they are named, and waits for its leaders."""
    values = [(key.replace("_", "."), value) for key, value in configs.items()]
    assignments = [(number, nodes) for number in range(partitions)] if nodes else []
    counts = (-1, -1) if nodes else (partitions, -1)

    def made() -> None:
        request = CreateTopicsRequest(
            version=4, topics=[(name, *counts, assignments, values)], timeout_ms=10_000, validate_only=False
        )
        for topic in controller(request).topics:
            good(topic.error_code, f"create {name}")

    eventually(made)
    eventually(lambda: [Metadata().leader(name, number) for number in range(partitions)])


def delete(name: str) -> None:
    answer = controller(DeleteTopicsRequest(version=3, topic_names=[name], timeout_ms=10_000))
    good(answer.responses[0].error_code, f"delete {name}")


def add_partitions(name: str, count: int) -> None:
    answer = controller(
        CreatePartitionsRequest(version=0, topics=[(name, count, None)], timeout_ms=10_000, validate_only=False)
    )
    good(answer.results[0].error_code, f"partitions of {name}")
    eventually(lambda: Metadata().leader(name, count - 1))


def alter(name: str, key: str, value: str, kind: int = TOPIC) -> None:
    """Sets one config, and leaves the others."""
    request = IncrementalAlterConfigsRequest(
        version=0, resources=[(kind, name, [(key, SET, value)])], validate_only=False
    )
    good(ask_any(lambda: request).responses[0].error_code, f"{key} of {name}")


def replace_configs(name: str, **configs: str) -> None:
    """Sets configs, and takes the others back."""
    values = [(key.replace("_", "."), value) for key, value in configs.items()]
    request = AlterConfigsRequest(version=0, resources=[(TOPIC, name, values)], validate_only=False)
    good(ask_any(lambda: request).responses[0].error_code, f"configs of {name}")


def append(
    topic: str, partition: int, encoded: bytes, refused: int = 0, transactional_id: str | None = None, version: int = 7
) -> int:
    """Appends a batch; gives its first offset. `refused` is the error that is wanted instead."""

    def check(answer: Any) -> int:
        found = answer.responses[0].partition_responses[0]
        if refused and found.error_code == refused:
            return -1
        good(found.error_code, f"produce to {topic}/{partition}")
        assert not refused, f"{topic}/{partition} took what it should refuse"
        return found.base_offset

    def request() -> ProduceRequest:
        data = [(topic, [(partition, encoded)])]
        return ProduceRequest(
            version=version, transactional_id=transactional_id, acks=-1, timeout_ms=10_000, topic_data=data
        )

    return on_leader(topic, partition, request, check)


def some(count: int, size: int = 0, keys: int = 0, named: str = "record") -> list[Record]:
    """Records that tell their number, with a value of `size` bytes at least."""
    now = now_ms()
    rows = []
    for number in range(count):
        value = f"{named} {number} ".encode()
        value *= max(1, -(-size // len(value)))
        key = f"key {number % keys}".encode() if keys else None
        rows.append((now + number, key, value, [("number", str(number).encode())]))
    return rows


def move(topic: str, partition: int, nodes: list[int]) -> None:
    """Begins to move a partition, as Kafka's tools do."""
    request = AlterPartitionReassignmentsRequest(
        version=0, timeout_ms=10_000, topics=[(topic, [(partition, nodes)])]
    )
    answer = controller(request)
    good(answer.error_code, "reassign")
    good(answer.responses[0].partitions[0].error_code, f"reassign {topic}/{partition}")


def moved(topic: str, partition: int, nodes: list[int]) -> None:
    """Waits until a partition is where it shall be."""

    def check() -> None:
        part = next(part for part in Metadata().topics[topic].partitions if part.partition_index == partition)
        holds(sorted(part.replica_nodes) == sorted(nodes), f"{topic}/{partition} is on {part.replica_nodes}")

    eventually(check, 60)


def replicas(topic: str) -> list[dict[str, Any]]:
    """What each replica of a topic holds."""
    rows = [row for admin in ADMIN for row in http("GET", "/v1/partitions", at=admin)]
    return [row for row in rows if row["topic"] == topic]


def plain() -> None:
    """Small records in every codec; without key, without value; partitions that came later."""
    create("plain", 2, retention_ms="-1", message_timestamp_type="CreateTime")
    for codec in range(5):
        append("plain", codec % 2, batch(some(12, 40, 3, f"codec {codec}"), codec))
    now = now_ms()
    append("plain", 0, batch([(now, None, None, []), (now, b"", b"", [("", b""), ("bytes", b"\xff\x00")])]))
    add_partitions("plain", 3)
    append("plain", 2, batch(some(3)))
    create("stamped", 1, message_timestamp_type="LogAppendTime")
    append("stamped", 0, batch(some(3)))


def large() -> None:
    """Commits of so much that the value log takes them."""
    create("large", 1, compression_type="uncompressed")
    for number in range(6):
        append("large", 0, batch(some(3, 60_000, 0, f"large {number}")))


def compacted() -> None:
    """A log that was compacted, with a tombstone, and is not compacted any further."""
    create("compacted", 1, cleanup_policy="compact", segment_bytes="4096")
    for number in range(60):
        append("compacted", 0, batch(some(4, 1_000, 4, f"update {number}")))
    append("compacted", 0, batch([(now_ms(), b"key 0", None, [])]))
    append("compacted", 0, batch(some(30, 1_000, 1, "last")))

    def check() -> None:
        found = replicas("compacted")
        holds(len(found) == 3 and all(row["clean_end"] > 200 and row["purged"] for row in found), found)

    eventually(check, 60)
    alter("compacted", "min.compaction.lag.ms", FOREVER)


def purged() -> None:
    """A log whose old records went by size, with the checkpoint that it begins at."""
    create("purged", 1, segment_bytes="4096", retention_bytes="20000")
    for number in range(60):
        append("purged", 0, batch(some(2, 1_000, 0, f"purged {number}")))

    def check() -> None:
        found = replicas("purged")
        holds(len(found) == 3 and all(row["log_start"] > 0 and row["purged"] for row in found), found)

    eventually(check, 60)
    alter("purged", "retention.bytes", "-1")


def cut() -> None:
    """Logs cut by DeleteRecords, in the middle and at the end."""
    for name, to in (("cut", 7), ("emptied", -1)):
        create(name, 1)
        for number in range(4):
            append(name, 0, batch(some(5, 100, 0, f"{name} {number}")))

        def request(name: str = name, to: int = to) -> DeleteRecordsRequest:
            return DeleteRecordsRequest(version=1, topics=[(name, [(0, to)])], timeout_ms=10_000)

        on_leader(name, 0, request, lambda answer: good(answer.topics[0].partitions[0].error_code, "delete"))


def epochs() -> None:
    """Records of several leaders."""
    create("epochs", 1, [1, 2, 3])
    for leader in (1, 2, 3, 1):
        eventually(lambda leader=leader: http("POST", "/v1/topics/epochs/partitions/0/leader", {"node": leader}))

        def leads(leader: int = leader) -> None:
            found = Metadata().topics["epochs"].partitions[0].leader_id
            holds(found == leader, f"{found} leads epochs")

        eventually(leads)
        append("epochs", 0, batch(some(2, 0, 0, f"of leader {leader}")))


def new_producer(node: int) -> tuple[int, int]:
    """Id and epoch of a new producer; a node that gave none so far asks the controller for a block of ids."""

    def given() -> tuple[int, int]:
        request = InitProducerIdRequest(version=1, transactional_id=None, transaction_timeout_ms=-1)
        answer = ask(Metadata().nodes[node], request)
        good(answer.error_code, "producer id")
        return answer.producer_id, answer.producer_epoch

    return eventually(given)


def idempotent() -> None:
    """Producers with sequences; a batch that came twice, and one that came too early."""
    create("idempotent", 1)
    for _ in range(2):
        producer = new_producer(1)
        second = batch(some(3, 0, 0, f"producer {producer[0]} again"), producer=(*producer, 3))
        append("idempotent", 0, batch(some(3, 0, 0, f"producer {producer[0]}"), producer=(*producer, 0)))
        offset = append("idempotent", 0, second)
        assert append("idempotent", 0, second) == offset, "a batch that came twice stands at its first offset"
        append("idempotent", 0, batch(some(1), producer=(*producer, 9)), refused=OUT_OF_ORDER_SEQUENCE)


def elsewhere() -> None:
    """A partition that was moved, and one that was deleted."""
    create("moved", 1, [1])
    append("moved", 0, batch(some(5, 20_000, 0, "moved")))
    move("moved", 0, [3])
    moved("moved", 0, [3])
    append("moved", 0, batch(some(5)))
    create("deleted", 1)
    append("deleted", 0, batch(some(5)))
    delete("deleted")


def topics() -> None:
    for kind in (plain, large, compacted, purged, cut, epochs, idempotent, elsewhere):
        kind()

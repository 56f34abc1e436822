"""Prints as JSON what clients can read from a cluster, to the bytes of records and messages. Left out is what differs from run to run: addresses, leaders, ages,
rates, what nodes just do. Things that have names are in objects by these names, so that a later version may tell more."""

import base64
import hashlib
import json
import sys
from typing import Any
from urllib.parse import quote

from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient, ConsumerGroupDescription
from kafka.protocol.admin import DescribeConfigsRequest, DescribeProducersRequest, ListPartitionReassignmentsRequest
from kafka.protocol.consumer import FetchRequest, ListOffsetsRequest, OffsetFetchRequest, OffsetForLeaderEpochRequest
from kafka.record.memory_records import MemoryRecords

import level4
import level5
import level6
from cluster import BOOTSTRAP, BROKER, CLIENT_METRICS, GROUP, TOPIC, Metadata, Passing, ask, ask_any, coordinator, eventually, good, holds, http, on_leader, storage_version
from fill_level3 import IN_LOG, IN_SNAPSHOT
from transactions import UNMARKED

# A longer value is told by its hash.
TEXT_BYTES_MAX = 120
EARLIEST, LATEST = -2, -1
# DescribeConfigs: the source of what is set for a resource itself, by its kind.
OWN_SOURCE = {TOPIC: 1, BROKER: 3, CLIENT_METRICS: 7, GROUP: 8}


def text(value: bytes | None) -> str | None:
    """Bytes as JSON can have them, each in one way only."""
    if value is None:
        return None
    if len(value) > TEXT_BYTES_MAX:
        return f"sha256:{hashlib.sha256(value).hexdigest()} of {len(value)} bytes"
    try:
        return "text:" + value.decode()
    except UnicodeDecodeError:
        return "base64:" + base64.b64encode(value).decode()


def end(topic: str, partition: int, which: int) -> int:
    """The first or the next offset of a partition."""

    def check(answer: Any) -> int:
        found = answer.topics[0].partitions[0]
        good(found.error_code, f"offsets of {topic}/{partition}")
        return found.offset

    request = lambda: ListOffsetsRequest(  # noqa: E731
        version=5, replica_id=-1, isolation_level=0, topics=[(topic, [(partition, -1, which)])]
    )
    return on_leader(topic, partition, request, check)


def fetched(topic: str, partition: int, offset: int) -> list[dict[str, Any]]:
    """Records from `offset` on, as many as one answer has."""

    def check(answer: Any) -> bytes:
        good(answer.error_code, "fetch")
        found = answer.responses[0].partitions[0]
        good(found.error_code, f"fetch of {topic}/{partition} at {offset}")
        return bytes(found.records or b"")

    parts = [(partition, -1, offset, -1, 1 << 20)]
    request = lambda: FetchRequest(  # noqa: E731
        version=11, replica_id=-1, max_wait_ms=500, min_bytes=1, max_bytes=8 << 20, isolation_level=0, session_id=0,
        session_epoch=-1, topics=[(topic, parts)], forgotten_topics_data=[], rack_id="",
    )  # fmt: skip
    records, found = [], MemoryRecords(on_leader(topic, partition, request, check))
    while (one := found.next_batch()) is not None:
        for record in one:
            records.append(
                {
                    "offset": record.offset,
                    "epoch": one.leader_epoch,
                    "timestamp": record.timestamp,
                    "key": text(record.key),
                    "value": text(record.value),
                    "headers": [{"name": name, "value": text(value)} for name, value in record.headers],
                }
            )
    return [record for record in records if record["offset"] >= offset]


def records(topic: str, partition: int, start: int, stop: int) -> list[dict[str, Any]]:
    """All records of a partition."""
    found: list[dict[str, Any]] = []
    while start < stop:
        more = fetched(topic, partition, start)
        if not more:
            # Offsets at the end whose records were compacted away.
            break
        found += more
        start = more[-1]["offset"] + 1
    return found


def epoch_end(topic: str, partition: int, epoch: int) -> int:
    """Where the records of a leader epoch end."""

    def check(answer: Any) -> int:
        found = answer.topics[0].partitions[0]
        good(found.error_code, f"epochs of {topic}/{partition}")
        return found.end_offset

    request = lambda: OffsetForLeaderEpochRequest(  # noqa: E731
        version=3, replica_id=-1, topics=[(topic, [(partition, -1, epoch)])]
    )
    return on_leader(topic, partition, request, check)


def producers(topic: str, partition: int) -> dict[str, Any]:
    """What a partition knows of idempotent producers."""

    def check(answer: Any) -> dict[str, Any]:
        found = answer.topics[0].partitions[0]
        good(found.error_code, f"producers of {topic}/{partition}")
        rows = found.active_producers
        return {str(row.producer_id): [row.producer_epoch, row.last_sequence, row.last_timestamp] for row in rows}

    return on_leader(topic, partition, lambda: DescribeProducersRequest(version=0, topics=[(topic, [partition])]), check)


def partition(topic: str, number: int, replicas: list[int]) -> dict[str, Any]:
    """A partition with all that is in it."""
    start, stop = end(topic, number, EARLIEST), end(topic, number, LATEST)
    found = records(topic, number, start, stop)
    epochs = sorted({record["epoch"] for record in found})
    return {
        "replicas": replicas,
        "start": start,
        "end": stop,
        "records": found,
        "epochs": {str(epoch): epoch_end(topic, number, epoch) for epoch in epochs},
        "producers": producers(topic, number),
    }


def configs(name: str, kind: int = TOPIC) -> dict[str, str]:
    """What is set for a resource."""

    def told() -> dict[str, str]:
        answer = ask_any(lambda: DescribeConfigsRequest(version=1, resources=[(kind, name, None)], include_synonyms=False))
        result = answer.results[0]
        good(result.error_code, f"configs of {name}")
        return {config.name: config.value for config in result.configs if config.config_source == OWN_SOURCE[kind]}

    return eventually(told)


def topics() -> dict[str, Any]:
    """All topics but the internal ones, those of queues included."""
    found = {}
    for name, topic in sorted(eventually(Metadata).topics.items()):
        if name == UNMARKED:
            # Its markers have the time and the coordinator epoch of this run. transactions.py reads its records.
            continue
        parts = sorted((part.partition_index, sorted(part.replica_nodes)) for part in topic.partitions)
        found[name] = {"configs": configs(name), "partitions": [partition(name, *part) for part in parts]}
    return found


def reassignments() -> dict[str, Any]:
    """Changes of replicas that are not finished."""

    def told() -> dict[str, Any]:
        metadata = Metadata()
        request = ListPartitionReassignmentsRequest(version=0, timeout_ms=10_000, topics=None)
        answer = ask(metadata.nodes[metadata.controller], request)
        good(answer.error_code, "reassignments")
        parts = [(topic.name, part) for topic in answer.topics for part in topic.partitions]
        return {
            f"{name}/{part.partition_index}": {
                "replicas": sorted(part.replicas),
                "adding": sorted(part.adding_replicas),
                "removing": sorted(part.removing_replicas),
            }
            for name, part in parts
        }

    return eventually(told)


def assigned(spots: list[TopicPartition]) -> list[str]:
    return sorted(f"{spot.topic}/{spot.partition}" for spot in spots)


def offsets(group: str) -> dict[str, list[Any]]:
    """Committed offsets: offset, leader epoch, metadata."""

    def told() -> dict[str, list[Any]]:
        answer = ask(coordinator(group), OffsetFetchRequest(version=7, group_id=group, topics=None, require_stable=False))
        good(answer.error_code, f"offsets of {group}")
        parts = [(topic.name, part) for topic in answer.topics for part in topic.partitions]
        return {
            f"{name}/{part.partition_index}": [part.committed_offset, part.committed_leader_epoch, part.metadata]
            for name, part in parts
        }

    return eventually(told)


def group(found: ConsumerGroupDescription, state: str) -> dict[str, Any]:
    """A consumer group with its members."""
    members = {
        member.member_id: {
            "client": member.client_id,
            "instance": member.group_instance_id,
            "assigned": assigned(member.assignment.topic_partitions if member.assignment else []),
        }
        for member in found.members
    }
    return {
        "type": found.type.name,
        "state": state,
        "assignor": found.partition_assignor,
        "members": members,
        "offsets": offsets(found.group_id),
    }


def groups() -> dict[str, Any]:
    """All consumer groups."""
    client = AdminClient({"bootstrap.servers": BOOTSTRAP})

    def told() -> dict[str, Any]:
        listed = client.list_consumer_groups(request_timeout=10).result()
        holds(not listed.errors, listed.errors)
        names = sorted(one.group_id for one in listed.valid)
        described = client.describe_consumer_groups(names, request_timeout=10) if names else {}
        # The client has no word for some states of the consumer protocol.
        states = {row["group"]: row["state"] for row in http("GET", "/v1/groups")}
        return {name: group(future.result(), states[name]) for name, future in described.items()}

    return eventually(told)


def messages(vhost: str, queue: str) -> list[Any]:
    """The messages of a queue that are not settled."""
    path = f"/v1/queues/{quote(queue, safe='')}/messages?vhost={quote(vhost, safe='')}&limit=1000&body=true"
    return eventually(lambda: http("GET", path))


def queue(report: dict[str, Any]) -> dict[str, Any]:
    """A queue with what is in it."""
    told = ("topic", "durable", "exclusive", "auto_delete", "arguments", "policy", "policy_definition")
    standing = report["standing"] or {}
    if not standing:
        raise Passing(f"the leader of {report['name']} does not answer")
    return {
        **{key: report[key] for key in told},
        "published": standing["traffic"]["published"],
        "died": standing["dead"],
        **{key: standing["counts"][key] for key in ("ready", "unacked", "delayed", "dead_pending")},
        "messages": messages(report["vhost"], report["name"]),
    }


def listed(path: str, name: str, told: tuple[str, ...]) -> dict[str, Any]:
    """What a page lists, by name."""
    rows = eventually(lambda: http("GET", path))
    return {str(row[name]): {key: row.get(key) for key in told} for row in rows}


def topology() -> dict[str, Any]:
    """Virtual hosts, exchanges, bindings, policies and queues."""
    exchanges = eventually(lambda: http("GET", "/v1/exchanges"))
    bindings = eventually(lambda: http("GET", "/v1/bindings"))
    policies = eventually(lambda: http("GET", "/v1/policies"))
    queues = eventually(lambda: {f"{row['vhost']} {row['name']}": queue(row) for row in http("GET", "/v1/queues")})
    return {
        "vhosts": listed("/v1/vhosts", "name", ("queues", "exchanges")),
        "vhost_metadata": listed("/api/vhosts", "name", ("description", "tags", "default_queue_type")),
        "exchanges": {f"{row['vhost']} {row['name']}": row for row in exchanges},
        "bindings": sorted(bindings, key=lambda row: json.dumps(row, sort_keys=True)),
        "policies": {f"{row['vhost']} {row['name']}": row for row in policies},
        "queues": queues,
    }


def cluster() -> dict[str, Any]:
    """Nodes, settings, features and operations."""
    settings = eventually(lambda: http("GET", "/v1/configs"))
    changed = [row for row in settings if row["set"] or row["nodes"]]
    operation = ("kind", "node", "state", "total", "finished", "started_ms")
    return {
        "id": eventually(lambda: http("GET", "/v1/cluster"))["cluster_id"],
        "nodes": listed("/v1/nodes", "id", ("duty", "rack")),
        "settings": {row["key"]: [row["value"], row["nodes"]] for row in changed},
        "broker_configs": configs("", BROKER),
        "group_configs": {name: configs(name, GROUP) for name in (IN_SNAPSHOT, IN_LOG)},
        "client_metrics": {name: configs(name, CLIENT_METRICS) for name in (IN_SNAPSHOT, IN_LOG)},
        "changes": eventually(lambda: http("GET", "/v1/configs/changes")),
        "features": listed("/v1/features", "name", ("level",)),
        "operations": listed("/v1/operations", "id", operation),
        "reassignments": reassignments(),
    }


def everything() -> dict[str, Any]:
    found = {"cluster": cluster(), "topics": topics(), "groups": groups(), **topology()}
    level = storage_version()["level"]
    if level >= 4:
        found |= level4.read()
    if level >= 5:
        found |= level5.read()
    if level >= 6:
        found |= level6.read()
    return found


if __name__ == "__main__":
    reading = {"topics": topics()} if sys.argv[1:] == ["topics"] else everything()
    json.dump(reading, sys.stdout, indent=1, sort_keys=True)

"""Records every request that a migration sends to Kafka, and compares the changing ones with what is allowed."""

import socket
import socketserver
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple

from confluent_kafka import ConsumerGroupTopicPartitions, TopicPartition
from kafka.protocol.admin import (CreatePartitionsRequest, CreateTopicsRequest, DeleteRecordsRequest,
                                  IncrementalAlterConfigsRequest)
from kafka.protocol.api_key import ApiKey
from kafka.protocol.consumer import HeartbeatRequest, OffsetCommitRequest
from kafka.protocol.metadata import MetadataRequest
from kafka.protocol.producer import ProduceRequest

from kafka_sides import Migration, only_result
from testbed import free_ports, report, run_scenarios, scenario, session, until
from testbed.brokers import Kafka

READS = {"ApiVersions", "Fetch", "FindCoordinator", "OffsetFetch", "ConsumerGroupDescribe", "ShareGroupDescribe"}
HOUR_MS = "3600000"
RAISED_BYTES = "2000000"


class Change(NamedTuple):
    api: str
    topic: str = ""
    detail: Any = None


def api_of(request: bytes) -> str:
    return ApiKey(int.from_bytes(request[:2])).name


def changes_in(request: bytes) -> list[Change]:
    """What a request can change. An API that is not known to be a read counts as a change."""
    api = api_of(request)
    version = int.from_bytes(request[2:4])

    def decode(kind: Any) -> Any:
        return kind.decode(request, version, header=True)

    match api:
        case "Metadata":
            body = decode(MetadataRequest)
            return [Change(api, topic.name) for topic in body.topics or [] if body.allow_auto_topic_creation]
        case "Heartbeat":
            return [Change(api)] if decode(HeartbeatRequest).member_id else []
        case "Produce":
            return [Change(api, topic.name) for topic in decode(ProduceRequest).topic_data]
        case "OffsetCommit":
            body = decode(OffsetCommitRequest)
            return [Change(api, topic.name, body.group_id) for topic in body.topics]
        case "CreateTopics":
            return [Change(api, topic.name, topic.num_partitions) for topic in decode(CreateTopicsRequest).topics]
        case "CreatePartitions":
            return [Change(api, topic.name, topic.count) for topic in decode(CreatePartitionsRequest).topics]
        case "DeleteRecords":
            topics = decode(DeleteRecordsRequest).topics
            return [Change(api, topic.name, (it.partition_index, it.offset)) for topic in topics
                    for it in topic.partitions]
        case "IncrementalAlterConfigs":
            resources = decode(IncrementalAlterConfigsRequest).resources
            return [Change(api, resource.resource_name, f"{it.name}={it.value}") for resource in resources
                    for it in resource.configs]
    return [] if api in READS or api.startswith(("Describe", "List")) else [Change(api)]


class Relay(socketserver.StreamRequestHandler):
    """Records each request before the broker gets it."""

    disable_nagle_algorithm = True

    def handle(self) -> None:
        with suppress(OSError), socket.create_connection(("127.0.0.1", self.server.broker_port)) as broker:
            threading.Thread(target=self.relay_responses, args=[broker], daemon=True).start()
            while len(size := self.rfile.read(4)) == 4:
                request = self.rfile.read(int.from_bytes(size))
                self.server.requests.append(request)
                if release := self.server.holds.pop(api_of(request), None):
                    release.wait()
                broker.sendall(size + request)
            broker.shutdown(socket.SHUT_RDWR)

    def relay_responses(self, broker: socket.socket) -> None:
        with suppress(OSError):
            while data := broker.recv(1 << 16):
                self.connection.sendall(data)
            self.connection.shutdown(socket.SHUT_RDWR)


class RecordedKafka(Kafka):
    """`url` names a proxy, which the second listener advertises. The clients of the test use the first listener."""

    def __init__(self) -> None:
        self.requests: list[bytes] = []
        self.holds: dict[str, threading.Event] = {}
        self.proxy_port = free_ports()
        super().__init__(secure=True)
        self.address = self.bootstrap
        self.url = f"kafka://127.0.0.1:{self.proxy_port}"

        socketserver.ThreadingTCPServer.allow_reuse_address = True
        proxy = socketserver.ThreadingTCPServer(("127.0.0.1", self.proxy_port), Relay)
        proxy.daemon_threads = True
        proxy.broker_port = self.port + 2
        proxy.requests = self.requests
        proxy.holds = self.holds
        threading.Thread(target=proxy.serve_forever, daemon=True).start()

    def secure_settings(self) -> list[str]:
        """Makes the second listener a plaintext one."""
        return [
            f"listeners=PLAINTEXT://{self.bootstrap},RECORDED://{self.address},CONTROLLER://127.0.0.1:{self.port + 1}",
            f"advertised.listeners=PLAINTEXT://{self.bootstrap},RECORDED://127.0.0.1:{self.proxy_port}",
            "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,RECORDED:PLAINTEXT",
        ]

    def changes(self) -> set[Change]:
        return {change for request in self.requests[:] for change in changes_in(request)}

    def apis(self) -> Counter[str]:
        return Counter(map(api_of, self.requests[:]))

    @contextmanager
    def holding(self, api: str) -> Iterator[None]:
        """Delays the next request of an API until the block ends. The request removes the API from `holds`."""
        release = self.holds[api] = threading.Event()
        try:
            yield
        finally:
            release.set()


def named(prefix: str, names: str) -> list[str]:
    return [f"{prefix}.{name}" for name in names.split()]


def copy_with_early_clients(kafka: RecordedKafka, prefix: str, *options: str) -> Migration:
    """Does everything that precedes the cutover. None of it may change the source."""
    move = Migration(kafka, prefix)
    old, new = move.old, move.new
    kafka.requests.clear()
    move.fill(*named(prefix, "moved deleted recreated foreign mirror narrow wide used"))
    old.set_config(f"{prefix}.recreated", "cleanup.policy", "compact")
    old.set_config(f"{prefix}.recreated", "retention.ms", "-1")
    old.commit(prefix, f"{prefix}.moved", 5)
    old.commit(f"{prefix}.reader", f"{prefix}.recreated", 5)
    old.grow(f"{prefix}.narrow", 3)
    new.create(f"{prefix}.narrow", 1, {"retention.ms": HOUR_MS})
    new.create(f"{prefix}.wide", 3, {"retention.ms": HOUR_MS})
    new.create(f"{prefix}.used", 1, {"retention.ms": HOUR_MS})
    new.write(f"{prefix}.used", [100])

    move.refuses(f"run {kafka.url} --only {prefix}* --dry-run", f"records in the topic {prefix}.used", "3 in Flotilla")
    move.start(*options)
    move.await_equal(*named(prefix, "moved deleted recreated foreign mirror narrow"))
    assert new.partitions(f"{prefix}.narrow") == 3
    assert new.get_config(f"{prefix}.narrow", "retention.ms") == old.get_config(f"{prefix}.narrow", "retention.ms")
    move.await_finding(f"{prefix}.wide", "3 in Flotilla")
    move.await_finding(f"{prefix}.used")
    assert not new.read(f"{prefix}.wide") and new.numbers(f"{prefix}.used") == [100]
    move.do(f"verify --topic {prefix}.moved")
    assert kafka.apis()["Fetch"] and not kafka.changes(), kafka.changes()

    # A migration keeps its choice of --append-only.
    move.run.kill()
    move.start()
    return move


def cut_over_and_make_mistakes(move: Migration) -> None:
    prefix, old, new = move.prefix, move.old, move.new
    topics = " ".join(f"--topic {topic}" for topic in named(prefix, "moved deleted recreated foreign narrow"))
    move.do(f"cutover {topics} --group {prefix} --group {prefix}.reader")

    old.delete(f"{prefix}.foreign")
    move.fill(f"{prefix}.foreign")
    new.delete(f"{prefix}.deleted")
    new.delete(f"{prefix}.recreated")
    new.write(f"{prefix}.recreated", range(100, 130))
    new.commit(f"{prefix}.reader", f"{prefix}.recreated", 8)
    new.create(f"{prefix}.new", 2)
    new.write(f"{prefix}.new", range(5))
    new.write(f"{prefix}.moved", range(10, 20))
    new.commit(prefix, f"{prefix}.moved", 15)
    for topic in named(prefix, "moved recreated foreign wide"):
        new.write(topic, range(20, 25))
        new.delete_below(topic, 3)
        new.grow(topic, 7)
    for topic in named(prefix, "moved recreated foreign mirror wide used"):
        new.set_config(topic, "retention.ms", HOUR_MS)
        new.set_config(topic, "max.message.bytes", RAISED_BYTES)

    until("the limit is copied back", lambda: old.get_config(f"{prefix}.moved", "max.message.bytes") == RAISED_BYTES)
    # The configs are copied in the order of the topics' names, and these records take longer.
    move.await_rounds(new, f"{prefix}.narrow", lambda: True)
    move.await_equal(f"{prefix}.new")
    for topic in named(prefix, "deleted recreated"):
        assert "deleted in Flotilla" in move.await_stop(topic)
    assert "created again" in move.await_stop(f"{prefix}.foreign")
    assert not move.run.find(f"{prefix}.(?:moved|narrow|new) has stopped"), move.run.output()


def roll_back(move: Migration) -> None:
    prefix = move.prefix
    move.do(f"rollback --topic {prefix}.moved --topic {prefix}.narrow --topic {prefix}.new --group {prefix}")
    assert move.old.position(prefix, f"{prefix}.moved") == 15


def end(move: Migration, command: str) -> None:
    prefix = move.prefix
    move.run.may_exit = True
    move.do(command)
    assert move.run.wait() == 0

    assert move.new.numbers(f"{prefix}.recreated") == [*range(103, 130), *range(20, 25)]
    for topic in named(prefix, "deleted recreated foreign mirror wide used"):
        assert move.old.numbers(topic) == list(range(10))


def additions(prefix: str) -> set[Change]:
    return {
        Change("InitProducerId"),
        Change("Produce", f"{prefix}.moved"),
        Change("Produce", f"{prefix}.narrow"),
        Change("Produce", f"{prefix}.new"),
        Change("OffsetCommit", f"{prefix}.moved", prefix),
        Change("CreateTopics", f"{prefix}.new", 2),
        Change("CreatePartitions", f"{prefix}.moved", 7),
        Change("IncrementalAlterConfigs", f"{prefix}.moved", f"max.message.bytes={RAISED_BYTES}"),
    }


def assert_changes(kafka: RecordedKafka, expected: set[Change]) -> None:
    report(f"the source got {dict(kafka.apis())}")
    changes = kafka.changes()
    assert changes == expected, f"forbidden: {changes - expected}, missing: {expected - changes}"


@scenario
def only_the_topic_that_moved_is_shortened(kafka: RecordedKafka) -> None:
    move = copy_with_early_clients(kafka, "full", "--append-only=false")
    cut_over_and_make_mistakes(move)
    assert not move.status()["left_out"]
    roll_back(move)
    move.new.delete("full.foreign")
    move.do("rollback --group full.reader")
    end(move, "abort")
    removals = {Change("DeleteRecords", "full.moved", (0, 3)),
                Change("IncrementalAlterConfigs", "full.moved", f"retention.ms={HOUR_MS}")}
    assert_changes(kafka, additions("full") | removals)


@scenario
def the_default_shortens_nothing(kafka: RecordedKafka) -> None:
    move = copy_with_early_clients(kafka, "safe")
    cut_over_and_make_mistakes(move)
    deletion, retention = left_out = move.status()["left_out"]
    assert "safe.moved" in deletion and "below offset 3" in deletion, left_out
    assert "safe.moved" in retention and f"retention.ms={HOUR_MS}" in retention, left_out
    assert all(sentence in move.do("status") for sentence in left_out)
    roll_back(move)
    end(move, "finish --force")
    assert_changes(kafka, additions("safe"))
    assert move.old.numbers("safe.moved") == list(range(25))


@scenario
def append_only_can_be_turned_on_and_off(kafka: RecordedKafka) -> None:
    move = Migration(kafka, "choice")
    kafka.requests.clear()
    move.fill("choice")
    move.start("--append-only=false")
    move.await_equal("choice")
    move.do("cutover --topic choice")
    move.run.kill()
    move.new.delete_below("choice", 4)
    move.start("--append-only")
    until("status lists the deletion", lambda: move.status()["left_out"])
    assert not kafka.changes(), kafka.changes()

    move.run.kill()
    move.start("--append-only=false")
    until("status lists nothing", lambda: not move.status()["left_out"])
    until("the source has deleted the records", lambda: move.old.bounds("choice")[0] == 4)
    assert_changes(kafka, {Change("DeleteRecords", "choice", (0, 4))})


@scenario
def a_topic_that_moves_and_grows_during_a_listing_is_no_mismatch(kafka: RecordedKafka) -> None:
    """Only a mirror with more partitions than its source must be aborted. A topic that has moved may grow."""
    move = Migration(kafka, "growing")
    move.mirror("growing")
    move.run.kill()
    until("the cutover need not wait for `run`", lambda: not move.status()["running"])

    with kafka.holding("DescribeConfigs"):
        verify = move.flotilla.spawn("migrate", "verify", may_exit=True)
        until("verify has listed the topics of the source", lambda: not kafka.holds)
        move.do("cutover --topic growing")
        move.new.grow("growing", 3)
    verify.wait()
    assert verify.find("adds the missing partitions") and not verify.find("abort"), verify.output()


def requests_per_second(kafka: RecordedKafka) -> float:
    """Measures five rounds of the copy of positions."""
    kafka.requests.clear()
    began = time.monotonic()
    until("the groups were listed five times", lambda: kafka.apis()["ListGroups"] > 5)
    rate = len(kafka.requests) / (time.monotonic() - began)
    report(f"{rate:.0f} requests per second: {dict(kafka.apis())}")
    return rate


@scenario
def unrelated_groups_cost_no_requests(kafka: RecordedKafka) -> None:
    move = Migration(kafka, "busy")
    move.fill("unrelated")
    move.mirror("busy")
    move.old.commit("busy", "busy", 5)
    move.new.await_position("busy", "busy", 5)
    before = requests_per_second(kafka)

    for number in range(200):
        offsets = ConsumerGroupTopicPartitions(f"unrelated-{number}", [TopicPartition("unrelated", 0, 1)])
        assert not only_result(move.old.admin.alter_consumer_group_offsets([offsets])).topic_partitions[0].error
    move.old.commit("busy", "busy", 6)
    move.new.await_position("busy", "busy", 6)
    assert requests_per_second(kafka) < before * 1.5


with session():
    run_scenarios(RecordedKafka())

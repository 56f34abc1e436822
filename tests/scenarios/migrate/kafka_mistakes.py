"""Mistakes and obstacles in a migration from Kafka, and what the commands say about them."""

import json
import socketserver
import struct
import threading
from collections.abc import Callable
from contextlib import closing
from typing import Any

from confluent_kafka import Producer, admin
from kafka.protocol.api_key import ApiKey
from kafka.protocol.metadata import ApiVersionsResponse, MetadataResponse
from kafka.record.legacy_records import LegacyRecordBatchBuilder

from kafka_sides import Migration, Side, only_result, segment
from testbed import (TIMEOUT_S, Flotilla, attempt, free_ports, kafka_program, output, run_scenarios, scenario, session,
                     until)
from testbed.brokers import Kafka

UNSUPPORTED_VERSION = 35
OLD_VERSIONS = {ApiKey.ApiVersions: 3, ApiKey.Metadata: 11, ApiKey.Fetch: 12, ApiKey.OffsetFetch: 7}


def cut_over(kafka: Kafka, name: str, *others: str) -> Migration:
    """Moves topics with the numbers 0 to 9, and the group `name`, which is at offset 5 of the topic `name`."""
    move = Migration(kafka, name)
    move.mirror(name, *others)
    move.old.commit(name, name, 5)
    move.do(f"cutover --topic {name}* --group {name}")
    return move


def findings(url: str, only: str, status: int) -> list[dict[str, Any]]:
    """The items of the dry run that do not fit."""
    result = attempt("migrate", "run", url, "--dry-run", "--only", only, "-o", "json")
    assert result.returncode == status and result.stdout, result
    return [item for item in json.loads(result.stdout)["items"] if item["verdict"] != "fits"]


def alter(kafka: Kafka, *words: str) -> None:
    output(*kafka_program("org.apache.kafka.tools.ConfigCommand"), "--bootstrap-server", kafka.bootstrap, "--alter",
           *words)


@scenario
def a_deleted_topic_is_reported_and_can_be_copied_again(kafka: Kafka) -> None:
    move = cut_over(kafka, "lost", "lost.deleted")
    old, new = move.old, move.new
    new.write("lost", range(10, 15))
    new.commit("lost", "lost", 12)
    old.await_position("lost", "lost", 12)
    move.run.kill()
    new.delete("lost.deleted")
    new.delete("lost")
    new.write("lost", range(100, 130))

    for topic in ("lost", "lost.deleted"):
        assert "deleted in Flotilla" in move.entry("logs", topic)["stopped"]
        move.refuses(f"verify --topic {topic}", "deleted in Flotilla")
    assert "deleted in Flotilla and created again" in move.do("status")
    move.run.start()
    move.run.await_output("lost has stopped: it was deleted in Flotilla and created again")
    move.refuses("rollback --topic lost --group lost --timeout 5s", "deleted in Flotilla")
    move.refuses("rollback --topic lost --group lost --timeout 5s --late", "deleted in Flotilla")
    move.refuses("cutover --topic lost --timeout 5s --late", "deleted in Flotilla")

    new.delete("lost")
    move.refuses("abort --topic lost*", "rollback --group lost")
    move.do("rollback --group lost")
    move.do("abort --topic lost*")
    assert old.numbers("lost") == list(range(15))
    move.await_equal("lost", "lost.deleted")
    move.do("cutover --topic lost* --group lost")
    assert new.position("lost", "lost") == old.position("lost", "lost") == 12


@scenario
def abort_keeps_a_topic_that_replaced_a_mirror(kafka: Kafka) -> None:
    move = Migration(kafka, "replaced")
    move.mirror("replaced")
    move.new.delete("replaced")
    move.new.write("replaced", range(100, 105))
    until("status says why", lambda: "deleted in Flotilla and created again" in move.await_stop("replaced"))
    move.refuses("cutover --topic replaced --timeout 5s", "deleted in Flotilla")

    move.do("abort --topic replaced")
    move.refuses("cutover --topic replaced --timeout 5s", "replaced")
    assert move.new.numbers("replaced") == list(range(100, 105))
    assert move.old.numbers("replaced") == list(range(10))


@scenario
def a_mirror_with_more_partitions_cannot_move(kafka: Kafka) -> None:
    move = Migration(kafka, "grown")
    move.mirror("grown")
    move.new.grow("grown", 2)
    assert "2 in Flotilla" in move.await_stop("grown")
    move.refuses("cutover --topic grown --timeout 5s", "2 in Flotilla")
    move.refuses("cutover --topic grown --timeout 5s --no-rollback", "2 in Flotilla")

    move.do("abort --topic grown")
    move.await_equal("grown")
    assert move.old.partitions("grown") == move.new.partitions("grown") == 1


@scenario
def a_pattern_never_moves_only_a_part(kafka: Kafka) -> None:
    move = Migration(kafka, "part")
    move.mirror("part.early")
    move.run.kill()
    move.fill("part.late")
    move.refuses("cutover --topic part*", "part.late", "not in the migration")
    move.refuses("verify", "part.late")
    move.refuses("verify --topic part*", "part.late")
    assert move.entry("logs", "part.early")["state"] == "mirror"

    move.run.start()
    move.await_equal("part.late")
    move.do("cutover --topic part*")
    move.do("verify")


@scenario
def a_quota_slows_the_copy_and_is_named(kafka: Kafka) -> None:
    move = Migration(kafka, "quota")
    move.old.create("quota", 2)
    assert not move.old.send("quota", ({"value": bytes(10_000), "partition": number % 2} for number in range(400)))
    alter(kafka, "--client", "flotilla", "--add-config", "consumer_byte_rate=300000")
    try:
        move.start()
        move.run.await_output("the source throttles")
        until("the copy is verified", lambda: move.entry("logs", "quota").get("lag") == 0)
        move.await_equal("quota")
        assert not move.run.find("leader"), move.run.output()
    finally:
        alter(kafka, "--client", "flotilla", "--delete-config", "consumer_byte_rate")


@scenario
def a_rollback_names_a_group_that_began_in_flotilla(kafka: Kafka) -> None:
    move = cut_over(kafka, "began")
    move.new.write("began", range(10, 15))
    move.new.commit("newcomer", "began", 12)
    move.refuses("rollback --topic began --group began", "cutover --group newcomer")
    move.refuses("rollback --topic began --group began --group newcomer", "cutover --group newcomer")
    move.new.write("began", [15])

    move.do("cutover --group newcomer")
    move.refuses("rollback --topic began --group began", "newcomer")
    move.do("rollback --topic began --group began --group newcomer")
    assert move.old.numbers("began", move.old.position("newcomer", "began")) == list(range(12, 16))


@scenario
def a_rollback_names_a_member_that_has_not_committed(kafka: Kafka) -> None:
    move = cut_over(kafka, "silent")
    with closing(move.new.consumer("listener", {"auto.offset.reset": "earliest"})) as consumer:
        consumer.subscribe(["silent"])
        until("the member gets a record", lambda: consumer.poll(0.1))
        move.refuses("rollback --topic silent --group silent", "listener")


def pass_an_open_transaction(move: Migration, active: Side, passive: Side, hide: Callable[[str], None]) -> None:
    """The group and its topic are named as the migration. `hide` writes the number 15 behind the transaction."""
    name, other = move.prefix, f"{move.prefix}.other"

    def await_lag(lag: int | None) -> None:
        until(f"the group's lag is {lag}", lambda: move.entry("groups", name).get("lag") == lag)

    producer = active.begin(other, range(10, 15))
    active.commit(name, name, 3)
    until("the position arrives", lambda: passive.position(name, name) == 3, timeout_s=25)
    await_lag(0)

    hide(other)
    active.commit(name, name, 7)
    move.run.await_output(f"open transaction at offset 10 of {other}/0 hides committed records")
    await_lag(4)
    assert passive.position(name, name) == 3

    producer.commit_transaction(TIMEOUT_S)
    passive.await_position(name, name, 7)
    assert passive.numbers(other) == list(range(16))
    await_lag(0)
    move.run.kill()
    await_lag(None)


@scenario
def an_open_transaction_holds_positions_only_if_it_hides_records(kafka: Kafka) -> None:
    move = Migration(kafka, "open")
    move.mirror("open", "open.other")
    pass_an_open_transaction(move, move.old, move.new, lambda topic: move.old.write(topic, [15]))


@scenario
def an_open_transaction_in_flotilla_can_hide_a_committed_one(kafka: Kafka) -> None:
    move = cut_over(kafka, "nested", "nested.other")

    def commit_behind(topic: str) -> None:
        producer = Producer(move.new.config | {"transactional.id": "second"})
        producer.init_transactions(TIMEOUT_S)
        producer.begin_transaction()
        producer.produce(topic, "15")
        producer.commit_transaction(TIMEOUT_S)

    pass_an_open_transaction(move, move.new, move.old, commit_behind)


@scenario
def late_records_are_printed_and_appended_once(kafka: Kafka) -> None:
    move = cut_over(kafka, "late", "late.back")
    old, new = move.old, move.new
    for topic in ("late", "late.back"):
        new.write(topic, range(10, 12))
        move.await_equal(topic)
    assert "no late records" in move.do("cutover --topic late --late --dry-run")
    move.run.kill()
    for topic in ("late", "late.back"):
        new.write(topic, range(12, 15))
        # Equal contents do not make a record a copy.
        old.write(topic, [12, 100])

    def state() -> list[Any]:
        states = [log["state"] for log in move.status()["logs"]]
        return [states, *(side.read(topic) for side in (old, new) for topic in ("late", "late.back"))]

    before = state()
    for verb, topic, last in ("cutover", "late", "13"), ("rollback", "late.back", "14"):
        command = f"{verb} --topic {topic} --late --dry-run"
        assert f"would append the records 12 to {last} of {topic}/0" in move.do(command)
        ranges = move.flotilla.json("migrate", *command.split())["late"]
        assert ranges == [{"log": f"{topic}/0", "first": "12", "last": last}], ranges
    assert state() == before

    for verb, topic, last in ("cutover", "late", "13"), ("rollback", "late.back", "14"):
        command = f"{verb} --topic {topic} --late"
        assert f"appending the records 12 to {last} of {topic}/0" in move.do(command)
        assert "no late records" in move.do(f"{command} --dry-run")
        assert "appending" not in move.do(command)
    assert new.numbers("late") == [*range(15), 12, 100]
    assert old.numbers("late.back") == [*range(13), 100, 12, 13, 14]

    move.run.start()
    until("the copy back continues", lambda: old.numbers("late") == [*range(13), 100, 12, 13, 14])


@scenario
def the_dry_run_accepts_group_configs_that_are_copied(kafka: Kafka) -> None:
    move = Migration(kafka, "tuned")
    move.fill("tuned")
    move.old.commit("tuned", "tuned", 5)
    move.old.set_config("tuned", "consumer.session.timeout.ms", "50000", "group")
    found = findings(kafka.url, "tuned", status=0)
    assert not [item for item in found if "group" in item["kind"]], found

    move.start()
    until("the mirror exists", lambda: move.new.partitions("tuned"))
    move.new.await_position("tuned", "tuned", 5)
    configs = only_result(move.new.admin.describe_configs([admin.ConfigResource("group", "tuned")]))
    assert configs["consumer.session.timeout.ms"].value == "50000"


@scenario
def the_dry_run_blocks_an_old_message_format(kafka: Kafka) -> None:
    """Kafka starts a new partition with the segment that it finds."""
    batch = LegacyRecordBatchBuilder(magic=1, compression_type=0, batch_size=1000)
    batch.append(0, timestamp=None, key=None, value=b"0")
    file = segment(kafka, "ancient")
    file.parent.mkdir()
    file.write_bytes(batch.build())
    source = Side(kafka.kafka_config)
    source.create("ancient")
    source.write("ancient", [1])
    assert source.numbers("ancient") == [0, 1]

    [blocker] = [item for item in findings(kafka.url, "ancient", status=1) if item["verdict"] == "blocks"]
    assert blocker["name"] == "ancient" and "message format v1" in str(blocker), blocker


class OldBroker(socketserver.StreamRequestHandler):
    """Answers ApiVersions and Metadata as Kafka 2.8 does."""

    def handle(self) -> None:
        while size := self.rfile.read(4):
            key, version, correlation = struct.unpack_from(">hhi", self.rfile.read(int.from_bytes(size)))
            offered = [(api, 0, newest) for api, newest in OLD_VERSIONS.items()]
            if key == ApiKey.Metadata:
                brokers = [(1, *self.server.server_address, None)]
                response = MetadataResponse(version=version, brokers=brokers, cluster_id="old", topics=[])
            elif version <= OLD_VERSIONS[key]:
                response = ApiVersionsResponse(version=version, api_keys=offered)
            else:
                response = ApiVersionsResponse(version=0, api_keys=offered, error_code=UNSUPPORTED_VERSION)
            response.with_header(correlation)
            self.wfile.write(response.encode(header=True, framed=True))


@scenario
def a_broker_before_kafka_3_is_rejected(_: Kafka) -> None:
    port = free_ports()
    url = f"kafka://127.0.0.1:{port}"
    socketserver.ThreadingTCPServer.allow_reuse_address = True
    server = socketserver.ThreadingTCPServer(("127.0.0.1", port), OldBroker)
    threading.Thread(target=server.serve_forever, daemon=True).start()

    [blocker] = findings(url, "*", status=1)
    assert blocker["verdict"] == "blocks" and "Kafka 3.0" in str(blocker), blocker
    assert "Kafka 3.0" in Flotilla().cli("migrate", "run", url, status=1)


with session():
    run_scenarios(Kafka())

"""The ways in which a migration from Kafka could lose data. `kafka_rollback.py` has those of the copy back."""

import os
import signal
from contextlib import closing
from pathlib import Path

from kafka_sides import COMPACTED, QUICK_CLEANER, Migration, Side, change_byte, only_result, segment
from testbed import TIMEOUT_S, Flotilla, new_path, run_scenarios, scenario, session, until
from testbed.brokers import Kafka


@scenario
def a_forgotten_producer_writes_to_the_source(kafka: Kafka) -> None:
    move = Migration(kafka, "forgotten")
    move.mirror("forgotten.back", "forgotten.final")
    move.do("cutover --topic forgotten.back")
    move.do("cutover --topic forgotten.final --no-rollback")

    for topic in ("forgotten.back", "forgotten.final"):
        move.old.write(topic, [100, 101])
        move.await_stop(topic)
        move.await_finding(topic)
        move.new.write(topic, [10])
        for _ in range(2):
            move.do(f"cutover --topic {topic} --late")
            assert move.new.numbers(topic) == [*range(11), 100, 101]
    until("the copy back continues", lambda: 10 in move.old.numbers("forgotten.back"))


@scenario
def a_position_lies_beyond_the_end(kafka: Kafka) -> None:
    move = Migration(kafka, "beyond")
    move.mirror("beyond")
    move.old.commit("ahead", "beyond", 15)
    move.old.commit("behind", "beyond", 5)
    move.new.await_position("behind", "beyond", 5)
    assert move.new.position("ahead", "beyond") <= 10

    move.old.write("beyond", range(10, 20))
    move.new.await_position("ahead", "beyond", 15)


@scenario
def a_position_waits_for_the_output_of_its_work(kafka: Kafka) -> None:
    move = Migration(kafka, "work")
    move.fill("work.input")
    move.old.create("work.output")
    assert not move.old.send("work.output", [{"value": os.urandom(500_000)} for _ in range(20)])
    move.old.commit("worker", "work.input", 10)

    move.start("--rate=2MiB")
    move.new.await_position("worker", "work.input", 10)
    assert move.new.bounds("work.output") == (0, 20)


@scenario
def a_group_starts_early(kafka: Kafka) -> None:
    move = Migration(kafka, "early")
    move.mirror("early")
    move.old.commit("early", "early", 3)
    move.new.await_position("early", "early", 3)

    move.new.commit("early", "early", 8)
    move.old.commit("early", "early", 5)
    move.run.kill_and_restart()
    until("the conflict is reported", lambda: move.entry("groups", "early").get("conflict"))
    move.refuses("cutover --topic early --group early", "--keep-positions")
    assert move.new.position("early", "early") == 8

    move.do("cutover --topic early --group early --keep-positions source")
    assert move.new.position("early", "early") == 5


@scenario
def a_member_or_an_open_transaction_blocks_the_cutover(kafka: Kafka) -> None:
    move = Migration(kafka, "busy")
    move.mirror("busy")
    move.old.commit("busy", "busy", 0)
    with closing(move.old.consumer("busy")) as member:
        member.subscribe(["busy"])
        until("the member reads", lambda: member.consume(1, 0.5))
        move.refuses("cutover --topic busy --group busy --timeout 7s", "member")

    producer = move.old.begin("busy", [10])
    move.refuses("cutover --topic busy --group busy --timeout 7s", "transaction")
    assert move.new.numbers("busy") == list(range(10))
    producer.commit_transaction(TIMEOUT_S)
    move.do("cutover --topic busy --group busy")
    assert move.new.numbers("busy") == list(range(11))


@scenario
def a_group_reads_an_excluded_topic_or_is_deleted(kafka: Kafka) -> None:
    move = Migration(kafka, "partial")
    move.fill("excluded")
    move.mirror("partial")
    for topic in ("excluded", "partial"):
        move.old.commit("partial", topic, 5)
    move.new.await_position("partial", "partial", 5)
    move.refuses("cutover --group partial", "excluded", "--only")

    move.run.kill()
    assert move.entry("groups", "partial")
    for side in (move.old, move.new):
        only_result(side.admin.delete_consumer_groups(["partial"]))
    move.run.start()
    until("the migration has forgotten the group", lambda: not move.entry("groups", "partial"))


@scenario
def retention_overtakes_the_copy(kafka: Kafka) -> None:
    move = Migration(kafka, "overtaken")
    move.mirror("overtaken")
    move.old.delete_below("overtaken", 5)
    move.await_equal("overtaken")
    assert not move.entry("logs", "overtaken")["gaps"]

    move.run.kill()
    move.old.write("overtaken", range(10, 30))
    move.old.delete_below("overtaken", 20)
    move.run.start()
    move.await_equal("overtaken")
    assert move.entry("logs", "overtaken")["gaps"] == [{"partition": 0, "from": 10, "to": 20}]
    move.refuses("cutover --topic overtaken", "--accept-gaps", "10")
    move.do("cutover --topic overtaken --accept-gaps")


@scenario
def the_copy_misses_a_tombstone(kafka: Kafka) -> None:
    move = Migration(kafka, "table")
    move.old.create("table", configs=COMPACTED | {"delete.retention.ms": "8000"})
    move.old.write("table", range(10))
    move.start()
    move.await_equal("table")
    move.run.kill()
    assert not move.old.send("table", [{"key": "key 3", "value": None}])
    fillers = iter(range(10, 10_000))

    def is_forgotten() -> bool:
        move.old.write("table", [next(fillers)])
        return all(record.key != b"key 3" for record in move.old.read("table"))

    until("Kafka has removed the tombstone", is_forgotten)
    move.run.start()
    move.await_equal("table")


@scenario
def the_source_topic_is_deleted_or_created_again(kafka: Kafka) -> None:
    move = Migration(kafka, "again")
    move.mirror("again.created", "again.deleted", "again.kept")
    move.run.kill()
    move.old.delete("again.deleted")
    move.old.delete("again.created")
    move.old.create("again.created")
    move.old.write("again.created", range(100, 120))
    move.run.start()

    move.await_stop("again.created")
    move.await_rounds(move.old, "again.kept", lambda: move.new.numbers("again.deleted") == list(range(10)))
    assert move.new.numbers("again.created") == list(range(10))
    move.refuses("cutover --topic again.created", "again.created")
    move.do("abort --topic again.created")
    move.await_equal("again.created")


def restore(move: Migration, backup: Path) -> None:
    """Ends `run`, and replaces the cluster with its backup."""
    move.run.kill()
    move.flotilla.stop()
    data = new_path("restored")
    move.flotilla.cli("restore", backup, data)
    move.flotilla = Flotilla(data=data)
    move.new = Side(move.flotilla.kafka_config)


@scenario
def flotilla_is_restored_to_before_the_cutover(kafka: Kafka) -> None:
    """The source then has records from the lost cluster, which the restored mirror copies like any others."""
    move = Migration(kafka, "restored")
    move.mirror("restored.open", "restored.mirror")
    move.do("cutover --topic restored.open")
    backup = new_path("backup")
    move.flotilla.cli("backup", backup)
    move.do("cutover --topic restored.mirror")
    for topic in ("restored.open", "restored.mirror"):
        move.new.write(topic, range(10, 15))
        move.await_equal(topic)
    restore(move, backup)

    # The log that was already open gives the same offsets to other records.
    move.new.write("restored.open", range(100, 110))
    move.start()
    move.await_stop("restored.open")
    move.await_equal("restored.mirror")
    assert move.old.numbers("restored.open") == list(range(15))


@scenario
def a_restored_log_gets_its_own_lost_records_as_late_ones(kafka: Kafka) -> None:
    """The operator chooses Flotilla before `run` has noticed that the source's copies have lost their originals."""
    move = Migration(kafka, "orphans")
    move.mirror("orphans")
    move.do("cutover --topic orphans")
    move.new.write("orphans", [10])
    move.await_equal("orphans")
    backup = new_path("backup")
    move.flotilla.cli("backup", backup)
    move.new.write("orphans", range(11, 15))
    move.await_equal("orphans")
    restore(move, backup)

    move.do("cutover --topic orphans --late")
    move.start()
    move.await_stop("orphans")
    move.do("cutover --topic orphans --late")
    assert move.new.numbers("orphans") == list(range(15))


@scenario
def a_restored_log_rolls_back_without_run(kafka: Kafka) -> None:
    move = Migration(kafka, "behind")
    move.mirror("behind")
    move.do("cutover --topic behind")
    move.new.write("behind", [10])
    move.await_equal("behind")
    backup = new_path("backup")
    move.flotilla.cli("backup", backup)
    move.new.write("behind", range(11, 15))
    move.await_equal("behind")
    restore(move, backup)

    move.new.write("behind", [100])
    move.do("rollback --topic behind --late")
    assert move.old.numbers("behind") == [*range(15), 100]


@scenario
def topics_and_partitions_appear(kafka: Kafka) -> None:
    move = Migration(kafka, "growing")
    move.mirror("growing")
    move.old.grow("growing", 2)
    move.old.write("growing", range(5), partition=1)
    move.fill("growing.second")
    move.await_equal("growing", "growing.second")
    assert move.new.send("growing", [{"value": "0", "partition": 1}], {"message.timeout.ms": 2000})


@scenario
def a_record_is_damaged_or_too_large(kafka: Kafka) -> None:
    move = Migration(kafka, "bad")
    move.fill("bad.damaged", "bad.fine")
    assert not move.old.send("bad.damaged", [{"value": "the damaged body"}])
    change_byte(kafka, "bad.damaged", b"the damaged body", renews_crc=False)
    move.old.create("bad.large", configs={"max.message.bytes": "50000000"})
    move.old.write("bad.large", range(10))
    assert not move.old.send("bad.large", [{"value": bytes(40_000_000)}], {"message.max.bytes": 50_000_000})
    move.old.set_config("bad.large", "max.message.bytes", "1000000")

    move.start()
    for topic in ("bad.damaged", "bad.large"):
        move.old.write(topic, [11])
        assert "offset 10" in move.await_stop(topic)
        assert move.new.numbers(topic) == list(range(10))
        move.refuses(f"cutover --topic {topic} --accept-gaps", topic)
    move.await_equal("bad.fine")


@scenario
def flotilla_is_away_or_its_disk_is_full(kafka: Kafka) -> None:
    # A secure dev cluster writes no probe, so it also starts with a full disk.
    flotilla = Flotilla(secure=True)
    move = Migration(kafka, "full", flotilla)
    move.mirror("full")
    flotilla.stop()
    flotilla.command.append("--set=storage.disk_free_bytes_min=1000000GiB")
    flotilla.start()
    move.await_finding("disk")

    move.old.write("full", range(10, 20))
    move.refuses("cutover --topic full --timeout 8s")
    assert move.status()["lag"] != 0
    assert move.new.numbers("full") == list(range(10))

    flotilla.stop()
    flotilla.command.pop()
    flotilla.start()
    move.await_equal("full")


@scenario
def a_second_run_fences_the_first(kafka: Kafka) -> None:
    move = Migration(kafka, "twice")
    move.mirror("twice")
    first = move.run
    first.may_exit = True
    move.start()
    assert first.wait() != 0
    move.old.write("twice", range(10, 20))
    move.await_equal("twice")


@scenario
def the_source_is_away_and_returns_truncated(kafka: Kafka) -> None:
    move = Migration(kafka, "cut")
    topics = ("cut.shorter", "cut.rewritten", "cut.intact")
    move.mirror(*topics)
    sizes = {topic: segment(kafka, topic).stat().st_size for topic in topics[:2]}
    for topic in topics:
        move.old.write(topic, range(10, 20))
    move.await_equal(*topics)
    until("the lag is 0", lambda: move.status()["lag"] == 0)

    kafka.kill()
    until("the lag is unknown", lambda: move.status()["lag"] is None)
    for topic, size in sizes.items():
        os.truncate(segment(kafka, topic), size)
    # While `run` is paused, one log grows beyond its former end, so that only its records reveal the truncation.
    move.run.send(signal.SIGSTOP)
    kafka.start()
    move.old.write("cut.rewritten", range(100, 120))
    move.old.write("cut.intact", range(20, 30))
    move.run.send(signal.SIGCONT)

    move.await_equal("cut.intact")
    for topic in sizes:
        move.await_stop(topic)
        assert move.new.numbers(topic) == list(range(20))


with session():
    run_scenarios(Kafka(*QUICK_CLEANER))

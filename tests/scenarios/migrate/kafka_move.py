"""Moves applications, records of every shape, and groups from a real Kafka that requires TLS, SCRAM and ACLs."""

import subprocess
from contextlib import closing, suppress
from pathlib import Path

from kafka_load import Application, Transactional, running
from kafka_sides import COMPACTED, QUICK_CLEANER, Migration, Side, change_byte, numbered, segment
from testbed import (Flotilla, kafka_program, new_file, new_path, output, report, run_scenarios, scenario, scope,
                     session, until)
from testbed.brokers import Kafka

YEAR_MS = 365 * 86_400_000
HIGH_START = 2**32 + 1000


def kill_run(move: Migration, times: int, destination: Side, topic: str) -> None:
    """Kills `run` each time that it has copied something."""
    for _ in range(times):
        end = destination.bounds(topic)[1]
        until(f"the copy of {topic} advances", lambda: destination.bounds(topic)[1] > end)
        move.run.kill_and_restart()


def interrupt_and_repeat(move: Migration, command: str, after_s: float) -> None:
    """The command must be safe to repeat wherever the kill hits it, and also after it has finished."""
    process = move.flotilla.spawn("migrate", *command.split(), *move.login, may_exit=True)
    with suppress(subprocess.TimeoutExpired):
        assert process.child.wait(after_s) == 0, process.output()
    process.kill()
    move.do(command)


def create_with_high_start(move: Migration, topic: str) -> None:
    """Kafka starts a new partition at the offset in the name of a segment that it finds."""
    file = segment(move.kafka, topic, HIGH_START)
    file.parent.mkdir()
    file.touch()
    move.fill(topic)
    assert move.old.bounds(topic) == (HIGH_START, HIGH_START + 10)


@scenario
def two_applications_move_under_load_and_one_returns(kafka: Kafka) -> None:
    flotilla = Flotilla(nodes=3, secure=True)
    move = Migration(kafka, "shop", flotilla)
    old, new = move.old, move.new
    billing = Application(old, "shop.orders", "billing")
    accounting = Transactional(old, "shop.payments", "accounting", "shop.ledger")
    of_accounting = "--topic shop.payments --topic shop.ledger --group accounting"

    with running(old, billing, accounting):
        move.start()
        until("the mirrors exist", lambda: new.partitions("shop.orders") and new.partitions("shop.ledger"))
        kill_run(move, 3, new, "shop.orders")
        flotilla.kill_leader("shop.orders")
        kill_run(move, 2, new, "shop.ledger")
        until("a position arrives under load", lambda: new.position("billing", "shop.orders") > 0)

        move.allow_writing()
        billing.stop()
        interrupt_and_repeat(move, "cutover --topic shop.orders --group billing", after_s=3)
        assert new.read("shop.orders") == old.read("shop.orders")
        billing.start(new)
        kill_run(move, 2, old, "shop.orders")
        flotilla.kill_leader("shop.orders")
        billing.await_progress()

        accounting.stop()
        interrupt_and_repeat(move, f"cutover {of_accounting}", after_s=6)
        assert new.read("shop.ledger") == old.read("shop.ledger")
        accounting.start(new)
        kill_run(move, 3, old, "shop.ledger")
        accounting.await_progress()

        accounting.stop()
        interrupt_and_repeat(move, f"rollback {of_accounting}", after_s=6)
        new.assert_read_only("shop.payments")
        accounting.start(old)
        accounting.await_progress()
        accounting.finish(old)
        billing.finish(new)

    move.await_equal("shop.orders")
    old.await_position("billing", "shop.orders", new.position("billing", "shop.orders"))
    move.do("verify")
    flotilla.assert_not_stored_or_printed(kafka.passwords["shop"])
    assert flotilla.password not in move.run.log.read_text()


@scenario
def records_of_every_shape_keep_their_offsets(kafka: Kafka) -> None:
    move = Migration(kafka, "shape")
    old, new = move.old, move.new
    create_with_high_start(move, "shape.high")
    old.commit("high", "shape.high", HIGH_START + 4, "a checkpoint")

    old.create("shape.empty")
    move.fill("shape.trimmed", "shape.emptied", "shape.mixed")
    old.delete_below("shape.trimmed", 4)
    old.delete_below("shape.emptied", 10)
    unusual = [{"value": None}, {"value": b"", "key": b""}, {"value": b"\0" * 500_000}, {"timestamp": 1},
               {"headers": [("twice", b"1"), ("twice", None)]}]
    for codec in ("none", "gzip", "snappy", "lz4", "zstd"):
        assert not old.send("shape.mixed", unusual, {"compression.type": codec})
    old.create("shape.stamped", configs={"message.timestamp.type": "LogAppendTime"})
    old.write("shape.stamped", range(10))

    old.create("shape.markers")
    old.transact("shape.markers", range(5))
    old.transact("shape.markers", [-1], commits=False)
    old.transact("shape.markers", range(5, 10))
    old.commit("markers", "shape.markers", 14)

    old.create("shape.compacted", configs=COMPACTED)
    assert not old.send("shape.compacted", map(numbered, range(100)), {"compression.type": "zstd", "linger.ms": 100})
    assert not old.send("shape.compacted", [{"key": f"key {number}", "value": None} for number in range(0, 100, 3)])
    fillers = iter(range(100, 10_000))

    def is_compacted() -> bool:
        old.write("shape.compacted", [next(fillers)])
        return old.read("shape.compacted")[0].offset > 0

    until("Kafka has compacted the topic", is_compacted)

    topics = [f"shape.{name}" for name in "high trimmed emptied empty mixed stamped markers compacted".split()]
    move.start()
    move.await_equal(*topics)
    move.do("verify")
    old.set_config("shape.mixed", "max.message.bytes", "2000000")
    move.do("cutover --topic shape.* --group high --group markers --no-rollback")

    assert new.get_config("shape.mixed", "max.message.bytes") == "2000000"
    assert new.get_config("shape.mixed", "retention.ms") == str(YEAR_MS)
    assert new.get_config("shape.compacted", "cleanup.policy") == "compact"
    assert new.position("high", "shape.high") == HIGH_START + 4
    assert new.committed("high", "shape.high").metadata == old.committed("high", "shape.high").metadata
    assert new.position("markers", "shape.markers") == 14
    assert new.read("shape.markers", 13) == []
    for topic in topics:
        start, end = old.bounds(topic)
        assert new.bounds(topic) == (start, end), topic
        new.write(topic, [77])
        assert new.read(topic)[-1].offset == end, topic


@scenario
def a_position_in_a_leading_gap_stays_valid(kafka: Kafka) -> None:
    move = Migration(kafka, "leading")
    move.old.create("leading")
    move.old.transact("leading", [-1], commits=False)
    move.old.transact("leading", [7])
    move.old.commit("leading", "leading", 0)
    move.start()
    move.await_equal("leading")
    move.do("cutover --topic leading --group leading --no-rollback")

    with closing(move.new.consumer("leading")) as consumer:
        consumer.subscribe(["leading"])
        [first] = until("the group reads", lambda: consumer.consume(1, 0.5))
        assert (first.error(), first.offset()) == (None, 2), first.error()


@scenario
def a_reading_user_suffices_until_the_cutover(kafka: Kafka) -> None:
    move = Migration(kafka, "reading")
    move.fill("reading", "unselected")
    move.old.commit("readers", "reading", 4)
    wrong = ["--source-user=reading", "--source-password-file", new_file("password", "mistyped-word"), *move.login[4:]]
    move.flotilla.cli("migrate", "run", kafka.url, *wrong, status=1)
    assert move.flotilla.attempt("migrate", "run", f"kafka://reading:mistyped-word@{kafka.address}").returncode

    move.do(f"run {kafka.url} --only reading --dry-run")
    move.start()
    move.await_equal("reading")
    move.new.await_position("readers", "reading", 4)
    move.do("verify")
    assert not move.new.partitions("unselected")

    move.refuses("cutover --topic reading --group readers", "--no-rollback")
    move.new.assert_read_only("reading")
    move.await_finding("reading")
    move.run.may_exit = True
    move.do("abort")
    move.run.wait()
    until("the mirror is deleted", lambda: not move.new.partitions("reading"))
    assert move.old.numbers("reading") == list(range(10))
    for password in ("mistyped-word", kafka.passwords["reading"]):
        move.flotilla.assert_not_stored_or_printed(password)


@scenario
def a_changed_byte_fails_verify(kafka: Kafka) -> None:
    move = Migration(kafka, "changed")
    move.fill("changed")
    assert not move.old.send("changed", [{"key": "the key", "value": "the body", "headers": [("a", b"the header")]}])
    move.old.write("changed", range(10))
    move.start()
    move.await_equal("changed")
    move.do("verify")

    for text in (b"the key", b"the body", b"the header"):
        change_byte(kafka, "changed", text, renews_crc=True)
        move.refuses("verify", "changed", "offset 10")
        change_byte(kafka, "changed", b"u" + text[1:], renews_crc=True)


@scenario
def a_share_group_moves_alone_and_skips_gaps(kafka: Kafka) -> None:
    move = Migration(kafka, "jobs")
    old, new = move.old, move.new
    move.fill("jobs")
    old.set_config("workers", "share.auto.offset.reset", "earliest", kind="group")
    old.work("workers", "jobs", range(10))
    old.write("jobs", [10])
    old.work("workers", "jobs", range(10, 11))
    old.transact("jobs", range(11, 15))
    old.transact("jobs", range(15, 20))

    # The start offset that Kafka stores can lag behind the last acknowledgement.
    tool = kafka_program("org.apache.kafka.tools.consumer.group.ShareGroupCommand")
    described = output(*tool, "--bootstrap-server", kafka.bootstrap, "--describe", "--group", "workers")
    start = int(dict(zip(*map(str.split, described.splitlines())))["START-OFFSET"])
    report(f"the share group starts at offset {start} in Kafka")
    assert start in (10, 11)

    move.start()
    move.await_equal("jobs")
    move.allow_writing()
    move.do("cutover --group workers")
    old.write("jobs", range(20, 30))
    new.work("workers", "jobs", range(start, 30))

    old.write("jobs", range(30, 40))
    move.do("rollback --group workers")
    old.work("workers", "jobs", range(30, 40))


def resume_from(move: Migration, backup: Path) -> None:
    """The restored cluster has the read-only mirror, and can complete the migration."""
    data = new_path("restored")
    move.flotilla.cli("restore", backup, data)
    move.flotilla = Flotilla(data=data)
    move.new = Side(move.flotilla.kafka_config)
    assert move.new.read("saved") == move.old.read("saved")[:20]
    assert move.new.bounds("saved") == (HIGH_START, HIGH_START + 24)
    move.new.assert_read_only("saved")

    move.start()
    move.await_equal("saved")
    move.do("cutover --topic saved --group savers --no-rollback")
    assert move.new.position("savers", "saved") == HIGH_START + 26
    move.new.write("saved", [30])
    assert move.new.numbers("saved") == list(range(31))


@scenario
def a_mirror_passes_through_a_backup_and_the_archive(kafka: Kafka) -> None:
    vault, backup, fetched = map(new_path, ["vault", "backup", "fetched"])
    key = new_file("archive.key", "the key of the archive of a mirror")
    flotilla = Flotilla(settings=(f"archive.to={vault}", f"archive.key_file={key}"))
    move = Migration(kafka, "saved", flotilla)
    create_with_high_start(move, "saved")
    move.old.transact("saved", range(10, 15))
    move.old.commit("savers", "saved", HIGH_START + 3)
    move.start()
    move.await_equal("saved")
    flotilla.cli("archive", "on")
    flotilla.cli("archive", "now")

    # The second recovery point holds only the changes, which begin and end with a gap.
    move.old.transact("saved", [-1], commits=False)
    move.old.transact("saved", range(15, 20))
    until("the last marker is copied", lambda: move.new.bounds("saved") == move.old.bounds("saved"))
    flotilla.cli("archive", "now")
    flotilla.cli("backup", backup)
    flotilla.cli("archive", "verify", vault, "--key-file", key)
    flotilla.cli("archive", "fetch", vault, fetched, "--key-file", key)

    flotilla.cli("restore", backup, "--topic", "saved", "--as", "single")
    move.new.write("single", [20])
    assert move.new.numbers("single") == list(range(21))
    move.run.kill()
    flotilla.stop()

    move.old.write("saved", range(20, 30))
    move.old.commit("savers", "saved", HIGH_START + 26)
    for directory in (backup, fetched):
        with scope():
            resume_from(move, directory)


with session():
    run_scenarios(Kafka(*QUICK_CLEANER, f"log.retention.ms={YEAR_MS}", "group.share.min.heartbeat.interval.ms=500",
                        "group.share.heartbeat.interval.ms=500", secure=True))

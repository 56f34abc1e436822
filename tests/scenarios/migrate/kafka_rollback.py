"""The way back to Kafka: the copy back, a rollback with and without Flotilla, and writes on both sides."""

from kafka_sides import Migration
from testbed import Flotilla, run_scenarios, scenario, session, until
from testbed.brokers import Kafka


def cut_over(kafka: Kafka, name: str, *others: str, flotilla: Flotilla | None = None) -> Migration:
    """Moves topics with the numbers 0 to 9, and the group `name`, which is at offset 5 of the topic `name`."""
    move = Migration(kafka, name, flotilla)
    move.mirror(name, *others)
    move.old.commit(name, name, 5)
    for topic in (name, *others):
        move.allow_writing(topic)
    move.do(f"cutover --topic {name}* --group {name}")
    return move


@scenario
def clients_continue_at_the_source_when_all_of_flotilla_dies(kafka: Kafka) -> None:
    move = cut_over(kafka, "outage", "outage.other", flotilla=Flotilla(nodes=3))
    old, new = move.old, move.new
    new.write("outage", range(10, 20))
    new.commit("outage", "outage", 15)
    old.await_position("outage", "outage", 15)
    move.await_equal("outage")

    move.run.kill()
    new.write("outage", range(20, 30))
    new.commit("outage", "outage", 28)
    move.flotilla.control("kill")
    old.write("outage", range(100, 115))
    assert old.numbers("outage", old.position("outage", "outage")) == [*range(15, 20), *range(100, 115)]
    old.commit("outage", "outage", 22)
    old.delete_below("outage", 2)

    def is_untouched() -> bool:
        has_records = old.numbers("outage") == at_source and new.numbers("outage") == list(range(30))
        return has_records and (old.position("outage", "outage"), new.position("outage", "outage")) == (22, 28)

    at_source = old.numbers("outage")
    move.flotilla.control("restart")
    move.run.start()
    move.await_stop("outage")
    move.await_finding("outage")
    move.await_rounds(new, "outage.other", is_untouched)
    move.refuses("abort --topic outage", "outage")
    move.refuses("rollback --topic outage --group outage", "--late")
    assert is_untouched()

    for _ in range(2):
        move.do("rollback --topic outage --group outage --late --keep-positions source")
        assert old.numbers("outage") == [*at_source, *range(20, 30)]
    assert old.position("outage", "outage") == 22
    new.assert_read_only("outage")


@scenario
def positions_are_translated_after_transactions(kafka: Kafka) -> None:
    move = cut_over(kafka, "shifted")
    old, new = move.old, move.new
    for first in (10, 15, 20):
        new.transact("shifted", [-1], commits=False)
        new.transact("shifted", range(first, first + 5))
        move.run.kill_and_restart()
    offsets = [record.offset for record in new.read("shifted")]
    for number in (12, 20, 17):
        new.commit("shifted", "shifted", offsets[number])
        old.await_position("shifted", "shifted", number)

    move.run.kill()
    new.transact("shifted", range(25, 30))
    new.commit("shifted", "shifted", new.bounds("shifted")[1])
    assert "differ" in move.do("rollback --topic shifted --group shifted")
    assert old.numbers("shifted") == list(range(30))
    assert [record[2:] for record in old.read("shifted")] == [record[2:] for record in new.read("shifted")]
    assert old.position("shifted", "shifted") == 30


@scenario
def a_position_returns_only_after_the_output_of_its_work(kafka: Kafka) -> None:
    move = cut_over(kafka, "work", "work.output")
    kafka.revoke("work", "write", "topic", "work.output")
    move.new.write("work.output", range(10, 15))
    move.new.commit("work", "work", 10)
    move.await_rounds(move.new, "work", lambda: move.old.position("work", "work") == 5)

    move.allow_writing("work.output")
    move.old.await_position("work", "work", 10)
    assert move.old.numbers("work.output") == list(range(15))


@scenario
def a_commit_at_the_source_is_not_overwritten(kafka: Kafka) -> None:
    move = cut_over(kafka, "both")
    move.old.commit("both", "both", 6)
    move.new.commit("both", "both", 9)
    until("the conflict is reported", lambda: move.entry("groups", "both").get("conflict"))
    move.refuses("rollback --topic both --group both", "--keep-positions")
    assert move.old.position("both", "both") == 6


@scenario
def topics_and_partitions_appear_after_the_cutover(kafka: Kafka) -> None:
    move = cut_over(kafka, "later", "later.deleted")
    move.allow_writing()
    move.new.delete("later.deleted")
    move.new.grow("later", 2)
    move.new.write("later", range(5), partition=1)
    move.new.create("later.new")
    move.new.write("later.new", range(5))
    move.fill("later.old")
    move.await_equal("later", "later.new", "later.old")
    assert move.old.numbers("later.deleted") == list(range(10))


@scenario
def a_topic_that_returned_can_move_again(kafka: Kafka) -> None:
    move = cut_over(kafka, "second")
    move.run.kill()
    move.new.transact("second", range(10, 15))
    move.refuses("abort", "second")
    move.do("rollback --topic second --group second")
    move.old.write("second", range(15, 20))

    move.do("abort")
    move.start()
    move.await_equal("second")
    move.do("cutover --topic second --group second")
    assert move.new.numbers("second") == list(range(20))
    assert move.new.position("second", "second") == 5


@scenario
def a_working_or_broken_copy_back_can_be_ended(kafka: Kafka) -> None:
    move = cut_over(kafka, "ended", "ended.broken", "ended.other")
    move.new.write("ended", range(10, 15))
    move.new.commit("ended", "ended", 15)
    move.old.await_position("ended", "ended", 15)
    move.old.delete("ended.broken")
    move.await_stop("ended.broken")

    move.do("cutover --topic ended --topic ended.broken --no-rollback")
    assert not move.entry("logs", "ended.broken")["copies_back"]
    move.await_rounds(move.new, "ended.other", lambda: not move.entry("logs", "ended")["stopped"])
    move.old.write("ended", [100])
    assert "offset 15" in move.await_stop("ended")
    move.do("cutover --topic ended --late")
    assert move.new.numbers("ended") == [*range(15), 100]


@scenario
def retention_waits_for_the_copy_back_until_finish(kafka: Kafka) -> None:
    """Must be last, because it ends the broker."""
    move = cut_over(kafka, "held")
    new = move.new
    move.run.kill()
    new.create("free")
    for topic in ("held", "free"):
        new.write(topic, range(10, 20))
        new.set_config(topic, "segment.ms", "1000")
        new.set_config(topic, "retention.ms", "1000")
    until("retention has emptied the other topic", lambda: not new.read("free"))
    move.await_finding("migrat")
    assert new.numbers("held")[-10:] == list(range(10, 20))

    kafka.kill()
    move.flotilla.cli("migrate", "finish")
    until("retention has emptied the topic", lambda: not new.read("held"))
    assert not move.status()


with session():
    run_scenarios(Kafka(secure=True))

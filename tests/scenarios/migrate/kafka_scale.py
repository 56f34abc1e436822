"""A migration from Kafka with thousands of partitions, and one that loses the only node that it was told about."""

import os
import re
from pathlib import Path

from kafka_sides import Migration
from testbed import TIMEOUT_S, Flotilla, run_scenarios, scenario, session, until
from testbed.brokers import Kafka

MEMORY_KIB_MAX = 256 * 1024


@scenario
def the_copy_and_a_cutover_continue_on_another_node(kafka: Kafka) -> None:
    flotilla = Flotilla(nodes=3)
    move = Migration(kafka, "lost", flotilla)
    first = flotilla.nodes[0]
    move.fill("lost")
    move.old.commit("lost", "lost", 4)
    move.start("--admin", first["admin"])
    move.await_equal("lost")

    cutover = flotilla.spawn("migrate", "cutover", "--topic=lost", "--group=lost", "--admin", first["admin"],
                             may_exit=True)
    cutover.await_output("waiting")
    flotilla.control("kill", first["id"])
    assert cutover.wait() == 0, cutover.output()
    assert move.new.position("lost", "lost") == 4
    move.new.write("lost", range(10, 20))
    until("the copy back works", lambda: move.old.numbers("lost") == list(range(20)))


@scenario
def thousands_of_partitions_need_little_memory(kafka: Kafka) -> None:
    move = Migration(kafka, "wide")
    value = os.urandom(150_000)
    for number in range(10):
        move.old.create(f"wide.{number}", 200)
        assert not move.old.send(f"wide.{number}", ({"value": value, "partition": index} for index in range(200)))

    move.start()
    until("the lag is 0", lambda: move.status().get("lag") == 0, 3 * TIMEOUT_S)
    assert "2000 records" in move.do("verify")
    move.do("cutover --topic wide.*")
    move.new.write("wide.9", [1])
    until("the copy back works", lambda: move.old.bounds("wide.9") == (0, 2))
    peak_kib = int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{move.run.child.pid}/status").read_text())[1])
    print(f"{move.run.output()}run needed {peak_kib // 1024} MiB")
    assert peak_kib < MEMORY_KIB_MAX


with session():
    run_scenarios(Kafka("log.index.size.max.bytes=4096"))

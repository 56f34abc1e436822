"""Migrates from three Kafka brokers, while some of them are killed and paused.

The controller is a fourth process, so that it keeps its quorum while two brokers are away.
"""

import signal
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from typing import Any

from confluent_kafka import KafkaException, TopicPartition, admin

from kafka_load import PARTITIONS, Application, running
from kafka_sides import Migration, Side, only_result, retrying
from testbed import (TIMEOUT_S, WORK, Process, free_ports, kafka_program, new_file, new_path, output, report,
                     run_scenarios, scenario, session, until)

CONTROLLER = 9
BURST = 30_000
FALSE_ALARMS = ("--late", "written after the cutover", "may be repeated", "has stopped:")
SETTINGS = """
controller.listener.names=CONTROLLER
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT
auto.create.topics.enable=false
default.replication.factor=3
min.insync.replicas=2
offsets.topic.num.partitions=3
group.initial.rebalance.delay.ms=0
broker.heartbeat.interval.ms=1000
leader.imbalance.check.interval.seconds=5
log.cleaner.dedupe.buffer.size=4000000
"""


class Server(Process):
    def __init__(self, node: int, port: int, controller_port: int) -> None:
        self.node = node
        self.address = f"127.0.0.1:{port}"
        self.data = new_path(f"kafka-{node}")
        role, listener = ("controller", "CONTROLLER") if node == CONTROLLER else ("broker", "PLAINTEXT")
        lines = [f"node.id={node}", f"process.roles={role}", f"listeners={listener}://{self.address}",
                 f"controller.quorum.voters={CONTROLLER}@127.0.0.1:{controller_port}", f"log.dirs={self.data}"]
        config = new_file("kafka.properties", "\n".join(lines) + SETTINGS)
        output(*kafka_program("kafka.tools.StorageTool"), "format", "-t", "Zmxvd2lsbGEtcGVlcjAwMQ", "-c", config)
        super().__init__(f"kafka-{node}", [*kafka_program("kafka.Kafka"), config])

    def metadata(self) -> admin.ClusterMetadata:
        """Empty if the broker does not respond."""
        client = admin.AdminClient({"bootstrap.servers": self.address, "log_level": 0})
        with suppress(KafkaException):
            return client.list_topics(timeout=2)
        return admin.ClusterMetadata()

    def log_bytes(self, topic: str) -> int:
        return sum(file.stat().st_size for file in self.data.glob(f"{topic}-0/*.log"))


class Cluster:
    """Has the attributes of `testbed.brokers.Kafka` that a `Migration` uses."""

    def __init__(self) -> None:
        port = free_ports(4)
        Server(CONTROLLER, port, port)
        self.brokers = [Server(node, port + node, port) for node in (1, 2, 3)]
        self.address = self.bootstrap = ",".join(broker.address for broker in self.brokers)
        self.url = f"kafka://{self.address}"
        self.kafka_config: dict[str, Any] = {"bootstrap.servers": self.bootstrap, "log_level": 0}
        until("all brokers are in sync", self.is_in_sync)

    def is_in_sync(self) -> bool:
        views = [broker.metadata() for broker in self.brokers]
        partitions = [it for view in views for topic in view.topics.values() for it in topic.partitions.values()]
        return all(len(view.brokers) == 3 for view in views) and all(len(it.isrs) == 3 for it in partitions)

    @contextmanager
    def outage(self, killed: Sequence[Server] = (), paused: Sequence[Server] = ()) -> Iterator[None]:
        """Lasts until the block has ended, and the controller has fenced the brokers."""
        [survivor, *_] = others = [broker for broker in self.brokers if broker not in [*killed, *paused]]
        for broker in paused:
            broker.send(signal.SIGSTOP)
        for broker in killed:
            broker.kill()
        report(f"killed {[broker.node for broker in killed]}, paused {[broker.node for broker in paused]}")
        try:
            yield
            until("the brokers are fenced", lambda: len(survivor.metadata().brokers) == len(others))
        finally:
            for broker in paused:
                broker.send(signal.SIGCONT)
            for broker in killed:
                broker.start()
        until("all brokers are in sync", self.is_in_sync)


def assert_no_false_alarm(move: Migration) -> None:
    """Only the migration writes to the passive side, so no command may suspect another writer."""
    move.flotilla.cli("migrate", "status")
    for log in [move.run.log, WORK / "commands.log", *WORK.glob("*-migrate-cutover.log"),
                *WORK.glob("*-migrate-rollback.log")]:
        alarms = [line for line in log.read_text().splitlines() if any(alarm in line for alarm in FALSE_ALARMS)]
        assert not alarms, f"{log}: {alarms}"


def burst(side: Side, topic: str, first: int) -> None:
    records = ({"value": str(number)} for number in range(first, first + BURST))
    assert not side.send(topic, records, {"batch.size": 800, "max.in.flight": 5, "enable.idempotence": True})


def switch_in_outage(move: Migration, cluster: Cluster, command: str, killed: Server, paused: Server) -> None:
    """Starts `run` and the command together. If the outage makes the command fail, repeats it afterwards."""
    move.run.start()
    process = move.flotilla.spawn("migrate", *command.split(), may_exit=True)
    process.await_output("waiting until the application has stopped")
    with cluster.outage([killed], [paused]):
        assert process.child.poll() is None, process.output()
    if process.wait() != 0:
        report(f"repeating the command after: {process.output()}")
        move.do(command)
    assert_no_false_alarm(move)


def positions(side: Side, application: Application) -> list[int]:
    """Asks a new consumer, because the admin client of librdkafka can crash after its coordinator was killed."""
    partitions = [TopicPartition(application.topic, index) for index in range(PARTITIONS)]
    with closing(side.consumer(application.group)) as consumer:
        return [partition.offset for partition in retrying(lambda: consumer.committed(partitions, TIMEOUT_S))]


@scenario
def each_phase_survives_a_killed_and_a_paused_broker(cluster: Cluster) -> None:
    move = Migration(cluster, "shop")
    old, new = move.old, move.new
    first, second, third = cluster.brokers
    billing = Application(old, "shop.orders", "billing")
    accounting = Application(old, "shop.payments", "accounting")
    # The bursts in this topic are left for the commands to copy. Small batches keep the copy back busy.
    old.create("shop.bulk", configs={"max.message.bytes": "1000"})
    of_billing = "--topic shop.orders --topic shop.bulk --group billing"

    with running(old, billing, accounting):
        move.start()
        until("the mirror exists", lambda: new.partitions("shop.orders"))
        until("a position arrives", lambda: max(positions(new, billing)) > 0)
        with cluster.outage([first], [second]):
            pass
        billing.await_progress()
        assert_no_false_alarm(move)

        move.run.kill()
        billing.stop()
        burst(old, "shop.bulk", 0)
        switch_in_outage(move, cluster, f"cutover {of_billing} --rate 100KiB", killed=second, paused=third)
        assert new.read("shop.orders") == old.read("shop.orders")
        assert new.numbers("shop.bulk") == list(range(BURST))
        assert positions(new, billing) == positions(old, billing)
        billing.start(new)
        accounting.stop()
        move.do("cutover --topic shop.payments --group accounting")
        accounting.start(new)

        accounting.await_progress()
        with cluster.outage([third], [first]):
            billing.await_progress()
            move.run.kill_and_restart()
        copied = sum(positions(new, billing))
        until("the copy back continues", lambda: sum(positions(old, billing)) >= copied)
        assert_no_false_alarm(move)

        move.run.kill()
        billing.stop()
        burst(new, "shop.bulk", BURST)
        switch_in_outage(move, cluster, f"rollback {of_billing}", killed=first, paused=third)
        assert old.read("shop.orders") == new.read("shop.orders")
        assert old.numbers("shop.bulk") == new.numbers("shop.bulk") == list(range(2 * BURST))
        assert positions(old, billing) == positions(new, billing)
        billing.start(old)
        billing.await_progress()
        billing.finish(old)
        accounting.finish(new)

    move.await_equal("shop.payments")
    until("the positions are equal", lambda: positions(old, accounting) == positions(new, accounting))
    assert sum(positions(old, accounting)) == len(accounting.acknowledged)
    assert sum(positions(old, billing)) == len(billing.acknowledged)
    move.do("verify")
    assert_no_false_alarm(move)


@scenario
def a_batch_that_is_not_yet_replicated_is_not_repeated(cluster: Cluster) -> None:
    move = Migration(cluster, "slow")
    first, leader, third = cluster.brokers
    only_result(move.old.admin.create_topics([admin.NewTopic("slow", 1, replica_assignment=[[2, 1, 3]])]))
    move.start()
    until("the mirror exists", lambda: move.entry("logs", "slow"))
    move.do("cutover --topic slow")
    move.new.write("slow", range(10))
    move.await_equal("slow")

    def restart_before_replication(start: int, killed: list[Server], paused: list[Server]) -> None:
        until("broker 2 leads", lambda: leader.metadata().topics["slow"].partitions[0].leader == leader.node)
        size = leader.log_bytes("slow")
        with cluster.outage(killed, paused):
            move.new.write("slow", range(start, start + 5))
            until("the leader has the batch", lambda: leader.log_bytes("slow") > size)
            move.run.kill()
            move.new.write("slow", range(start + 5, start + 10))
            move.run.start()
            assert len(leader.metadata().topics["slow"].partitions[0].isrs) == 3, "the restart came too late"
        move.new.write("slow", range(start + 10, start + 15))
        until("the last record is copied back", lambda: start + 14 in move.old.numbers("slow"))
        assert move.old.numbers("slow") == list(range(start + 15))
        assert_no_false_alarm(move)

    restart_before_replication(10, killed=[], paused=[third])
    restart_before_replication(25, killed=[first], paused=[])
    # Without both followers, the batch stays unreplicated even after they are fenced.
    restart_before_replication(40, killed=[third], paused=[first])

    move.do("rollback --topic slow")
    assert move.old.read("slow") == move.new.read("slow")


with session():
    run_scenarios(Cluster())

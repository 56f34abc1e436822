"""Pipelined publishes are stored once and in order, although requests are lost or refused, and leaders change."""

import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from distant import DistantCluster
from publishers import Amqp, JetStream, Publisher, Redis
from testbed import TIMEOUT_S, report, run_scenarios, scenario, session, until

ROUND_TRIP_S = 0.03
GATEWAY = 1
LEADER = 2


def stored(cluster: DistantCluster, log: str) -> Iterator[bytes]:
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "reader", "log_level": 0,
                         "enable.auto.commit": False, "enable.partition.eof": True, "fetch.wait.max.ms": 10})
    consumer.assign([TopicPartition(log, 0, 0)])
    while not (record := consumer.poll(TIMEOUT_S)).error():
        yield b"".join([record.value() or b"", *(value for _, value in record.headers() or [])])
    assert record.error().code() == KafkaError._PARTITION_EOF, record.error()
    consumer.close()


def verify(cluster: DistantCluster, publisher: Publisher, may_fail: bool = False) -> None:
    until(f"the publishes to {publisher.log} are answered", publisher.is_done)
    pattern = re.compile(rb"<(\d+)>" + re.escape(publisher.padding))
    numbers = [int(found[1]) for record in stored(cluster, publisher.log) if (found := pattern.search(record))]
    confirmed = {number for number, is_confirmed in publisher.outcomes.items() if is_confirmed}
    report(f"{publisher.log}: {publisher.sent} sent, {len(confirmed)} confirmed, {len(numbers)} stored")
    disorder = [pair for pair in zip(numbers, numbers[1:]) if pair[0] >= pair[1]]
    assert not disorder, f"repeated or out of order: {disorder[:10]}"
    assert confirmed <= set(numbers), "confirmed messages are lost"
    assert may_fail or len(confirmed) == publisher.sent


def await_progress(publishers: list[Publisher]) -> None:
    goals = {one: one.sent for one in publishers}
    until("publishes are answered", lambda: all(one.is_closed or len(one.outcomes) > goals[one] for one in publishers))


@contextmanager
def load(cluster: DistantCluster, name: str, may_fail: bool = False) -> Iterator[list[Publisher]]:
    publishers = [kind(cluster, GATEWAY, name + kind.__name__) for kind in (Amqp, Redis, JetStream)]
    # The leader of this queue appends in rounds, and therefore refuses pipelined requests.
    publishers.append(Amqp(cluster, GATEWAY, f"{name}Bounded"))
    policy = ("max-length=1000000", "overflow=reject-publish")
    cluster.cli("policy", "set", "bounded", "Bounded", *policy)
    for publisher in publishers:
        cluster.lead(publisher.log, LEADER)

    stop = threading.Event()
    threads = [threading.Thread(target=publisher.run, args=(stop,), daemon=True) for publisher in publishers]
    for thread in threads:
        thread.start()
    try:
        await_progress(publishers)
        yield publishers
        await_progress(publishers)
    finally:
        stop.set()

    for thread, publisher in zip(threads, publishers):
        thread.join()
        verify(cluster, publisher, may_fail)


@scenario
def leaders_move(cluster: DistantCluster) -> None:
    with load(cluster, "moved") as publishers:
        for node in (GATEWAY, 3):
            for publisher in publishers:
                cluster.lead(publisher.log, node)
            await_progress(publishers)


@scenario
def connections_are_reset(cluster: DistantCluster) -> None:
    with load(cluster, "reset", may_fail=True):
        cluster.proxy.reset()


@scenario
def the_leader_is_killed(cluster: DistantCluster) -> None:
    with load(cluster, "killed"):
        cluster.processes[LEADER].kill()
    cluster.processes[LEADER].start()
    cluster.await_health()


@scenario
def a_first_copy_before_the_tail_is_found(cluster: DistantCluster) -> None:
    publisher = Amqp(cluster, GATEWAY, "busy")
    cluster.lead("busy", LEADER)
    threading.Thread(target=publisher.read_responses, daemon=True).start()
    publisher.send(1)
    until("the gateway knows the leader", publisher.is_done)
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "linger.ms": 1_000, "log_level": 0})
    producer.produce("busy", b"filler")
    assert producer.flush(TIMEOUT_S) == 0

    # The muted node gives up its leadership after a few seconds, so one Kafka batch fills the tail quickly.
    cluster.proxy.muted = cluster.port("peer", LEADER)
    publisher.send(20)
    until("a first copy is stored", lambda: len(list(stored(cluster, "busy"))) > 2)
    for _ in range(5_000):
        producer.produce("busy", b"filler")
    assert producer.flush(TIMEOUT_S) == 0
    assert not publisher.is_done()
    cluster.processes[LEADER].kill()
    cluster.proxy.muted = None
    verify(cluster, publisher)


@scenario
def the_append_budget_refuses_requests(_: DistantCluster) -> None:
    cluster = DistantCluster(ROUND_TRIP_S, "--set=limits.append_bytes=1MiB")
    publishers = [Amqp(cluster, GATEWAY, f"large{index}") for index in range(3)]
    for publisher in publishers:
        cluster.lead(publisher.log, LEADER)
        publisher.padding = b"." * 10_000
        threading.Thread(target=publisher.read_responses, daemon=True).start()
    for publisher in publishers * 10:
        publisher.send(100)
    for publisher in publishers:
        verify(cluster, publisher)


with session():
    run_scenarios(DistantCluster(ROUND_TRIP_S))

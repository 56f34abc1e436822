"""Measures one cell of the table "one bad neighbor" on a new cluster, and writes result.json.
Usage: neighbor_trial.py SYSTEM PROTOCOL NEIGHBOR SIZE SECONDS

This script is process 1 of its own namespaces, so its nodes and its network disappear when it exits. It runs the
healthy client itself, and the neighbor in another process.
"""

import json
import os
import resource
import sys
import time
from dataclasses import asdict
from pathlib import Path

import tables
from brokers import Cluster, Flotilla, Rabbit
from neighbor_table import MEMORY_MIB, Cell
from raw_clients import LOG
from testbed import BINARY, WORK, Process, memory_mib, run, session, until
from testbed.network import isolate
from workload import WRITE_INTERVAL, Amqp, Client, Connection, JetStream, Kafka, Redis

CONNECTIONS: dict[str, type[Connection]] = {"kafka": Kafka, "amqp": Amqp, "redis": Redis, "nats": JetStream}
WAIT_TIMEOUT = 400
# A node can treat small and large messages differently, so the healthy client sends these sizes in turn.
MESSAGE_SIZES = [*[2_000, 10_000, 100_000] * 6, 3_000_000]
# The time that the other nodes get to notice that the offline log's node is down.
NOTICE_SECONDS = 2
# Enough for 1,000 connections or queues. Erlang allocates memory for each allowed file, and some hard limits are huge.
OPEN_FILES = 20_000


def start_cluster(system: str) -> Cluster:
    if system == "rabbitmq":
        # RabbitMQ keeps its write-ahead log in memory too, and that of the default size would exceed the limit.
        cluster: Cluster = Rabbit("abc", f"vm_memory_high_watermark.absolute = {MEMORY_MIB}MiB",
                                  "raft.wal_max_size_bytes = 64000000")
        cluster.start()
        return cluster

    cluster = Flotilla("abc", f"limits.memory_bytes={MEMORY_MIB}MiB", "nats.payload_bytes_max=16MiB",
                       "raft.leader_balance_check=0s")
    cluster.start()
    administer(cluster, "cluster", "config", "set", "message.max.bytes=20000000")
    return cluster


def administer(cluster: Cluster, *words: str) -> None:
    addresses = {"FLOTILLA_ADMIN": f"{cluster.hosts[1]}:9640", "FLOTILLA_BOOTSTRAP": f"{cluster.hosts[1]}:{Kafka.port}"}
    run(BINARY, *words, env=os.environ | addresses)


def create_log(cluster: Cluster, protocol: str, is_offline: bool) -> None:
    """Creates the neighbor's log. RabbitMQ places a queue's only replica on the node that declares the queue."""
    if protocol == "kafka":
        return administer(cluster, "topic", "create", LOG, "--partitions=1")

    is_alone = is_offline and isinstance(cluster, Rabbit)
    connection = CONNECTIONS[protocol]([cluster.hosts[cluster.last if is_alone else 1]], "setup")
    connection.log = LOG
    if isinstance(connection, Amqp):
        connection.declare(replicas=1 if is_alone else 3)
    elif isinstance(connection, JetStream):
        connection.declare()
    else:
        connection.write(b"setup")


def take_log_offline(cluster: Cluster) -> None:
    """Kills the last node, which has the only replica of the neighbor's log. The other logs keep their majorities."""
    if isinstance(cluster, Flotilla):
        [topic] = {found["topic"] for found in cluster.ask("partitions") if LOG in found["topic"]}
        administer(cluster, "partition", "move", topic, "0", f"--to={cluster.last}", "--watch")
    cluster.processes.pop(cluster.last).kill()
    time.sleep(NOTICE_SECONDS)


def longest_wait(producer: Client, consumer: Client, start: float, end: float) -> tuple[float, bool]:
    """The longest time until a message was both acknowledged and received, and whether it was still waiting."""
    acknowledged = list(producer.progress)
    # A retry can store a message twice. Its first delivery counts.
    received = dict(reversed(list(zip(consumer.messages, consumer.progress))))
    waits = []
    for number, previous in enumerate(acknowledged, 1):
        finished = float("inf")
        if number < len(acknowledged):
            finished = max(acknowledged[number], received.get(producer.messages[number], finished))
        began = previous + WRITE_INTERVAL
        if finished > start:
            waits.append((round(min(finished, end) - began, 3), finished > end))
    return max(waits)


def resident_mib(cluster: Cluster, field: str) -> list[int]:
    return [round(memory_mib(process.child.pid, field)) for process in cluster.processes.values()]


def main(system: str, protocol: str, name: str, size: int, seconds: int) -> None:
    isolate()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(OPEN_FILES, files_max), files_max))
    cluster = start_cluster(system)
    is_offline = name == "offline-publishers"
    create_log(cluster, protocol, is_offline)
    until("node 1 has the leaders", cluster.place_leaders)

    # Kafka clients connect to the leader. The others use a node that must forward their requests.
    host = cluster.hosts[1 if protocol == "kafka" else 2]
    command = [sys.executable, "-B", "-u", Path(__file__).with_name("neighbors.py"), protocol, name, size, host]
    neighbor = Process("neighbor", command)
    neighbor.await_output("prepared")
    if is_offline:
        take_log_offline(cluster)
    consumer = Client(CONNECTIONS[protocol], "consumer", 1, [host])
    producer = Client(CONNECTIONS[protocol], "producer", 1, [host], MESSAGE_SIZES)
    until("the healthy client makes progress", lambda: min(len(consumer.progress), len(producer.progress)) >= 4)

    for process in cluster.processes.values():
        # Resets the peak of the resident memory (proc_pid_clear_refs(5)).
        Path(f"/proc/{process.child.pid}/clear_refs").write_text("5")
    initial_mib = resident_mib(cluster, "VmRSS")
    earlier_disconnects = consumer.connection.disconnects + producer.connection.disconnects

    start = time.monotonic()
    print("begin", file=neighbor.child.stdin, flush=True)
    until("the measurement ends", lambda: time.monotonic() >= start + seconds, timeout_s=seconds + WAIT_TIMEOUT)
    wait_seconds, is_still_waiting = longest_wait(producer, consumer, start, time.monotonic())
    peak_mib = resident_mib(cluster, "VmHWM")
    disconnects = consumer.connection.disconnects + producer.connection.disconnects - earlier_disconnects
    assert consumer.is_alive() and producer.is_alive(), "the healthy client crashed"

    print("end", file=neighbor.child.stdin, flush=True)
    report = json.loads(neighbor.await_output(r'\{"has_worked".*\n'))
    cell = Cell(system, protocol, name, size, cluster.version, tables.machine(WORK), seconds, os.getloadavg()[0],
                wait_seconds, is_still_waiting, disconnects, initial_mib, peak_mib, **report)
    (WORK / "result.json").write_text(json.dumps(asdict(cell)))


if __name__ == "__main__":
    with session(WAIT_TIMEOUT):
        main(sys.argv[1], sys.argv[2], sys.argv[3], int(sys.argv[4]), int(sys.argv[5]))
        # The client libraries would wait for their pending requests.
        os._exit(0)

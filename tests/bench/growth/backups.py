"""The case of a backup under load. Its size is in megabytes, and its time may grow with that size but its memory may not."""

import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from random import randbytes

from confluent_kafka import Producer

from cluster import PATIENCE, Cluster, Cost
from testbed import memory_mib
from topics import create

PARTITIONS = 6
RECORD_BYTES = 100_000
LOAD_RECORDS_PER_SECOND = 200
# The allocator keeps some freed pieces for a while.
MEMORY_GROWTH_MAX = 1.5
# A node's caches and write buffers come and go by more than a backup takes, so only a rise above this can grow.
NODE_NOISE_MIB = 32


def fill(cluster: Cluster, megabytes: int) -> None:
    producer = Producer({"bootstrap.servers": cluster.kafka, "enable.idempotence": True})
    values = [randbytes(RECORD_BYTES) for _ in range(101)]
    for number in range(megabytes * 1_000_000 // RECORD_BYTES):
        producer.produce("t", values[number % len(values)], partition=number % PARTITIONS)
        while len(producer) > 200:
            producer.poll(0.01)
    if producer.flush(PATIENCE):
        raise TimeoutError("the topic was not filled")


@contextmanager
def load(cluster: Cluster) -> Iterator[None]:
    """Writes records of 1 kB to all partitions while the block runs."""
    producer = Producer({"bootstrap.servers": cluster.kafka, "enable.idempotence": True})
    done = threading.Event()

    def write() -> None:
        while not done.wait(PARTITIONS / LOAD_RECORDS_PER_SECOND):
            for partition in range(PARTITIONS):
                producer.produce("t", randbytes(1000), partition=partition)

    writer = threading.Thread(target=write)
    writer.start()
    try:
        yield
    finally:
        done.set()
        writer.join()
    if producer.flush(PATIENCE):
        raise TimeoutError("the load was not acknowledged")


def backup(cluster: Cluster, megabytes: int) -> None:
    create(cluster, PARTITIONS)
    fill(cluster, megabytes)
    node = cluster.nodes[0]
    with tempfile.TemporaryDirectory() as folder, load(cluster):
        cluster.settle()
        before = node_peak = memory_mib(node["pid"])
        command_peak = 0.0
        deadline = time.monotonic() + PATIENCE
        words = [cluster.binary, "backup", folder, "--admin", node["admin"]]
        with cluster.measure("megabyte", megabytes), subprocess.Popen(words, stdout=subprocess.DEVNULL) as command:
            while command.poll() is None:
                command_peak = max(command_peak, memory_mib(command.pid))
                node_peak = max(node_peak, memory_mib(node["pid"]))
                if time.monotonic() > deadline:
                    command.kill()
                time.sleep(0.01)

        copied = sum(file.stat().st_size for file in Path(folder).iterdir())
        if command.returncode or copied < megabytes * 1_000_000:
            raise RuntimeError(f"the backup ended with {command.returncode} after {copied} bytes")

    wall_ms = cluster.costs["megabyte"].wall_ms
    cluster.costs["wall ms a MB"] = Cost(wall_ms, wall_ms)
    cluster.costs["command, MiB"] = Cost(command_peak, wall_ms, MEMORY_GROWTH_MAX)
    cluster.costs["node, +MiB"] = Cost(max(node_peak - before, NODE_NOISE_MIB), wall_ms, MEMORY_GROWTH_MAX)

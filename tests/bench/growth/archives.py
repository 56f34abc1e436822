"""The case of an archive in a folder. Its size is the stored megabytes, which neither a point's time nor the node's memory may follow."""

import statistics
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from random import randbytes

from confluent_kafka import Producer

from backups import MEMORY_GROWTH_MAX, NODE_NOISE_MIB, PARTITIONS, fill
from cluster import PATIENCE, Cluster, Cost, started
from testbed import memory_mib, until
from topics import create

GIBIBYTE_MEGABYTES = 1_080
POINTS = 3
NEW_BYTES = 10 << 20
RECORD_BYTES = 1 << 10
POINT_GROWTH_MAX = 1.5
# Of the bytes that were written since the last point.
UPLOAD_MAX = 1.2


@contextmanager
def started_with_place(binary: str, first_port: int, nodes: int, doors: tuple[str, ...] = ()) -> Iterator[Cluster]:
    with tempfile.TemporaryDirectory() as desk:
        Path(desk, "key").write_text(randbytes(32).hex())
        with started(binary, first_port, nodes, doors, (f"archive.to={desk}/vault", f"archive.key_file={desk}/key")) as cluster:
            yield cluster


def stored_bytes(cluster: Cluster) -> int:
    return sum(file.stat().st_size for file in Path(cluster.ask("archive")["place"]).rglob("*"))


def make_point(cluster: Cluster) -> None:
    """`flotilla archive now` looks only ten times a second, which is too coarse to time a point."""
    ticket = cluster.ask("archive/points", {})
    until("the point is stored", lambda: cluster.ask("archive")["rounds"]["ended"] >= ticket["round"], interval_s=0.005)


@contextmanager
def memory_rise(cluster: Cluster, name: str) -> Iterator[None]:
    """Notes how far the node's memory rises during the block; of several blocks, the most."""
    pid = cluster.nodes[0]["pid"]
    samples = [memory_mib(pid)]
    done = threading.Event()

    def watch() -> None:
        while not done.wait(0.005):
            samples.append(memory_mib(pid))

    watcher = threading.Thread(target=watch, daemon=True)
    watcher.start()
    yield
    done.set()
    watcher.join()
    cost = Cost(max(max(samples) - samples[0], NODE_NOISE_MIB), 0, MEMORY_GROWTH_MAX)
    cluster.costs[name] = max(cost, cluster.costs.get(name, cost))


def write_new(producer: Producer) -> None:
    """No byte repeats, so compression saves nothing."""
    for number in range(NEW_BYTES // RECORD_BYTES):
        producer.produce("t", randbytes(RECORD_BYTES), partition=number % PARTITIONS)
    if producer.flush(PATIENCE):
        raise TimeoutError("the new records were not acknowledged")


def points(cluster: Cluster, megabytes: int) -> None:
    create(cluster, PARTITIONS)
    fill(cluster, megabytes)
    until("the node has stored the topic", cluster.is_idle)
    with memory_rise(cluster, "whole, +MiB"):
        cluster.cli("archive", "on", "--every", "1h")
        cluster.cli("archive", "now")
        until("the first point is read back", cluster.is_idle)

    producer = Producer({"bootstrap.servers": cluster.kafka, "enable.idempotence": True})
    costs, uploads = [], []
    for _ in range(POINTS):
        write_new(producer)
        until("the node has stored the records", cluster.is_idle)
        before = stored_bytes(cluster)
        with memory_rise(cluster, "point, +MiB"), cluster.measure("point", 1, POINT_GROWTH_MAX):
            make_point(cluster)
        costs.append(cluster.costs["point"])
        uploads.append((stored_bytes(cluster) - before) / NEW_BYTES)

    if not all(1 <= upload < UPLOAD_MAX for upload in uploads):
        raise RuntimeError(f"the points have stored {uploads} times what was written")
    wall_ms = statistics.median(cost.wall_ms for cost in costs)
    cluster.costs["point"] = statistics.median_low(costs)
    cluster.costs["point, wall"] = Cost(wall_ms, wall_ms, POINT_GROWTH_MAX)
    cluster.costs["stored/new"] = Cost(max(uploads), wall_ms)

"""The loads of Kafka's share groups, by Kafka's ShareConsumerPerformance inside the program in java/.

Each load has a new group, and fails on a record that is missing, or repeated although no node was killed.
"""

import dataclasses
import os
import time

import clients
from clients import Cluster, Report, java, joined, measured

# The records of a backlog for each measured second, by their size. A faster drain ends early.
BACKLOG_RATES = {100: 400_000, 1024: 100_000}
# A drain writes only the state of its group, so syncs of the backlog would slow down nothing but the filling.
NO_FLUSH = f"--config=flush.messages={2**63 - 1}"


def drain(cluster: Cluster, seconds: int, size: int, partitions: int, members: int) -> Report:
    """The loads of a cluster share a topic for each size and number of partitions."""
    records_each = BACKLOG_RATES[size] * seconds // partitions
    name = f"backlog-{size}-{partitions}-{records_each}"
    if name not in cluster.filled:
        clients.create_topic(cluster, name, partitions, NO_FLUSH)
        java(cluster, f"share-fill {name} {size} {records_each}", seconds)
        # What Kafka leaves in the page cache must not go to the disk during a drain.
        os.sync()
        cluster.filled.add(name)
    return measured(cluster, seconds, f"share-drain {name} {members} {records_each}", size)


def new_topic(cluster: Cluster, partitions: int) -> str:
    name = f"flow-{time.time_ns()}"
    clients.create_topic(cluster, name, partitions)
    return name


def latency(cluster: Cluster, seconds: int, partitions: int, members: int) -> Report:
    return measured(cluster, seconds, f"share-latency {new_topic(cluster, partitions)} {members}")


def pause(cluster: Cluster, seconds: int) -> Report:
    """Kills a node, so no load can follow on this cluster."""
    arguments = f"share-pause {new_topic(cluster, 1)} {joined(cluster.pids)} {seconds}"
    # Watching a server that has ended is a failure.
    return clients.json_report(java(dataclasses.replace(cluster, pids=[]), arguments, seconds))

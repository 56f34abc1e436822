"""The loads of Kafka's transactions, by Kafka's ProducerPerformance and by the program in java/.

That program reads back all that a load writes, and fails on a record that is missing, repeated or aborted.
"""

import time

import clients
from clients import MESSAGE_BYTES, Cluster, Report, java, measured

PARTITIONS = 6
# The level of the feature `transaction.version` at which Java's client speaks each protocol.
LEVELS = {"TV2": 2, "TV1": 0}
ABORTS = "a-tenth-aborted"


def speak(cluster: Cluster, protocol: str) -> None:
    if cluster.transaction_protocol != protocol:
        # A switch that fails leaves the level unknown.
        cluster.transaction_protocol = ""
        java(cluster, f"version {LEVELS[protocol]}")
        cluster.transaction_protocol = protocol


def producer_test(cluster: Cluster, seconds: int, options: str) -> Report:
    """ProducerPerformance. A read_committed consumer then counts its records."""
    speak(cluster, "TV2")
    report = clients.producer_test(cluster, seconds, PARTITIONS, options)
    backlog = cluster.backlogs.pop(PARTITIONS)
    java(cluster, f"count {backlog.topic} {backlog.records}", seconds)
    clients.topic(cluster, "rm", backlog.topic)
    return report


def drain(cluster: Cluster, seconds: int, isolation: str) -> Report:
    """One consumer reads a topic in which every tenth transaction is aborted. All loads of a cluster share it."""
    if ABORTS not in cluster.filled:
        speak(cluster, "TV2")
        clients.create_topic(cluster, ABORTS, PARTITIONS)
        java(cluster, f"fill {ABORTS}")
        cluster.filled.add(ABORTS)
    return measured(cluster, seconds, f"drain {ABORTS} {isolation}")


def commits(cluster: Cluster, seconds: int, protocol: str, partitions: int, producers: int) -> Report:
    """Transactions of one record for each partition. In the report, a transaction stands for a record."""
    speak(cluster, protocol)
    name = f"commits-{time.time_ns()}"
    clients.create_topic(cluster, name, partitions)
    report = measured(cluster, seconds, f"commits {name} {producers} {LEVELS[protocol]}", partitions * MESSAGE_BYTES)
    clients.topic(cluster, "rm", name)
    return report

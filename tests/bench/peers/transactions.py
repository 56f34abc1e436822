"""The loads of Kafka's transactions, by Kafka's ProducerPerformance and by the program in java/.

That program reads back all that a load writes, and fails on a record that is missing, repeated or aborted.
"""

import re
import time

import clients
import kafka_tools
from clients import MESSAGE_BYTES, Cluster, Report, java, measured
from watch import matching

PARTITIONS = 6
# ProducerPerformance takes a number of records, where the other clients take a time.
RECORDS_FOR_A_SECOND = 120_000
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
    """ProducerPerformance, whose first third warms its JVM. A read_committed consumer then counts the records."""
    speak(cluster, "TV2")
    records = RECORDS_FOR_A_SECOND * seconds
    with kafka_tools.new_topic(cluster, PARTITIONS) as topic:
        command = kafka_tools.producer_command(cluster, topic, records, f"--warmup-records {records // 3} {options}")
        lines = cluster.run(command, 30 * seconds)
        java(cluster, f"count {topic} {records}", seconds)

    summary = matching(lines, r"steady state records sent.* 99th")[0]
    p50_ms, p99_ms = map(float, re.findall(r"(\d+) ms 50th.* (\d+) ms 99th", summary.text)[0])
    # The summary's rate counts the time to send the buffered records of the warm-up, but not those records.
    steady = lines[lines.index(matching(lines, "^In steady state")[0]):]
    return kafka_tools.producer_rate(steady) | {"p50_ms": p50_ms, "p99_ms": p99_ms}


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

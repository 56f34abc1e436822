"""The loads of Kafka's ProducerPerformance and ConsumerPerformance, and of its Java producer.

The tools take a number of records, so a load ends the tool when the measured time is over.
"""

import contextlib
import os
import re
import time
from collections.abc import Iterator

import clients
from clients import MESSAGE_BYTES, Cluster, Report, jvm_warm_up_seconds, throughput
from watch import Failed, Line, matching

# Three replicas of these records take 14 GB. A producer that reaches this number ends early.
RECORDS_MAX = 4_500_000
BACKLOG_MAX = 600_000
PROGRESS = r"^\d+ records sent.* max latency\.$"
PASS_RESULT = r"^\d{4}-\d\d-\d\d [\d:]+, "


@contextlib.contextmanager
def new_topic(cluster: Cluster, partitions: int) -> Iterator[str]:
    name = f"tools-{time.time_ns()}"
    clients.create_topic(cluster, name, partitions)
    try:
        yield name
    finally:
        clients.topic(cluster, "rm", name)


def producer_command(cluster: Cluster, topic: str, records: int, options: str = "") -> list[str]:
    return clients.kafka_tool(cluster, "ProducerPerformance",
                              f"--topic {topic} --num-records {records} --throughput -1 --record-size {MESSAGE_BYTES} "
                              f"--reporting-interval 100 --command-property acks=all {options}")


def producer_rate(lines: list[Line]) -> Report:
    """The throughput between the first and the last progress report in `lines`."""
    first, *later = matching(lines, PROGRESS, 2)
    sent = sum(int(line.text.split()[0]) for line in later)
    seconds = later[-1].at - first.at
    return throughput(sent / seconds, first, later[-1], sent) | {"seconds": seconds}


def after_warm_up(lines: list[Line], pattern: str, seconds: int) -> list[Line]:
    """The matching lines from the end of the warm-up, which starts at the first match."""
    found = [line for line in lines if re.search(pattern, line.text)]
    return [line for line in found if line.at >= found[0].at + jvm_warm_up_seconds(seconds)]


def produce(cluster: Cluster, seconds: int, partitions: int) -> Report:
    def is_done(lines: list[Line]) -> bool:
        warm = after_warm_up(lines, PROGRESS, seconds)
        return bool(warm) and warm[-1].at - warm[0].at >= seconds

    with new_topic(cluster, partitions) as topic:
        lines = cluster.run(producer_command(cluster, topic, RECORDS_MAX), seconds, is_done)
    return producer_rate(after_warm_up(lines, PROGRESS, seconds))


def produce_singly(cluster: Cluster, seconds: int) -> Report:
    with new_topic(cluster, 1) as topic:
        return clients.measured(cluster, seconds, f"produce-singly {topic} {jvm_warm_up_seconds(seconds)}")


def consume(cluster: Cluster, seconds: int, partitions: int) -> Report:
    """Reads one backlog repeatedly in the same JVM. The time to join the group does not count."""
    records = min(BACKLOG_MAX, 20_000 * seconds)

    def column(lines: list[Line], heading: str) -> list[int]:
        """One figure of each measured pass."""
        passes = after_warm_up(lines, PASS_RESULT, seconds)
        if not passes:
            return []
        index = matching(lines, r"^start\.time, ")[0].text.split(", ").index(heading)
        return [int(line.text.split(", ")[index]) for line in passes]

    def fetch_seconds(lines: list[Line]) -> float:
        return sum(column(lines, "fetch.time.ms")) / 1000

    with new_topic(cluster, partitions) as topic:
        cluster.run(producer_command(cluster, topic, records), seconds)
        # What Kafka leaves in the page cache must not go to the disk while the consumer reads.
        os.sync()
        command = clients.java_command(cluster, f"consume-repeatedly {topic} {records}")
        lines = cluster.run(command, 2 * seconds, lambda lines: fetch_seconds(lines) >= seconds)

    counts = column(lines, "data.consumed.in.nMsg")
    if set(counts) != {records}:
        raise Failed(f"the passes of the consumer test read {counts} of {records} records")
    last_warm_up = matching(lines, PASS_RESULT)[-len(counts) - 1]
    return throughput(sum(counts) / fetch_seconds(lines), last_warm_up, lines[-1], sum(counts))

"""The load generators. Each puts one load on a running cluster and returns a report with the names of `flotilla bench`.

A report has only what was measured. `cpu_us` is the CPU time of all servers for one message, in microseconds.
"""

import json
import re
import time
from dataclasses import dataclass, field, replace

import programs
from watch import Failed, Line, matching, watch

Report = dict[str, float]

MESSAGE_BYTES = 1024
# The value of a lock.
TOKEN_BYTES = 16
# Past the measured time: creation of queues and topics, warm-up, the end.
SLACK_SECONDS = 180
# Above every window, so that the publishers set the pace.
PREFETCH = 200
# Kafka's tools take a number of records, where the other clients take a time.
RECORDS_FOR_A_SECOND = 120_000
# Warnings, and the line with which a consumer has joined its group.
KAFKA_LOGGING = [
    "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
    "-Dorg.slf4j.simpleLogger.log.org.apache.kafka.clients.consumer.internals.ConsumerRebalanceListenerInvoker=info",
]


class Stalled(Failed):
    def __init__(self) -> None:
        super().__init__("no message arrived in the measured time")


@dataclass(frozen=True)
class Backlog:
    topic: str
    records: int


@dataclass
class Cluster:
    """What a client needs to know of three running servers."""

    protocol: str
    urls: list[str]
    # In the order of the nodes' ids.
    pids: list[int]
    # Flotilla's HTTP address, where `flotilla bench` counts fsyncs.
    admin: str = ""
    # Valkey's clients ask for the sync on a majority themselves.
    needs_waitaof: bool = False
    # What Kafka's producer test has written for the consumer test, by the number of partitions.
    backlogs: dict[int, Backlog] = field(default_factory=dict)
    # The streams and topics that have been filled once for several loads of consumers.
    filled: set[str] = field(default_factory=set)
    # TV1 or TV2, once a load has chosen it.
    transaction_protocol: str = ""
    # Flotilla's program, and its addresses by protocol.
    binary: str = ""
    doors: dict[str, list[str]] = field(default_factory=dict)
    # Reports that later loads are measured against.
    earlier: dict[str, Report] = field(default_factory=dict)

    def door(self, protocol: str) -> "Cluster | None":
        """The same servers, if they speak this protocol."""
        urls = self.urls if protocol == self.protocol else self.doors.get(protocol)
        return replace(self, protocol=protocol, urls=urls) if urls else None

    def run(self, command: list[str], seconds: int) -> list[Line]:
        environment = {"FLOTILLA_ADMIN": self.admin} if self.admin else {}
        return watch(command, self.pids, seconds + SLACK_SECONDS, environment)


def joined(values: list[str] | list[int]) -> str:
    return ",".join(map(str, values))


def with_cpu(report: Report) -> Report:
    """Adds the CPU time of a message to a report that has the cores in use."""
    if not report["records_per_s"]:
        raise Stalled
    if "cores" not in report:
        return report
    return report | {"cpu_us": report["cores"] / report["records_per_s"] * 1e6}


def json_report(lines: list[Line]) -> Report:
    text = "\n".join(line.text for line in lines[lines.index(matching(lines, r"^\{")[0]):])
    fields, _ = json.JSONDecoder().raw_decode(text)
    return {key: value for key, value in fields.items() if isinstance(value, (int, float))}


def throughput(rate: float, first: Line, last: Line, messages: float, size: int = MESSAGE_BYTES) -> Report:
    """The report of a client that gives only a rate, and passed `messages` between two lines of its output."""
    if not messages:
        raise Stalled
    cpu_us = (last.cpu_seconds - first.cpu_seconds) / messages * 1e6
    return {"records_per_s": rate, "mb_per_s": rate * size / 1e6, "cpu_us": cpu_us,
            "cpu_s_per_gb": cpu_us / size * 1e3, "rss_mib_sum": last.rss_mib}


def bench(cluster: Cluster, seconds: int, arguments: str) -> Report:
    """`flotilla bench`."""
    command = [programs.FLOTILLA, "bench", *arguments.split(), f"--seconds={seconds}", "--output=json",
               f"--bootstrap={joined(cluster.urls)}", "--replication=3"]
    if not cluster.admin:
        command.append(f"--pid={joined(cluster.pids)}")
    return with_cpu(json_report(cluster.run(command, seconds)))


def go_client(cluster: Cluster, seconds: int, load: str, urls: list[str], *options: str) -> Report:
    command = [str(programs.go("publish")), load, f"--urls={joined(urls)}", f"--seconds={seconds}",
               f"--pids={joined(cluster.pids)}", *options]
    return with_cpu(json_report(cluster.run(command, seconds)))


def confirmed(cluster: Cluster, seconds: int, window: int, queues: int) -> Report:
    """Confirmed publishes to quorum queues or JetStream's streams."""
    return go_client(cluster, seconds, cluster.protocol, cluster.urls, f"--window={window}", f"--queues={queues}")


def core(cluster: Cluster, seconds: int, window: int, nodes: int, size: int = MESSAGE_BYTES) -> Report:
    """NATS' publish and subscribe, at one node or from one to another."""
    return go_client(cluster, seconds, "core", cluster.urls[:nodes], f"--window={window}", f"--size={size}")


def stream(cluster: Cluster, seconds: int, command: str, batch: int) -> Report:
    """One connection of go-redis to node 1, with `batch` entries in a round trip."""
    return go_client(cluster, seconds, command, cluster.urls[:1], f"--batch={batch}",
                     f"--waitaof={cluster.needs_waitaof}")


def new_keys(cluster: Cluster, seconds: int, connections: int) -> Report:
    """Connections of go-redis to node 1, each with one SET NX on the way."""
    return go_client(cluster, seconds, "setnx", cluster.urls[:1], f"--window={connections}", f"--queues={connections}",
                     f"--size={TOKEN_BYTES}", f"--waitaof={cluster.needs_waitaof}")


def lapin(cluster: Cluster, seconds: int, window: int) -> Report:
    """Confirmed publishes to one queue."""
    command = [str(programs.lapin()), cluster.urls[0] + "%2f", str(window), str(MESSAGE_BYTES), "1", str(seconds)]
    lines = cluster.run(command, seconds)
    begin, end = matching(lines, "^(begin|end)$", 2)
    report = json_report(lines)
    return report | throughput(report["records_per_s"], begin, end, report["records_per_s"] * seconds)


def perf_test(cluster: Cluster, seconds: int, window: int, queues: int) -> Report:
    """RabbitMQ's PerfTest with a publisher and a consumer for each queue: the rate and the latency of deliveries.

    PerfTest prints a line for each interval of `seconds`. The first interval warms its JVM, and the second counts.
    """
    command = programs.java(programs.perf_test_jars(), "com.rabbitmq.perf.PerfTest", []) + (
        f"--uris {joined([url + '%2f' for url in cluster.urls[:queues]])} --disable-connection-recovery "
        f"--quorum-queue --queue-pattern work-{time.time_ns()}-%d --queue-pattern-from 1 --queue-pattern-to {queues} "
        f"--producers {queues} --confirm {window // queues} --flag persistent --size {MESSAGE_BYTES} "
        f"--consumers {queues} --qos {PREFETCH} --interval {seconds} --time {2 * seconds + 1}").split()
    first, last = matching(cluster.run(command, 2 * seconds), r"received: \d+ msg/s", 2)[:2]

    figures = re.search(r"received: (\d+) msg/s.*? consumer latency: \d+/(\d+)/\d+/\d+/(\d+)\S* µs", last.text)
    if not figures:
        raise Failed(f"PerfTest printed no latency: {last.text}")
    rate, p50_us, p99_us = map(float, figures.groups())
    latency = {"p50_ms": p50_us / 1e3, "p99_ms": p99_us / 1e3}
    return throughput(rate, first, last, rate * (last.at - first.at)) | latency


def topic(cluster: Cluster, *arguments: str) -> None:
    cluster.run([programs.FLOTILLA, "topic", *arguments, f"--bootstrap={joined(cluster.urls)}"], 0)


def create_topic(cluster: Cluster, name: str, partitions: int, *options: str) -> None:
    topic(cluster, "create", name, f"--partitions={partitions}", "--replication=3", *options)


def kafka_tool(cluster: Cluster, seconds: int, tool: str, arguments: str) -> list[Line]:
    command = programs.java(programs.kafka_jars(), f"org.apache.kafka.tools.{tool}", KAFKA_LOGGING)
    return cluster.run([*command, "--bootstrap-server", joined(cluster.urls), *arguments.split()], 30 * seconds)


def java(cluster: Cluster, arguments: str, seconds: int = 0) -> list[Line]:
    """The program in java/."""
    command = programs.java(programs.kafka_jars(), "Main", KAFKA_LOGGING, programs.java_classes())
    return cluster.run([*command, joined(cluster.urls), *arguments.split()], 2 * seconds)


def measured(cluster: Cluster, seconds: int, arguments: str, size: int = MESSAGE_BYTES) -> Report:
    """A load of the program in java/ that marks its measured time."""
    lines = java(cluster, f"{arguments} {seconds}", seconds)
    begin, end = matching(lines, "^(begin|end)$", 2)
    report = json_report(lines)
    count = report.pop("count")
    return report | throughput(report["records_per_s"], begin, end, count, size)


def producer_test(cluster: Cluster, seconds: int, partitions: int, options: str = "") -> Report:
    """Kafka's ProducerPerformance, on a new topic. The first third of the records warms its JVM."""
    name, records = f"tools-{time.time_ns()}", RECORDS_FOR_A_SECOND * seconds
    warm_up = records // 3
    create_topic(cluster, name, partitions)
    lines = kafka_tool(cluster, seconds, "ProducerPerformance",
                       f"--topic {name} --num-records {records} --warmup-records {warm_up} --throughput -1 "
                       f"--record-size {MESSAGE_BYTES} --reporting-interval 100 --command-property acks=all {options}")
    cluster.backlogs[partitions] = Backlog(name, records)

    summary = matching(lines, r"steady state records sent.* 99th")[0]
    p50_ms, p99_ms = map(float, re.search(r"(\d+) ms 50th.* (\d+) ms 99th", summary.text).groups())

    # The summary's rate counts the time to send the buffered records of the warm-up, but not those records.
    steady = lines[lines.index(matching(lines, "^In steady state")[0]):]
    first, *later = matching(steady, r"^\d+ records sent.* max latency\.$", 2)
    sent = sum(int(line.text.split()[0]) for line in later)
    return throughput(sent / (later[-1].at - first.at), first, later[-1], sent) | {"p50_ms": p50_ms, "p99_ms": p99_ms}


def consumer_test(cluster: Cluster, seconds: int, partitions: int) -> Report:
    """Kafka's ConsumerPerformance reads what the producer test wrote. Joining the group does not count."""
    if partitions not in cluster.backlogs:
        producer_test(cluster, seconds, partitions)
    backlog = cluster.backlogs.pop(partitions)
    records = backlog.records
    lines = kafka_tool(cluster, seconds, "ConsumerPerformance",
                       f"--topic {backlog.topic} --group {backlog.topic} --num-records {records} --timeout 60000")
    topic(cluster, "rm", backlog.topic)

    headings, values = matching(lines, r"^(start\.time|\d{4}-\d\d-\d\d [\d:]+), ", 2)
    figures = dict(zip(headings.text.split(", "), values.text.split(", ")))
    if int(figures["data.consumed.in.nMsg"]) < records:
        raise Failed(f"the consumer test read {figures['data.consumed.in.nMsg']} of {records} records")
    assigned = matching(lines, "Adding newly assigned partitions")[0]
    return throughput(float(figures["fetch.nMsg.sec"]), assigned, values, records)

"""The load generators. Each puts one load on a running cluster and returns a report with the names of `flotilla bench`.

A report has only what was measured. `cpu_us` is the CPU time of all servers for one message, in microseconds.
"""

import json
import re
import statistics
import time
from dataclasses import dataclass, field, replace

import programs
from watch import Failed, IsDone, Line, matching, watch

Report = dict[str, float]

MESSAGE_BYTES = 1024
# The value of a lock.
TOKEN_BYTES = 16
# Past the measured time: creation of queues and topics, warm-up, the end.
SLACK_SECONDS = 180
# Above every window, so that the publishers set the pace.
PREFETCH = 200
KAFKA_LOGGING = ["-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]


class Stalled(Failed):
    def __init__(self) -> None:
        super().__init__("no message arrived in the measured time")


@dataclass
class Cluster:
    """What a client needs to know of three running servers."""

    protocol: str
    urls: list[str]
    # In the order of the nodes' ids.
    pids: list[int]
    # Flotilla's HTTP address, which the commands of `flotilla` get as FLOTILLA_ADMIN.
    admin: str = ""
    # Valkey's clients ask for the sync on a majority themselves.
    needs_waitaof: bool = False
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

    def run(self, command: list[str], seconds: int, is_done: IsDone | None = None) -> list[Line]:
        environment = {"FLOTILLA_ADMIN": self.admin} if self.admin else {}
        return watch(command, self.pids, seconds + SLACK_SECONDS, environment, is_done)


def joined(values: list[str] | list[int]) -> str:
    return ",".join(map(str, values))


def jvm_warm_up_seconds(seconds: int) -> int:
    """How long a Java client runs before a measurement of `seconds`."""
    return min(seconds, 10)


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
               f"--bootstrap={joined(cluster.urls)}", "--replication=3", f"--pid={joined(cluster.pids)}"]
    return with_cpu(json_report(cluster.run(command, seconds)))


def go_client(cluster: Cluster, seconds: int, load: str, urls: list[str], *options: str) -> Report:
    command = [str(programs.go("publish")), load, f"--urls={joined(urls)}", f"--seconds={seconds}",
               f"--pids={joined(cluster.pids)}", *options]
    return with_cpu(json_report(cluster.run(command, seconds)))


def confirmed(cluster: Cluster, seconds: int, window: int, queues: int) -> Report:
    """Confirmed publishes to quorum queues or JetStream's streams."""
    return go_client(cluster, seconds, cluster.protocol, cluster.urls, f"--window={window}", f"--queues={queues}")


def at_all_nodes(cluster: Cluster, seconds: int, arguments: str) -> Report:
    """A load of the Go program with the addresses of all nodes. Valkey has only the address of its primary."""
    load, *options = arguments.split()
    return go_client(cluster, seconds, load, cluster.urls, f"--warm-up={min(seconds, 2)}",
                     f"--waitaof={cluster.needs_waitaof}", *options)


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

    PerfTest prints a line for each second. Each latency is the median over those lines.
    """
    warm_up = jvm_warm_up_seconds(seconds)
    command = programs.java(programs.perf_test_jars(), "com.rabbitmq.perf.PerfTest", []) + (
        f"--uris {joined([url + '%2f' for url in cluster.urls[:queues]])} --disable-connection-recovery "
        f"--quorum-queue --queue-pattern work-{time.time_ns()}-%d --queue-pattern-from 1 --queue-pattern-to {queues} "
        f"--producers {queues} --confirm {window // queues} --flag persistent "
        f"--consumers {queues} --qos {PREFETCH} --interval 1").split()
    command += ["--body", joined(programs.body_files(MESSAGE_BYTES))]
    progress = r"received: ([\d.]+) msg/s.*? consumer latency: \d+/(\d+)/\d+/\d+/(\d+)\S* µs"
    lines = cluster.run(command, seconds, lambda lines: len(matching(lines, progress, 0)) == warm_up + seconds)

    first, *later = matching(lines, progress, warm_up + seconds)[warm_up - 1:]
    rates, p50_us, p99_us = zip(*(map(float, re.findall(progress, line.text)[0]) for line in later))
    latency = {"p50_ms": statistics.median(p50_us) / 1e3, "p99_ms": statistics.median(p99_us) / 1e3}
    rate = statistics.fmean(rates)
    return throughput(rate, first, later[-1], rate * (later[-1].at - first.at)) | latency


def topic(cluster: Cluster, *arguments: str) -> None:
    cluster.run([programs.FLOTILLA, "topic", *arguments, f"--bootstrap={joined(cluster.urls)}"], 0)


def create_topic(cluster: Cluster, name: str, partitions: int, *options: str) -> None:
    topic(cluster, "create", name, f"--partitions={partitions}", "--replication=3", *options)


def kafka_tool(cluster: Cluster, tool: str, arguments: str) -> list[str]:
    command = programs.java(programs.kafka_jars(), f"org.apache.kafka.tools.{tool}", KAFKA_LOGGING)
    return [*command, "--bootstrap-server", joined(cluster.urls), *arguments.split()]


def java_command(cluster: Cluster, arguments: str) -> list[str]:
    """The program in java/."""
    command = programs.java(programs.kafka_jars(), "Main", KAFKA_LOGGING, programs.java_classes())
    return [*command, joined(cluster.urls), *arguments.split()]


def java(cluster: Cluster, arguments: str, seconds: int = 0) -> list[Line]:
    return cluster.run(java_command(cluster, arguments), 2 * seconds)


def measured(cluster: Cluster, seconds: int, arguments: str, size: int = MESSAGE_BYTES) -> Report:
    """A load of the program in java/ that marks its measured time."""
    lines = java(cluster, f"{arguments} {seconds}", seconds)
    begin, end = matching(lines, "^(begin|end)$", 2)
    report = json_report(lines)
    count = report.pop("count")
    return report | throughput(report["records_per_s"], begin, end, count, size)

"""The loads of `nats bench`, the benchmark of NATS' own command line.

The tool takes a number of messages, so a load runs it again and again until the measured time is over. It runs equally
often at each node, because a client at a stream's leader saves a hop.
"""

import re
from collections.abc import Callable
from functools import partial
from statistics import fmean, harmonic_mean

import programs
from clients import MESSAGE_BYTES, Cluster, Report, throughput
from watch import Failed, Line, matching

# The tool's default.
SMALL_BYTES = 128
BACKLOG = 100_000
# A consumer reads at most so many batches in one run, so that small batches do not take minutes.
BATCHES = 500
KEYS = 1_000
# The messages of a warm-up run, and the fewest of a measured run.
MESSAGES_MIN = 2_000
# Short runs let the load end soon after its time.
RUN_SECONDS = 3
# The tool creates a consumer only under this name.
DURABLE = "nats-bench"


def nats(cluster: Cluster, arguments: str, node: int = 0) -> list[Line]:
    command = [str(programs.nats()), "--no-context", f"--server={cluster.urls[node]}", "--timeout=30s"]
    return cluster.run([*command, *arguments.split()], 0)


def bench(cluster: Cluster, arguments: str, size: int, messages: int, node: int = 0) -> Report:
    lines = nats(cluster, f"bench {arguments} --msgs={messages} --size={size}B --no-progress", node)
    for line in lines:
        if "WARNING" in line.text:
            raise Failed(f"nats bench doubts its result: {line.text}")

    # Of several clients, only the line of their sum has the word "stats".
    rate = r" stats: ([\d,]+) msgs/sec"
    first, last = matching(lines, "Starting ")[0], matching(lines, rate)[0]
    return throughput(float(re.findall(rate, last.text)[0].replace(",", "")), first, last, messages, size)


def repeated(cluster: Cluster, seconds: int, run: Callable[[int, int], Report], fixed: int = 0) -> Report:
    """Calls `run(messages, node)` for each node in turn, and combines the reports.

    Each run of a consumer reads a `fixed` number. Other runs are sized from the previous rate, after a warm-up.
    """
    nodes = range(len(cluster.urls))
    latest = [] if fixed else [run(MESSAGES_MIN, node) for node in nodes]
    reports: list[Report] = []
    counts: list[int] = []
    remaining = float(seconds)
    while remaining > 0:
        messages = fixed
        if not fixed:
            rate = harmonic_mean(report["records_per_s"] for report in latest)
            messages = max(MESSAGES_MIN, int(rate * min(RUN_SECONDS, remaining / len(nodes))))
        latest = [run(messages, node) for node in nodes]
        remaining -= sum(messages / report["records_per_s"] for report in latest)
        reports += latest
        counts += [messages] * len(nodes)

    rates = {key: harmonic_mean([report[key] for report in reports], counts) for key in ("records_per_s", "mb_per_s")}
    costs = {key: fmean([report[key] for report in reports], counts) for key in ("cpu_us", "cpu_s_per_gb")}
    return reports[-1] | rates | costs


def add_stream(cluster: Cluster, name: str) -> None:
    nats(cluster, f"stream add {name} --subjects={name},{name}.* --storage=file --replicas=3 --defaults")


def backlog(cluster: Cluster, size: int) -> str:
    """The name of a stream with BACKLOG messages of this size, which all loads of a cluster share."""
    name = f"backlog-{size}"
    if name not in cluster.filled:
        add_stream(cluster, name)
        bench(cluster, f"js pub async {name} --stream={name}", size, BACKLOG)
        cluster.filled.add(name)
    return name


def durable(cluster: Cluster, seconds: int, verb: str, batch: int, size: int = MESSAGE_BYTES) -> Report:
    """A durable consumer acknowledges each message. The verb is `consume` or `fetch`."""
    stream = backlog(cluster, size)

    def run(messages: int, node: int) -> Report:
        report = bench(cluster, f"js {verb} --stream={stream} --acks=explicit --batch={batch}", size, messages, node)
        nats(cluster, f"consumer rm {stream} {DURABLE} --force")
        return report

    return repeated(cluster, seconds, run, min(BACKLOG, BATCHES * batch))


def ordered(cluster: Cluster, seconds: int, size: int = MESSAGE_BYTES) -> Report:
    arguments = f"js ordered --stream={backlog(cluster, size)}"
    return repeated(cluster, seconds, partial(bench, cluster, arguments, size), BACKLOG)


def gets(cluster: Cluster, seconds: int, clients: int) -> Report:
    """Each client gets one random key at a time."""
    bench(cluster, f"kv put --replicas=3 --clients={clients}", MESSAGE_BYTES, KEYS)
    arguments = f"kv get --randomize={KEYS} --clients={clients}"
    return repeated(cluster, seconds, partial(bench, cluster, arguments, MESSAGE_BYTES))


def publishes(cluster: Cluster, seconds: int, subjects: int) -> Report:
    """Confirmed publishes to a new stream, 500 at a time, each to a random one of its subjects."""
    name = f"publishes-{subjects}"
    add_stream(cluster, name)
    arguments = f"js pub async {name} --stream={name} --batch=500"
    if subjects > 1:
        arguments += f" --multisubject --multisubjectrandomize --multisubjectmax={subjects}"

    report = repeated(cluster, seconds, partial(bench, cluster, arguments, MESSAGE_BYTES))
    nats(cluster, f"stream rm {name} --force")
    return report

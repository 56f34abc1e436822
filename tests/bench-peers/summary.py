"""Writes the summaries in README.md and docs/performance.md from the tables of docs/benchmarks.md.

The examples are a fixed list. Flotilla's worst results are computed, so a summary cannot omit them.
Running this file rewrites the summaries without measuring anything.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass

import tables
from programs import ROOT

README = ROOT / "README.md"
PERFORMANCE = ROOT / "docs" / "performance.md"
# The rows of resource use, and the workloads whose rate the client sets.
NOT_FULL_SPEED = re.compile(r"^\*|records/s|half of")
CELL = re.compile(r"(?P<rate>[\d,]*\d)(?: \(.*/(?P<p99>.*)\))?")


@dataclass(frozen=True)
class Source:
    table: str
    # The first column whose heading contains this name is compared with Flotilla's.
    peer: str
    # What the table measures, where the names of its workloads do not say so.
    prefix: str
    # The workload that represents the table. The README shows each peer's first example.
    example: str


SOURCES = [
    Source("kafka", "Kafka", "`flotilla bench`: ", "16 KiB batches, 6 partitions, 32 clients, 3 in flight each"),
    Source("kafka-tools", "Kafka", "Java ", "producer, 6 partitions"),
    Source("transactions", "Kafka", "Transactions: ", "producer, a commit every 100 ms"),
    Source("share", "Kafka", "Share group: ", "read a backlog, 1 KiB, 6 partitions, 16 members"),
    Source("queues", "RabbitMQ", "Publish: ", "6 queues, 192 in flight"),
    Source("work", "RabbitMQ", "Publish and consume: ", "one queue, 192 in flight"),
    Source("nats", "NATS", "Publish: ", "JetStream, 6 streams, 192 in flight"),
    Source("nats-bench", "NATS", "`nats bench`: ", "durable, consume, batches of 500"),
    Source("streams", "Valkey", "", "XADD, pipelines of 100"),
]


@dataclass(frozen=True)
class Result:
    rate: int
    p99_ms: str | None

    def __str__(self) -> str:
        return f"{self.rate:,}/s" + (f", p99 {self.p99_ms} ms" if self.p99_ms else "")


@dataclass(frozen=True)
class Comparison:
    source: Source
    workload: str
    ours: Result
    theirs: Result

    def ratio(self) -> float:
        return self.ours.rate / self.theirs.rate

    def is_example(self) -> bool:
        return self.workload == self.source.example

    def row(self) -> list[str]:
        return [self.source.peer, self.source.prefix + self.workload, str(self.ours), str(self.theirs),
                f"{self.ratio():.2f}", tables.condition(self.source.table, "Run")]


def result(cell: str) -> Result | None:
    found = CELL.match(cell)
    return Result(int(found["rate"].replace(",", "")), found["p99"]) if found else None


def comparisons(source: Source) -> Iterator[Comparison]:
    """The workloads that both systems ran at full speed. A peer that could not be installed has no column."""
    headings, _, *rows = tables.read(source.table)
    column = next((index for index, heading in enumerate(headings) if source.peer in heading), None)
    if column is None:
        return

    for row in rows:
        ours, theirs = result(row[1]), result(row[column])
        if ours and theirs and theirs.rate and not NOT_FULL_SPEED.search(row[0]):
            yield Comparison(source, row[0], ours, theirs)


def headlines(measured: list[Comparison]) -> list[Comparison]:
    """Each peer's first example, and Flotilla's worst result against that peer."""
    chosen = []
    for peer in dict.fromkeys(each.source.peer for each in measured):
        with_peer = [each for each in measured if each.source.peer == peer]
        chosen += [each for each in with_peer if each.is_example()][:1]
        chosen.append(min(with_peer, key=Comparison.ratio))
    return list(dict.fromkeys(chosen))


def grid(shown: list[Comparison]) -> str:
    headings = ["Compared with", "Workload", "Flotilla", "Other system", "Throughput ratio", "Run"]
    return tables.grid(headings, [each.row() for each in shown])


def listed_first(label: str) -> str:
    """The distinct first items of a condition over all tables: the processors, or the versions of Flotilla."""
    return " or ".join(sorted({tables.condition(source.table, label).split(", ")[0] for source in SOURCES}))


def rewrite() -> None:
    measured = [each for source in SOURCES for each in comparisons(source)]
    machine = tables.paragraph(f"Rates are messages per second. Each run used {listed_first('Machine')}.")
    version = tables.paragraph(f"The comparisons were measured with the code of {listed_first('Versions')}.")

    tables.replace("headlines", grid(headlines(measured)) + machine, README)
    tables.replace("versions", version.lstrip(), PERFORMANCE)
    tables.replace("examples", grid([each for each in measured if each.is_example()]) + machine, PERFORMANCE)
    tables.replace("losses", grid([each for each in measured if each.ratio() < 1]), PERFORMANCE)


if __name__ == "__main__":
    rewrite()

"""The README's table: a row for each peer, derived from the tables of docs/performance.md.

It names every load that Flotilla loses, so none can be left out by choice. Run by itself, it measures nothing.
"""

import re
from dataclasses import dataclass

import tables
from programs import ROOT

README = ROOT / "README.md"
# The rows of costs, and the loads whose rate the client sets.
NO_RACE = re.compile(r"^\*|records/s|half of")


@dataclass(frozen=True)
class Peer:
    label: str
    # How the heading of its column begins.
    column: str
    tables: list[str]
    # The load whose rates the row shows; of two with this name, the first.
    example: str


PEERS = [
    Peer("[Kafka](docs/performance.md#kafka)", "Apache Kafka, defaults",
         ["kafka", "kafka-tools", "transactions", "share"], "16 KiB batches, 6 partitions, 32 clients x 3"),
    Peer("[RabbitMQ](docs/performance.md#queues)", "RabbitMQ", ["queues", "work"], "6 queues, window 192"),
    Peer("[NATS](docs/performance.md#nats)", "NATS", ["nats", "nats-bench"], "JetStream, 6 streams, window 192"),
    Peer("[Valkey](docs/performance.md#redis-streams)", "Valkey", ["streams"], "XADD, pipelines of 100"),
]


@dataclass(frozen=True)
class Race:
    load: str
    ours: int
    theirs: int


def rate(cell: str) -> int:
    """0 for a cell without one."""
    return int(re.match(r"[\d,]*", cell).group().replace(",", "") or 0)


def races(peer: Peer) -> list[Race]:
    """The loads that both systems ran at full speed."""
    found = []
    for table in peer.tables:
        headings, _, *rows = tables.read(table)
        for load, ours, *others in rows:
            found += [Race(load, rate(ours), rate(cell)) for heading, cell in zip(headings[2:], others)
                      if heading.startswith(peer.column) and not NO_RACE.search(load)]
    return [race for race in found if race.ours and race.theirs]


def row(peer: Peer) -> list[str]:
    loads = races(peer)
    example = next((race for race in loads if race.load == peer.example), None)
    if not example:
        return [peer.label, "not measured", "", "", ""]
    won = sum(race.ours > race.theirs for race in loads)
    lost = [f"{race.load} ({race.ours / race.theirs:.2f})" for race in loads if race.ours < race.theirs]
    return [peer.label, example.load, f"**{example.ours:,}** to {example.theirs:,}", f"{won} of {len(loads)}",
            "; ".join(lost) or "none"]


def rewrite() -> None:
    headings = ["beside", "one load", "messages a second, Flotilla to peer", "loads won", "loads lost (ratio of rates)"]
    tables.replace("peers", tables.grid(headings, [row(peer) for peer in PEERS]), README)


if __name__ == "__main__":
    rewrite()

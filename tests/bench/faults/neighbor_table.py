"""The cells of the table "one bad neighbor", the targets that Flotilla must meet, and the formats of the results."""

import json
from dataclasses import dataclass
from pathlib import Path

import tables
from scenarios import SYSTEMS

# Each neighbor, with its numbers of clients or of receivers.
NEIGHBORS = {
    "frozen-consumers": (100, 1000),
    "slow-uploads": (2, 20),
    "offline-publishers": (100, 1000),
    "fan-out": (1000,),
    "reconnect-storm": (100, 1000),
}
PROTOCOLS = {"kafka": "Kafka", "amqp": "AMQP", "redis": "Redis", "nats": "NATS"}
COLUMNS = [*(("flotilla", protocol) for protocol in PROTOCOLS), ("rabbitmq", "amqp")]
MEMORY_MIB = 512
WAIT_SECONDS_MAX = 1
LEGEND = """\
Each cell shows the **longest wait, and the peak resident memory of each running node in MiB**. The sign `>` means that
the message was still waiting when the measurement ended.

"""


@dataclass
class Cell:
    system: str
    protocol: str
    neighbor: str
    size: int
    version: str
    machine: str
    seconds: int
    load_average: float
    # The longest time from the start of a write until the message was both acknowledged and received.
    wait_seconds: float
    # Whether that message was still waiting when the measurement ended.
    is_still_waiting: bool
    disconnects: int
    # The resident memory of each running node: when the neighbor began, and at its peak.
    initial_mib: list[int]
    peak_mib: list[int]
    has_worked: bool
    work: str

    def position(self) -> tuple[str, int, str, str]:
        return self.neighbor, self.size, self.system, self.protocol

    def wait(self) -> str:
        return f"{'>' * self.is_still_waiting}{self.wait_seconds:.2f} s"

    def __str__(self) -> str:
        return f"{self.wait()}, {' / '.join(map(str, self.peak_mib))}" if self.has_worked else "invalid"

    def missed_targets(self) -> list[str]:
        missed = [] if self.has_worked else ["the neighbor did not do its work, so the result is invalid"]
        if self.system != "flotilla":
            return missed

        if self.wait_seconds >= WAIT_SECONDS_MAX:
            missed.append(f"the healthy client waited {self.wait()} (target: below {WAIT_SECONDS_MAX} s)")
        if self.disconnects:
            missed.append("the healthy client lost its connection")
        return missed + [f"node {node} used {mib} MiB (target: {MEMORY_MIB} MiB)"
                         for node, mib in enumerate(self.peak_mib, 1) if mib > MEMORY_MIB]

    def describe(self) -> str:
        memory = ", ".join(f"{initial} to {peak}" for initial, peak in zip(self.initial_mib, self.peak_mib))
        return "\n  ".join([
            f"{self.version}, {PROTOCOLS[self.protocol]}, {self.neighbor} {self.size} "
            f"(load average {self.load_average:.1f})",
            f"longest wait: {self.wait()}; resident MiB of each node: {memory}",
            f"neighbor: {self.work}",
            *(f"FAILED: {target}" for target in self.missed_targets()),
        ])


def grid(cells: list[Cell]) -> str:
    texts = {cell.position(): str(cell) for cell in cells}
    rows = []
    for neighbor in NEIGHBORS:
        for size in sorted({cell.size for cell in cells if cell.neighbor == neighbor}):
            results = [texts.get((neighbor, size, *column), "not measured") for column in COLUMNS]
            rows.append([f"`{neighbor}`", f"{size:,}", *results])
    headings = [f"{SYSTEMS[system]}, {PROTOCOLS[protocol]}" for system, protocol in COLUMNS]
    return tables.grid(["Neighbor", "Size", *headings], rows)


def write_page(file: Path) -> None:
    """Writes the manual's table from the latest result of each cell that has a standard size."""
    measured = [Cell(**json.loads(line)) for line in file.read_text().splitlines()]
    cells = list({cell.position(): cell for cell in measured if cell.size in NEIGHBORS[cell.neighbor]}.values())
    if not cells:
        return

    run = (f"1 round of at least {min(cell.seconds for cell in cells)} s, "
           f"load average up to {max(cell.load_average for cell in cells):.1f}")
    conditions = {"Run": run, "Machine": "; ".join(sorted({cell.machine for cell in cells})),
                  "Versions": ", ".join(sorted({cell.version for cell in cells}))}
    tables.replace("neighbors", LEGEND + grid(cells) + tables.bullets(conditions))

"""Measures how long clients stall when a leader has a fault that never heals, and beside one bad neighbor. Also
measures an automatic repair and rebalance. Fails if Flotilla misses a target. Needs root, to create namespaces.
docs/start/benchmarks.md describes the method."""

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

HERE = Path(__file__).resolve().parent
PEERS = str(HERE.parent / "peers")
sys.path.append(PEERS)
# For the trials.
os.environ["PYTHONPATH"] += os.pathsep + PEERS

import neighbor_table
import programs
import report
import systems
from neighbor_table import COLUMNS, NEIGHBORS, PROTOCOLS, Cell
from scenarios import CLUSTER_WIDE, FAULT_SECONDS, FAULTS, HAPROXY, SYSTEMS
from testbed import CACHE
from testbed.network import run_isolated

# The time that a trial may take in addition to its measurement.
SETUP_TIMEOUT = 600
AUTOMATION = "automation"
BAD_NEIGHBORS = "neighbors"


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=programs.FLOTILLA, help="the Flotilla executable")
    parser.add_argument("--systems", nargs="*", choices=SYSTEMS, default=list(SYSTEMS), help="default: all")
    parser.add_argument("--faults", nargs="+", choices=[*FAULTS, HAPROXY, *CLUSTER_WIDE, BAD_NEIGHBORS, AUTOMATION],
                        default=[*FAULTS, HAPROXY, BAD_NEIGHBORS, AUTOMATION],
                        help="default: all except packet-loss and overload")
    parser.add_argument("--seconds", type=int, default=600, help="the duration of packet-loss and overload")
    parser.add_argument("--protocols", nargs="+", choices=PROTOCOLS, default=list(PROTOCOLS),
                        help="neighbors: only these protocols")
    parser.add_argument("--neighbors", nargs="+", choices=NEIGHBORS, default=list(NEIGHBORS),
                        help="neighbors: only these neighbors")
    parser.add_argument("--size", type=int, help="neighbors: this number of clients or receivers, for every neighbor")
    parser.add_argument("--neighbor-seconds", type=int, default=40, help="neighbors: the duration of each measurement")
    parser.add_argument("--scale", type=float, default=1, help="automation: a factor up to 1 for the amount of data")
    parser.add_argument("--quiet-seconds", type=int, default=600, help="automation: how long nothing may move")
    parser.add_argument("--jobs", type=int, default=1, help="the number of clusters that run at the same time")
    parser.add_argument("--results", type=Path, default=CACHE / "bench-faults/results.jsonl",
                        help="the file to which results are appended; the logs are kept in the same directory")
    parser.add_argument("--write", action="store_true", help="rewrite the tables of benchmarks.md from that file")
    return parser.parse_args()


def run_trial(program: str, words: list[str], seconds: int, results: Path, binary: Path) -> str | None:
    """Appends the trial's result to `results`, and returns it. Returns None if the trial did not finish."""
    logs = results.resolve().parent / "-".join(words)
    logs.mkdir(parents=True, exist_ok=True)
    script = [str(HERE / program), *words, str(seconds)]

    with tempfile.TemporaryDirectory(dir=logs) as work, open(logs / "trial.log", "w") as output:
        status = run_isolated(script, binary, work, seconds + SETUP_TIMEOUT, stdout=output, stderr=output)
        for log in Path(work).glob("*.log"):
            # Without its serial number, so that the log replaces that of an earlier trial.
            shutil.copy(log, logs / log.name.split("-", 1)[-1])
        if status != 0:
            print(f"{', '.join(words)}\n  FAILED: the trial did not finish; see {output.name}", flush=True)
            return None
        line = Path(work, "result.json").read_text()

    with open(results, "a") as file:
        file.write(f"{line}\n")
    return line


def passes(system: str, scenario: str, options: argparse.Namespace) -> bool:
    seconds = options.seconds if scenario in CLUSTER_WIDE else FAULT_SECONDS
    line = run_trial("trial.py", [system, scenario], seconds, options.results, options.binary)
    if line is None:
        return False
    result = report.parse(line)
    print(report.describe(result), flush=True)
    return not result.missed_targets()


def neighbor_outcomes(options: argparse.Namespace) -> list[bool]:
    """Measures one cell at a time, because other clusters would lengthen the waits."""
    results = options.results.with_name("neighbors.jsonl")
    trials = [[system, protocol, neighbor, str(size)]
              for neighbor in options.neighbors for size in ([options.size] if options.size else NEIGHBORS[neighbor])
              for system, protocol in COLUMNS if system in options.systems and protocol in options.protocols]
    cells = []
    for words in trials:
        if line := run_trial("neighbor_trial.py", words, options.neighbor_seconds, results, options.binary):
            cells.append(Cell(**json.loads(line)))
            print(cells[-1].describe(), flush=True)

    if cells:
        print(f"\nOne bad neighbor: the longest wait, and each node's peak MiB\n{neighbor_table.grid(cells)}")
    if options.write and results.exists():
        neighbor_table.write_page(results)
    return [not cell.missed_targets() for cell in cells] + [False] * (len(trials) - len(cells))


def automation_passes(options: argparse.Namespace) -> bool:
    command = [sys.executable, str(HERE / "automation.py"), f"--binary={options.binary}", f"--scale={options.scale}",
               f"--quiet-seconds={options.quiet_seconds}", f"--results={options.results.with_name('automation.jsonl')}"]
    return subprocess.call(command + ["--write"] * options.write) == 0


def main() -> int:
    options = parse_options()
    if options.systems and os.geteuid() != 0:
        sys.exit("The benchmark creates network namespaces, so it must run as root.")
    scenarios = [scenario for scenario in options.faults if scenario not in (BAD_NEIGHBORS, AUTOMATION)]
    trials = [(system, scenario) for system in options.systems for scenario in scenarios
              if scenario in FAULTS or system == "flotilla"]
    if any(system == "nats" for system, _ in trials):
        # A trial has no access to the network, so it cannot build the server.
        os.environ["NATS_SERVER"] = str(systems.Nats().program())

    # The overload would disturb other clusters, so it runs alone.
    overload = ("flotilla", "overload")
    with ThreadPoolExecutor(options.jobs) as pool:
        concurrent = [trial for trial in trials if trial != overload]
        outcomes = list(pool.map(lambda trial: passes(trial[0], trial[1], options), concurrent))
    if overload in trials:
        outcomes.append(passes(*overload, options))
    if BAD_NEIGHBORS in options.faults:
        outcomes += neighbor_outcomes(options)
    if "flotilla" in options.systems and AUTOMATION in options.faults:
        outcomes.append(automation_passes(options))

    if options.write and scenarios:
        report.write_page(options.results)
    print(f"{outcomes.count(True)} passed, {outcomes.count(False)} failed")
    return 0 if all(outcomes) else 1


if __name__ == "__main__":
    sys.exit(main())

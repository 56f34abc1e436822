"""What the applications share: Java programs, a cluster with its faults, and a steady input.

A scenario waits for conditions, never for a fixed time. It fails as soon as a process exits without being killed.
"""

import os
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from testbed import WORK, DevCluster, Process, session, until

FIRST_PORT = int(sys.argv[1])
# The nodes take twelve ports.
APPLICATION_PORTS = (FIRST_PORT + 12, FIRST_PORT + 13)
TIMEOUT_S = 300


def java(name: str, program: str, *arguments: str | Path) -> Process:
    """Starts a class of a program that `run` has prepared."""
    directory = os.environ[f"JAVA_{program.upper()}"]
    options = ["-Xmx768m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData"]
    options += [f"-Djava.io.tmpdir={WORK}", "-Dorg.slf4j.simpleLogger.showDateTime=true"]
    return Process(name, ["java", *options, "-cp", f"{directory}/classes:{directory}/lib/*", *arguments])


def assert_each_once(what: str, found: Iterable[int], expected: Iterable[int]) -> None:
    difference = Counter(found)
    difference.subtract(expected)
    missing = sorted(-difference)
    extra = sorted(+difference)
    assert not missing and not extra, f"{what}: {len(missing)} missing {missing[:20]}, {len(extra)} extra {extra[:20]}"


class Load:
    """Calls `write` with 0, 1, 2 and so on, in a thread. `latest_output` returns the highest number in the output."""

    def __init__(self, write: Callable[[int], None], latest_output: Callable[[], int], interval_s: float) -> None:
        self.latest_output = latest_output
        self.written = 0
        self.stopping = threading.Event()
        self.writer = ThreadPoolExecutor().submit(self.run, write, interval_s)

    def run(self, write: Callable[[int], None], interval_s: float) -> None:
        while not self.stopping.wait(interval_s):
            write(self.written)
            self.written += 1

    def __enter__(self) -> "Load":
        return self

    def __exit__(self, *_: object) -> None:
        self.stopping.set()
        self.writer.result()

    def await_progress(self) -> None:
        """Waits for the output of an input that has not been written yet."""
        number = self.written + 1
        until(f"the output reaches order {number}", lambda: self.writer.done() or self.latest_output() >= number)
        if self.writer.done():
            self.writer.result()


class Cluster(DevCluster):
    def __init__(self) -> None:
        ports = {name: FIRST_PORT + 3 * index for index, name in enumerate(("kafka", "amqp", "admin", "peer"))}
        super().__init__(3, f"--data={WORK}/cluster", ports=ports)

    def kill_and_roll(self, topic: str, load: Load) -> None:
        """Kills a leader of `topic`, and then restarts each node gracefully. Output must continue after each step."""
        leader = until(f"{topic} has a leader", lambda: self.leader(topic))
        self.control("kill", leader)
        load.await_progress()
        self.control("restart", leader)

        for node in self.nodes:
            self.cli("cluster", "can-stop", node["id"], "--wait", f"--timeout={TIMEOUT_S}s")
            self.control("restart", node["id"])
            load.await_progress()


@contextmanager
def started() -> Iterator[Cluster]:
    """Starts a cluster, which must be healthy at the end of the block. Stops all processes afterwards."""
    with session(TIMEOUT_S):
        cluster = Cluster()
        yield cluster
        print(cluster.cli("cluster", "health", "--wait", f"--timeout={TIMEOUT_S}s"), end="")

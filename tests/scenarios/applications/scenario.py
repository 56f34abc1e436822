"""What the applications share: supervised processes, a cluster with its faults, and a steady input.

A scenario waits for conditions, never for a fixed time. It fails as soon as a process exits without being killed.
"""

import ctypes
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

BINARY = os.environ["FLOTILLA_BIN"]
FIRST_PORT = int(sys.argv[1])
# The nodes take twelve ports.
APPLICATION_PORTS = (FIRST_PORT + 12, FIRST_PORT + 13)
WORK = Path(tempfile.mkdtemp(prefix="flotilla-application-"))
TIMEOUT_S = 300
PR_SET_PDEATHSIG = 1
PRCTL = ctypes.CDLL(None).prctl
STARTED = time.monotonic()


def report(text: str) -> None:
    print(f"{time.monotonic() - STARTED:4.0f} s  {text}")


class Process:
    """A process group that logs to a file. Its leader gets `stop_signal` when the scenario ends, even by a kill."""

    running: list["Process"] = []

    def __init__(self, name: str, command: list[str | Path], stop_signal: int = signal.SIGKILL) -> None:
        self.log = WORK / f"{name}.log"
        self.stop_signal = stop_signal
        with self.log.open("w") as log:
            self.child = subprocess.Popen(
                command, cwd=WORK, stdin=subprocess.PIPE, stdout=log, stderr=log, text=True,
                start_new_session=True, preexec_fn=lambda: PRCTL(PR_SET_PDEATHSIG, stop_signal),
            )
        Process.running.append(self)

    def find(self, pattern: str) -> list[str]:
        return re.findall(pattern, self.log.read_text(errors="replace"))

    def kill(self) -> None:
        os.killpg(self.child.pid, signal.SIGKILL)
        self.stop()
        report(f"killed {self.log.stem}")

    def stop(self) -> None:
        Process.running.remove(self)
        self.child.send_signal(self.stop_signal)
        self.child.wait(TIMEOUT_S)


def java(name: str, program: str, *arguments: str | Path) -> Process:
    """Starts a class of a program that `run` has prepared."""
    directory = os.environ[f"JAVA_{program.upper()}"]
    options = ["-Xmx768m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData"]
    options += [f"-Djava.io.tmpdir={WORK}", "-Dorg.slf4j.simpleLogger.showDateTime=true"]
    return Process(name, ["java", *options, "-cp", f"{directory}/classes:{directory}/lib/*", *arguments])


def until(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not holds():
        for process in Process.running:
            assert process.child.poll() is None, f"{process.log.stem} exited with code {process.child.returncode}"
        assert time.monotonic() < deadline, f"waited {TIMEOUT_S} s until {what}"
        time.sleep(0.25)
    report(what)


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


class Cluster:
    """Three nodes of `flotilla dev`."""

    def __init__(self) -> None:
        listeners = ("kafka", "amqp", "admin", "peer")
        ports = [f"--{name}-port={FIRST_PORT + 3 * index}" for index, name in enumerate(listeners)]
        self.dev = Process("flotilla", [BINARY, "dev", "--plain", "--data", WORK / "cluster", *ports], signal.SIGTERM)
        until("the cluster is ready", lambda: self.events("ready"))
        self.nodes = json.loads(self.events("ready")[0])["nodes"]
        self.bootstrap = ",".join(node["kafka"] for node in self.nodes)

    def events(self, name: str) -> list[str]:
        return self.dev.find(rf'\{{"event":"{name}".*\n')

    def cli(self, *words: str) -> str:
        admin = ",".join(node["admin"] for node in self.nodes)
        addresses = {"FLOTILLA_BOOTSTRAP": self.bootstrap, "FLOTILLA_ADMIN": admin}
        result = subprocess.run([BINARY, *words], env=addresses, cwd=WORK, capture_output=True, text=True)
        assert result.returncode == 0, f"flotilla {' '.join(words)}: {result.stdout}{result.stderr}"
        return result.stdout

    def control(self, verb: str, node: int) -> None:
        event = {"kill": "killed", "restart": "restarted"}[verb]
        earlier = len(self.events(event))
        print(verb, node, file=self.dev.child.stdin, flush=True)
        until(f"node {node} is {event}", lambda: len(self.events(event)) > earlier)

    def kill_and_roll(self, topic: str, load: Load) -> None:
        """Kills a leader of `topic`, and then restarts each node gracefully. Output must continue after each step."""
        leader = json.loads(self.cli("topic", "describe", topic, "-o", "json"))["partitions"][0]["leader"]
        self.control("kill", leader)
        load.await_progress()
        self.control("restart", leader)

        for node in self.nodes:
            self.cli("cluster", "can-stop", str(node["id"]), "--wait", f"--timeout={TIMEOUT_S}s")
            self.control("restart", node["id"])
            load.await_progress()


@contextmanager
def started() -> Iterator[Cluster]:
    """Starts a cluster, which must be healthy at the end of the block. Stops all processes afterwards."""
    report(f"the logs are in {WORK}")
    try:
        cluster = Cluster()
        yield cluster
        assert not cluster.events("exited"), f"a node crashed: {cluster.events('exited')}"
        print(cluster.cli("cluster", "health", "--wait", f"--timeout={TIMEOUT_S}s"), end="")
    except Exception:
        for process in Process.running:
            print(f"== {process.log}", *process.find(".+")[-20:], sep="\n")
        raise
    finally:
        while Process.running:
            Process.running[-1].stop()
    if "FLOTILLA_KEEP" not in os.environ:
        shutil.rmtree(WORK)

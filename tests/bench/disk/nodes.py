"""Controls the nodes of a scenario. They run as `flotilla server`, because `flotilla dev` has other defaults.
Every scenario has its own network namespace, so the ports are fixed."""

import os
import re
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path

import programs
from systems import Site
from watch import Failed

PORTS = {"kafka": 21000, "peer": 21010, "admin": 21020, "amqp": 21030, "redis": 21040, "nats": 21050}
TIMEOUT = 300


def wait_until(holds: Callable[[], bool], seconds: float = TIMEOUT) -> bool:
    deadline = time.monotonic() + seconds
    while not holds():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.02)
    return True


def address(listener: str, node: int = 1) -> str:
    return f"127.0.0.1:{PORTS[listener] + node}"


def peer_bytes() -> int:
    """The bytes that the open connections between the nodes have carried, in both directions."""
    sockets = programs.output("ss", "-Htin", f"dport > :{PORTS['peer']} and dport < :{PORTS['admin']}")
    return sum(map(int, re.findall(r"bytes_(?:acked|received):(\d+)", sockets)))


def files(root: Path) -> Iterator[tuple[str, int]]:
    """The extension and the allocated bytes of every file."""
    for directory, _, names in os.walk(root):
        for name in names:
            with suppress(FileNotFoundError):
                yield os.path.splitext(name)[1], os.stat(f"{directory}/{name}").st_blocks * 512


def allocated_bytes(root: Path) -> int:
    return sum(size for _, size in files(root))


@dataclass
class Nodes:
    site: Site
    binary: Path
    ids: range
    settings: list[str]

    @property
    def pids(self) -> list[int]:
        return [process.pid for process in self.site.processes]

    def start(self) -> None:
        for node in self.ids:
            command = [self.binary, "server", f"--node-id={node}", f"--data={self.site.folder / str(node)}"]
            command += [f"--{listener}={address(listener, node)}" for listener in PORTS]
            command += [f"--set={setting}" for setting in self.settings]
            if len(self.ids) > 1:
                seeds = ",".join(address("peer", seed) for seed in self.ids)
                command += [f"--seeds={seeds}", f"--bootstrap-expect={len(self.ids)}"]
            self.site.spawn(command, stdout=sys.stderr, stderr=sys.stderr)
        if not wait_until(lambda: all(map(self.is_ready, self.ids))):
            raise Failed("the nodes did not become ready")

    def is_ready(self, node: int) -> bool:
        if self.site.processes[node - 1].poll() is not None:
            raise Failed(f"node {node} has stopped")
        connection = HTTPConnection(address("admin", node), timeout=TIMEOUT)
        try:
            connection.request("GET", "/readyz")
            return connection.getresponse().status == 200
        except OSError:
            return False
        finally:
            connection.close()

    def kill(self) -> None:
        for process in self.site.processes:
            process.kill()
            process.wait()
        self.site.processes.clear()

    def used_bytes(self) -> int:
        return allocated_bytes(self.site.folder)

    def data_bytes(self) -> Counter[str]:
        """The bytes in the value log, the blob files and the tables, by extension."""
        sizes: Counter[str] = Counter()
        for extension, size in files(self.site.folder):
            if extension in (".values", ".blob", ".sst"):
                sizes[extension] += size
        return sizes

    def proc(self, file: str, field: str) -> int:
        """The highest value that a field of /proc/PID/FILE has among the nodes."""
        return max(int(Path(f"/proc/{pid}/{file}").read_text().split(f"\n{field}:")[1].split()[0]) for pid in self.pids)


@contextmanager
def running(binary: Path, parent: Path, count: int, *settings: str) -> Iterator[Nodes]:
    nodes = Nodes(Site(parent / "cluster"), binary, range(1, count + 1), list(settings))
    nodes.site.folder.mkdir()
    try:
        nodes.start()
        yield nodes
    finally:
        nodes.kill()
        nodes.site.close()

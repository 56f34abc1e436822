"""A `flotilla dev --ephemeral` for one case at one size: its clients, and the processor time of its nodes."""

import base64
import json
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

import pika
from pika.adapters.blocking_connection import BlockingChannel

PATIENCE = 600
# Deeper trees and colder caches stay below this.
GROWTH_MAX = 2.5
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


@dataclass(order=True)
class Cost:
    """Of one operation."""

    # Milliseconds of the nodes' processors, unless the operation's name has another unit.
    amount: float
    wall_ms: float
    growth_max: float = GROWTH_MAX


def until(what: str, holds: Callable[[], bool], period: float = 0.2) -> None:
    deadline = time.monotonic() + PATIENCE
    while not holds():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {PATIENCE} s until {what}")
        time.sleep(period)


@dataclass
class Cluster:
    binary: str
    nodes: list[dict[str, Any]]
    costs: dict[str, Cost] = field(default_factory=dict)

    @property
    def kafka(self) -> str:
        return str(self.nodes[0]["kafka"])

    def channel(self) -> BlockingChannel:
        address = self.nodes[0]["amqp"].removeprefix("amqp://")
        return pika.BlockingConnection(pika.URLParameters(f"amqp://{address}/%2F?heartbeat=0")).channel()

    def api(self, path: str, body: object = None) -> Any:
        """A GET of the management API, or a POST of `body`."""
        headers = {"Authorization": "Basic " + base64.b64encode(b"guest:guest").decode(), "Content-Type": "application/json"}
        data = None if body is None else json.dumps(body).encode()
        with HTTP.open(urllib.request.Request(f"{self.nodes[0]['admin']}/api/{path}", data, headers), timeout=PATIENCE) as response:
            return json.loads(response.read() or "null")

    def command(self, *words: str) -> None:
        addresses = {"FLOTILLA_BOOTSTRAP": self.kafka, "FLOTILLA_ADMIN": self.nodes[0]["admin"]}
        subprocess.run([self.binary, *words], env=addresses, stdout=subprocess.DEVNULL, check=True, timeout=PATIENCE)

    def is_ready(self) -> bool:
        try:
            for node in self.nodes:
                HTTP.open(f"{node['admin']}/readyz", timeout=PATIENCE).close()
        except urllib.error.HTTPError as error:
            if error.code != 503:
                raise
            return False
        return True

    def settle(self) -> None:
        """Waits until new partitions have leaders and have had time to fall asleep."""
        until("all nodes are ready", self.is_ready)
        time.sleep(3)

    def processor(self) -> float:
        # The clock that clock_getcpuclockid(3) gives on Linux; /proc counts in steps of 10 ms.
        return sum(time.clock_gettime(~node["pid"] << 3 | 2) for node in self.nodes)

    def is_idle(self) -> bool:
        """Whether the nodes use less than a tenth of a core for a second."""
        before = self.processor()
        time.sleep(1)
        return self.processor() - before < 0.1

    @contextmanager
    def measure(self, operation: str, count: int, growth_max: float = GROWTH_MAX) -> Iterator[None]:
        """Notes the cost of an operation that the block does `count` times."""
        processor, wall = self.processor(), time.monotonic()
        yield
        processor, wall = self.processor() - processor, time.monotonic() - wall
        self.costs[operation] = Cost(1000 * processor / count, 1000 * wall / count, growth_max)


@contextmanager
def started(binary: str, first_port: int, nodes: int, doors: tuple[str, ...] = (), settings: tuple[str, ...] = ()) -> Iterator[Cluster]:
    listeners = ["kafka", "amqp", "admin", "peer", *doors]
    ports = [f"--{name}-port={first_port + 5 * place}" for place, name in enumerate(listeners)]
    command = [binary, "dev", "--ephemeral", "--plain", f"--nodes={nodes}", "--set=limits.partitions_max=20000", *ports]
    # Larger caches would still be filling during a measurement, which would look like growth.
    command += ["--set=limits.tail_cache_bytes=64MiB", "--set=storage.block_cache_bytes=32MiB", "--set=runtime.workers=2"]
    command += [f"--set={setting}" for setting in settings]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout
            event = json.loads(process.stdout.readline() or "{}")
            if event.get("event") != "ready":
                raise RuntimeError(f"the cluster did not start: {event}")
            yield Cluster(binary, event["nodes"])
        finally:
            process.terminate()
            process.communicate()

"""A `flotilla dev --ephemeral` for one case at one size: its clients, and the processor time of its nodes."""

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import pika
from pika.adapters.blocking_connection import BlockingChannel
from testbed import DevCluster, request_json, session

PATIENCE = 600
# Deeper trees and colder caches stay below this.
GROWTH_MAX = 2.5
# Larger caches would still be filling during a measurement, which would look like growth.
SETTINGS = ("limits.tail_cache_bytes=64MiB", "storage.block_cache_bytes=32MiB", "runtime.workers=2",
            "limits.partitions_max=20000")


@dataclass(order=True)
class Cost:
    """Of one operation."""

    # Milliseconds of the nodes' processors, unless the operation's name has another unit.
    amount: float
    wall_ms: float
    growth_max: float = GROWTH_MAX


class Cluster(DevCluster):
    def __init__(self, binary: str, first_port: int, nodes: int, doors: tuple[str, ...], settings: list[str]) -> None:
        listeners = ["kafka", "amqp", "admin", "peer", *doors]
        ports = {name: first_port + 5 * place for place, name in enumerate(listeners)}
        super().__init__(nodes, "--ephemeral", settings=settings, ports=ports, binary=binary, env=os.environ)
        self.costs: dict[str, Cost] = {}

    @property
    def kafka(self) -> str:
        return str(self.nodes[0]["kafka"])

    def channel(self) -> BlockingChannel:
        address = self.nodes[0]["amqp"].removeprefix("amqp://")
        return pika.BlockingConnection(pika.URLParameters(f"amqp://{address}/%2F?heartbeat=0")).channel()

    def api(self, path: str, body: object = None) -> Any:
        """A GET of the management API, or a POST of `body`."""
        return request_json(f"{self.nodes[0]['admin']}/api/{path}", body, login="guest:guest")

    def ask(self, path: str, body: object = None) -> Any:
        """A GET of the admin API, or a POST of `body`."""
        return request_json(f"{self.nodes[0]['admin']}/v1/{path}", body)

    def settle(self) -> None:
        """Waits until new partitions have leaders and have had time to fall asleep."""
        self.await_ready(interval_s=0.2)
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
    with session(PATIENCE, is_verbose=False):
        yield Cluster(binary, first_port, nodes, doors, [*SETTINGS, *settings])

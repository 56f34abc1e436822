"""Where the nodes of a cluster run: on loopback with free ports, or each in a network namespace."""

import socket
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

port_locks: list[socket.socket] = []
unused_ports: list[int] = []


def is_free(port: int) -> bool:
    with socket.socket() as probe, suppress(OSError):
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        probe.bind(("127.0.0.1", port))
        return True
    return False


def free_ports(number: int = 1) -> int:
    """The first of `number` consecutive ports. A UDP port locks each block of 100, as in tests/harness/ports.rs."""
    blocks = iter(range(20_000, 31_000, 100))
    while len(unused_ports) < number:
        first = next(blocks)
        lock = socket.socket(type=socket.SOCK_DGRAM)
        with suppress(OSError):
            lock.bind(("127.0.0.1", first))
            port_locks.append(lock)
            if all(map(is_free, range(first, first + 100))):
                unused_ports[:] = range(first, first + 100)
    first = unused_ports[0]
    del unused_ports[:number]
    return first


@dataclass
class Hosts:
    """Nodes are numbered from 1. Node N keeps its data in `directory`/N.

    `namespaces` come from `network.add_host`. There, all nodes use the same ports. On loopback, they count up.
    """

    directory: Path
    namespaces: Sequence[str] = ()
    count: int = 3

    def __post_init__(self) -> None:
        self.nodes = range(1, (len(self.namespaces) or self.count) + 1)
        self.directory.mkdir(exist_ok=True)

    def data(self, node: int) -> Path:
        return self.directory / str(node)

    def ip(self, node: int) -> str:
        return self.namespaces[node - 1] if self.namespaces else "127.0.0.1"

    def port(self, node: int, first_port: int) -> int:
        return first_port if self.namespaces else first_port + node - 1

    def address(self, node: int, first_port: int) -> str:
        return f"{self.ip(node)}:{self.port(node, first_port)}"

    def addresses(self, first_port: int) -> list[str]:
        return [self.address(node, first_port) for node in self.nodes]

    def enter(self, node: int) -> list[str]:
        """The prefix of a command that runs on the node's host."""
        return ["ip", "netns", "exec", self.ip(node)] if self.namespaces else []

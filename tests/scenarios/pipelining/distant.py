"""Three nodes on loopback that reach each other through a proxy, which delays, drops or resets their traffic."""

import asyncio
import threading
from contextlib import suppress
from functools import partial

from testbed import Hosts, Servers, free_ports, new_path, until


class Proxy:
    def __init__(self, targets: dict[int, int], round_trip_s: float) -> None:
        self.delay_s = round_trip_s / 2
        # The peer port whose responses are dropped. That node still gets the responses to its own requests.
        self.muted: int | None = None
        self.writers: set[asyncio.StreamWriter] = set()
        self.loop = asyncio.new_event_loop()
        for port, target in targets.items():
            self.loop.run_until_complete(asyncio.start_server(partial(self.serve, target), "127.0.0.1", port))
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    async def serve(self, target: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.writers.add(writer)
        with suppress(OSError):
            responses, requests = await asyncio.open_connection("127.0.0.1", target)
            await asyncio.gather(self.forward(reader, requests, None), self.forward(responses, writer, target))
        self.writers.remove(writer)
        writer.close()

    async def forward(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, source: int | None) -> None:
        def write(chunk: bytes) -> None:
            if not writer.is_closing():
                writer.write(chunk)

        with suppress(OSError):
            while chunk := await reader.read(1 << 20):
                if source is None or source != self.muted:
                    self.loop.call_later(self.delay_s, write, chunk)
        writer.close()

    def reset(self) -> None:
        for writer in list(self.writers):
            self.loop.call_soon_threadsafe(writer.transport.abort)


class DistantCluster(Servers):
    def __init__(self, round_trip_s: float, *options: str) -> None:
        super().__init__(Hosts(new_path("cluster")), *options)
        first_port = free_ports(len(self.hosts.nodes))
        targets = {self.hosts.port(node, first_port): self.port("peer", node) for node in self.hosts.nodes}
        self.proxy = Proxy(targets, round_trip_s)
        self.seeds = self.hosts.addresses(first_port)
        for node, address in enumerate(self.seeds, 1):
            self.add(node, f"--set=advertise.peer={address}")
        self.await_health()

    def port(self, listener: str, node: int) -> int:
        return self.hosts.port(node, self.ports[listener])

    def await_health(self) -> None:
        until("the cluster is healthy", lambda: self.attempt("cluster", "health").returncode == 0)

    def lead(self, topic: str, node: int) -> None:
        def leads() -> bool:
            self.attempt("leader", "transfer", topic, 0, "--to", node)
            return self.leader(topic) == node

        until(f"node {node} leads {topic}", leads)

"""Three nodes on loopback that reach each other through a proxy, which delays, drops or resets their traffic."""

import asyncio
import json
import threading
from contextlib import suppress
from functools import partial
from typing import Any

from harness import BINARY, Flotilla, Process, attempt, free_ports, new_path, until

NODES = (1, 2, 3)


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


class DistantCluster:
    def __init__(self, round_trip_s: float, settings: tuple[str, ...] = ()) -> None:
        self.first_ports = {name: free_ports(len(NODES)) for name in (*Flotilla.LISTENERS, "proxy")}
        self.proxy = Proxy({self.port("proxy", node): self.port("peer", node) for node in NODES}, round_trip_s)
        advertised = "proxy" if round_trip_s else "peer"
        self.nodes = {node: Process(f"node{node}", [
            BINARY, "server", "--node-id", node, "--data", new_path("data"), "--bootstrap-expect=3",
            "--seeds", self.addresses(advertised), f"--set=advertise.peer={self.addresses(advertised, node)}",
            *(f"--{name}={self.addresses(name, node)}" for name in Flotilla.LISTENERS),
            *(f"--set={setting}" for setting in settings),
        ]) for node in NODES}
        self.await_health()

    def port(self, listener: str, node: int) -> int:
        return self.first_ports[listener] + node - 1

    def addresses(self, listener: str, *nodes: int) -> str:
        return ",".join(f"127.0.0.1:{self.port(listener, node)}" for node in nodes or NODES)

    def attempt(self, *words: Any) -> Any:
        addresses = {"FLOTILLA_ADMIN": self.addresses("admin"), "FLOTILLA_BOOTSTRAP": self.addresses("kafka")}
        return attempt(*words, env=addresses)

    def await_health(self) -> None:
        until("the cluster is healthy", lambda: self.attempt("cluster", "health").returncode == 0)

    def lead(self, topic: str, node: int) -> None:
        def leads() -> bool:
            self.attempt("leader", "transfer", topic, 0, "--to", node)
            described = json.loads(self.attempt("topic", "describe", topic, "-o", "json").stdout or "null")
            return bool(described) and described["partitions"][0]["leader"] == node

        until(f"node {node} leads {topic}", leads)

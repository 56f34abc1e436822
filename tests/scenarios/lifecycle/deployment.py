"""A secure cluster whose nodes are 30 ms apart, and the procedures of the manual. Node N runs on host N."""

import re
import shutil
from pathlib import Path
from typing import Any

from secure_cluster import SETTINGS, SecureCluster
from testbed import BINARY, WORK, Process, cli, new_path, report, run, until
from testbed.network import Zones

ROUND_TRIP_MS = 30
HOSTS = 7
PORTS = {"kafka": 9092, "amqp": 5672, "redis": 6379, "nats": 4222, "admin": 9640}
PEER_PORT = 9740


class Deployment(SecureCluster):
    """Runs the servers from the files of `flotilla init` and `flotilla node add`."""

    retention_s = 86_400

    def __init__(self, founders: int = 1) -> None:
        zones = Zones(ROUND_TRIP_MS, HOSTS)
        assert zones.round_trip_ms() >= ROUND_TRIP_MS
        self.hosts = dict(enumerate(zones.hosts, 1))
        self.servers: dict[int, Process] = {}
        self.disks: dict[int, Path] = {}

        self.directory = new_path("prod")
        cli("init", "--hosts", ",".join(zones.hosts[:founders]), "--out", self.directory)
        self.start_empty(*range(1, founders + 1))
        self.prepare_tls()

    def config(self, node: int) -> Path:
        return self.directory / f"node{node}.toml"

    def start(self, node: int) -> None:
        """Starts a node with an empty data directory, and does not wait for it."""
        self.disks[node] = new_path(f"disk{node}")
        self.servers[node] = Process(f"node{node}", [
            "ip", "netns", "exec", self.hosts[node], BINARY, "server", "--config", self.config(node),
            "--data", self.disks[node], "--nodes-on-machine=5", *(f"--set={setting}" for setting in SETTINGS),
        ])
        self.update_addresses()

    def start_empty(self, *nodes: int) -> None:
        for node in nodes:
            self.start(node)
        self.await_health()

    def destroy(self, node: int) -> None:
        self.servers[node].check()
        self.servers.pop(node).kill()
        shutil.rmtree(self.disks.pop(node))
        self.update_addresses()

    def update_addresses(self) -> None:
        """Points new clients and commands at the running nodes."""
        nodes = [{"id": node, **{name: f"{self.hosts[node]}:{port}" for name, port in PORTS.items()}}
                 for node in self.servers]
        self.connect(nodes, {"user": "admin", "password_file": f"{self.directory}/admin.password",
                             "ca": f"{self.directory}/ca.pem"})

    def await_health(self) -> None:
        """Waits until exactly the running nodes are ready, and no replica is being copied."""

        def is_settled() -> bool:
            health = self.json("cluster", "health")
            if not health["healthy"] or health["nodes_ready"] != sorted(self.servers):
                return False
            is_lagging = any("out of sync" in warning for warning in health["warnings"])
            return not is_lagging and not re.search("running|not part of an operation", self.cli("operation", "ls"))

        until(f"the nodes {sorted(self.servers)} are healthy", is_settled)

    def add(self, *nodes: int) -> None:
        for node in nodes:
            like = self.config(min(self.servers))
            self.cli("node", "add", self.hosts[node], "--like", like)
            assert self.config(node).exists(), f"the new node did not get the unused id {node}"
            self.start_empty(node)

    def list_as_seeds(self, *nodes: int) -> None:
        seeds = [f"{self.hosts[node]}:{PEER_PORT}" for node in nodes]
        for node in self.servers:
            self.config(node).write_text(re.sub(r"(?m)^seeds = .*", f"seeds = {seeds}", self.config(node).read_text()))

    def replicate(self, topics: list[str]) -> None:
        for topic in topics:
            self.cli("topic", "alter", topic, "--replication=3", "--wait")
        self.await_health()

    def replace_disk(self, node: int) -> None:
        self.cli("cluster", "can-stop", node, "--wait")
        self.destroy(node)
        self.start_empty(node)

    def remove(self, node: int) -> None:
        self.cli("node", "decommission", node, "--watch")
        self.destroy(node)
        until(f"node {node} is removed", lambda: self.attempt("node", "rm", node).returncode == 0)
        self.await_health()

    def cut_off(self, *nodes: int) -> None:
        """Cuts the nodes off from the other nodes. Clients still reach them."""
        routes = [f"route replace blackhole {self.hosts[other]}" for other in self.servers if other not in nodes]
        for node in nodes:
            run("ip", "-n", self.hosts[node], "-batch", "-", input="\n".join(routes))

    def recover(self, *lost: int) -> Any:
        """Returns the report of the recovery."""
        words = ("cluster", "recover", "--lost", ",".join(map(str, lost)))
        until("the recovery can be planned", lambda: self.attempt(*words).returncode == 0)
        result = self.json(*words, "--yes")
        assert result and result["state"] == "recovered", f"the recovery failed: see {WORK}/commands.log"
        report(f"the nodes {list(lost)} are lost, and the cluster is recovered")
        self.await_health()
        return result

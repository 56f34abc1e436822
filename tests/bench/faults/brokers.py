"""Starts a cluster of each system, with one network namespace per node and with the leaders in rack a."""

import json
import os
import re
import subprocess
import time
from abc import ABC, abstractmethod
from pathlib import Path
from typing import Any

import programs
import systems
from common import BINARY, WORK, add_host, get, run, succeeds, until, version
from workload import PASSWORD, USER, Amqp, Connection, JetStream, Kafka, Redis


class Cluster(ABC):
    """Nodes are numbered from 1. Faults hit rack a. The last node is alone in its rack, so it has every log."""

    protocols: tuple[type[Connection], ...]
    peer_port: int
    version: str

    def __init__(self, racks: str) -> None:
        self.racks = dict(enumerate(racks, 1))
        self.hosts: dict[int, str] = {node: add_host(node) for node in self.racks}
        self.faulty = [node for node, rack in self.racks.items() if rack == "a"]
        self.last = len(racks)
        self.processes: dict[int, subprocess.Popen] = {}

    def spawn(self, node: int, *command: str | Path, **environment: str) -> subprocess.Popen:
        with open(WORK / f"node{node}.log", "ab") as log:
            return subprocess.Popen(["ip", "netns", "exec", self.hosts[node], *command], env=os.environ | environment,
                                    stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=WORK)

    def count_logged(self, pattern: str, nodes: list[int] | None = None) -> int:
        logs = [(WORK / f"node{node}.log").read_text(errors="replace") for node in nodes or self.hosts]
        return len(re.findall(pattern, "".join(logs)))

    @abstractmethod
    def start(self) -> None:
        """Starts the nodes, and creates a replicated log for each protocol."""

    @abstractmethod
    def place_leaders(self) -> bool:
        """Tries to move the leaders to rack a, and returns whether they are there."""

    @abstractmethod
    def has_failed_over(self) -> bool:
        """Whether the log of each protocol has a leader outside rack a."""

    def terms(self) -> dict[str, int]:
        return {}

    def findings(self) -> list[dict[str, Any]]:
        return []


class Flotilla(Cluster):
    protocols = (Kafka, Amqp, Redis, JetStream)
    peer_port = 9740

    def start(self) -> None:
        self.version = f"Flotilla {version()} (commit {programs.commit()})"
        ports = {protocol.name.lower(): protocol.port for protocol in self.protocols}
        ports |= {"admin": 9640, "peer": self.peer_port}
        seeds = ",".join(f"{self.hosts[node]}:{self.peer_port}" for node in (1, 2, 3))
        for node, host in self.hosts.items():
            settings = [f"listeners.{name}={host}:{port}" for name, port in ports.items()]
            settings += ["insecure=true", "cluster.secret=the secret of this benchmark", f"rack={self.racks[node]}",
                         f"amqp.users={USER}:{PASSWORD}"]
            self.processes[node] = self.spawn(
                node, BINARY, "server", f"--node-id={node}", f"--data={WORK}/{node}", f"--seeds={seeds}",
                f"--bootstrap-expect={3 if node <= 3 else 1}", *(f"--set={setting}" for setting in settings))
        until(lambda: all(get(f"http://{host}:9640/readyz") for host in self.hosts.values()), "all nodes are ready")

        first = self.hosts[1]
        run(BINARY, "topic", "create", Kafka.log, "--partitions=1", "-b", f"{first}:{Kafka.port}")
        Amqp([first], "setup").declare(replicas=3)
        Redis([first], "setup").write(b"setup")
        JetStream([first], "setup").declare()
        if len(self.faulty) > 1:
            # The controller needs time to move a voter out of rack a.
            time.sleep(20)

    def ask(self, path: str) -> Any:
        return json.loads(get(f"http://{self.hosts[self.last]}:9640/v1/{path}") or "null")

    def place_leaders(self) -> bool:
        paths = [f"topics/{found['topic']}/partitions/{found['partition']}" for found in self.ask("partitions")]
        for path in ["controller", *paths]:
            # The request fails for a node that is not a voter of the group.
            for node in self.faulty:
                succeeds("curl", "--noproxy", "*", "--max-time", "5", "--json", json.dumps({"node": node}),
                         f"http://{self.hosts[node]}:9640/v1/{path}/leader")
        return all(group["leader"] in self.faulty for group in self.ask("rafts"))

    def has_failed_over(self) -> bool:
        return all(group["leader"] not in (None, *self.faulty) for group in self.ask("rafts"))

    def terms(self) -> dict[str, int]:
        return {group["group"]: group["term"] for group in self.ask("rafts")}

    def findings(self) -> list[dict[str, Any]]:
        return self.ask("health")["findings"]


class Rabbit(Cluster):
    protocols = (Amqp,)
    peer_port = 25672
    ELECTED = f"queue '{Amqp.log}'.* -> leader in term"

    def start(self) -> None:
        package = systems.Rabbit()
        self.version = package.version()
        names = {node: f"bench@{host}" for node, host in self.hosts.items()}
        shared = package.configure(WORK, list(names.values()), epmd_port=4369)
        with open(shared["RABBITMQ_CONFIG_FILE"], "a") as config:
            config.write(f"default_user = {USER}\ndefault_pass = {PASSWORD}\n")
        # Erlang's busy waiting would take CPU time from the other nodes.
        shared |= {"ERL_AFLAGS": "-start_epmd false +sbwt none +sbwtdcpu none +sbwtdio none", "RABBITMQ_LOGS": "-"}

        server = package.prefix() / "lib/rabbitmq/sbin/rabbitmq-server"
        for node, host in self.hosts.items():
            own = package.node_environment(names[node]) | shared
            self.spawn(node, package.prefix() / "bin/epmd", **own)
            self.processes[node] = self.spawn(node, server, "-noinput", "+B", "i", **own)
        until(lambda: self.count_logged("Server startup complete") == len(self.hosts), "all nodes have started")

        # RabbitMQ does not place replicas by rack, so only a replica on every node ensures a surviving majority.
        Amqp([self.hosts[1]], "setup").declare(replicas=len(self.hosts))
        following = f"queue '{Amqp.log}'.* detected a new leader"
        until(lambda: all(self.count_logged(following, [node]) for node in self.hosts if node != 1),
              "all nodes have a replica")

    def place_leaders(self) -> bool:
        # The first leader of a queue is the node on which the queue was declared.
        return self.count_logged(self.ELECTED, self.faulty) > 0 and not self.has_failed_over()

    def has_failed_over(self) -> bool:
        return self.count_logged(self.ELECTED, [node for node in self.hosts if node not in self.faulty]) > 0


class Nats(Cluster):
    protocols = (JetStream,)
    peer_port = 6222

    def start(self) -> None:
        server = os.environ["NATS_SERVER"]
        self.version = f"NATS {run(server, '--version').split()[1]}"
        routes = ", ".join(f"nats://{host}:{self.peer_port}" for host in self.hosts.values())
        for node, host in self.hosts.items():
            config = WORK / f"{node}.conf"
            config.write_text(f"""server_name: n{node}
                server_tags: ["rack:{self.racks[node]}"]
                listen: "{host}:{JetStream.port}"
                http: "{host}:8222"
                jetstream {{ store_dir: "{WORK}/{node}", sync_interval: always, unique_tag: "rack:" }}
                cluster {{ name: bench, listen: "{host}:{self.peer_port}", routes: [{routes}] }}""")
            self.processes[node] = self.spawn(node, server, "-c", config)
        until(lambda: all(get(f"http://{host}:8222/healthz") for host in self.hosts.values()), "all nodes are ready")
        JetStream([self.hosts[1]], "setup").declare()

    def leader(self) -> int | None:
        state = json.loads(get(f"http://{self.hosts[self.last]}:8222/jsz?streams=true"))
        streams = [stream for account in state["account_details"] for stream in account.get("stream_detail", [])]
        name = streams[0]["cluster"].get("leader") if streams else None
        return int(name.removeprefix("n")) if name else None

    def place_leaders(self) -> bool:
        if self.leader() not in (None, *self.faulty):
            connection = JetStream([self.hosts[1]], "setup")
            request = connection.client.request(f"$JS.API.STREAM.LEADER.STEPDOWN.{JetStream.log}",
                                                b'{"placement": {"tags": ["rack:a"]}}', timeout=5)
            connection.wait(request)
        return self.leader() in self.faulty

    def has_failed_over(self) -> bool:
        return self.leader() not in (None, *self.faulty)

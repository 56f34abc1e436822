"""Starts a cluster of each system, with one network namespace per node and with the leaders in rack a."""

import json
import os
import time
from abc import ABC, abstractmethod
from typing import Any

import programs
import systems
from testbed import BINARY, WORK, Hosts, Process, Servers, get, request_json, run, succeeds, until
from testbed.network import add_host
from testbed.replicated import start_nats, start_rabbit
from workload import PASSWORD, USER, Amqp, Connection, JetStream, Kafka, Redis

EPMD_PORT = 4369


class Cluster(ABC):
    """Nodes are numbered from 1. Faults hit rack a. The last node is alone in its rack, so it has every log.

    Flotilla and RabbitMQ add `settings`, in their own syntax, to the configuration of each node.
    """

    protocols: tuple[type[Connection], ...]
    peer_port: int
    version: str

    def __init__(self, racks: str, *settings: str) -> None:
        self.settings = settings
        self.racks = dict(enumerate(racks, 1))
        self.hosts: dict[int, str] = {node: add_host(node) for node in self.racks}
        self.faulty = [node for node, rack in self.racks.items() if rack == "a"]
        self.last = len(racks)
        self.site = Hosts(WORK, list(self.hosts.values()))
        self.processes: dict[int, Process] = {}

    def count_logged(self, pattern: str, nodes: list[int] | None = None) -> int:
        return sum(len(self.processes[node].find(pattern)) for node in nodes or self.hosts)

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
        self.version = f"Flotilla {run(BINARY, '--version').split()[1]} (commit {programs.commit()})"
        ports = {protocol.name.lower(): protocol.port for protocol in self.protocols}
        ports |= {"admin": 9640, "peer": self.peer_port}
        settings = ["insecure=true", "cluster.secret=the secret of this benchmark", f"amqp.users={USER}:{PASSWORD}",
                    *self.settings]
        servers = Servers(self.site, *(f"--set={setting}" for setting in settings), ports=ports, env=os.environ)
        for node, rack in self.racks.items():
            servers.add(node, f"--set=rack={rack}")
        servers.await_ready()
        self.processes = servers.processes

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
        # Erlang's busy waiting would take CPU time from the other nodes.
        env = {"ERL_AFLAGS": "-start_epmd false +sbwt none +sbwtdcpu none +sbwtdio none", "RABBITMQ_LOGS": "-"}
        servers = start_rabbit(self.site, package.prefix(), Amqp.port, self.peer_port, EPMD_PORT,
                               f"default_user = {USER}", f"default_pass = {PASSWORD}", *self.settings, env=env)
        self.processes = dict(enumerate(servers, 1))
        until("all nodes have started", lambda: self.count_logged("Server startup complete") == len(self.hosts))

        # RabbitMQ does not place replicas by rack, so only a replica on every node ensures a surviving majority.
        Amqp([self.hosts[1]], "setup").declare(replicas=len(self.hosts))
        following = f"queue '{Amqp.log}'.* detected a new leader"
        until("all nodes have a replica",
              lambda: all(self.count_logged(following, [node]) for node in self.hosts if node != 1))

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
        servers = start_nats(self.site, server, JetStream.port, self.peer_port, 8222, "".join(self.racks.values()))
        self.processes = dict(enumerate(servers, 1))
        until("all nodes are ready", lambda: all(get(f"http://{host}:8222/healthz") for host in self.hosts.values()))
        JetStream([self.hosts[1]], "setup").declare()

    def leader(self) -> int | None:
        state = request_json(f"http://{self.hosts[self.last]}:8222/jsz?streams=true", timeout_s=30)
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

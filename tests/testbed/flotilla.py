"""Flotilla clusters, as `flotilla dev` or as separate servers, and the command line as their client."""

import functools
import json
import os
import shutil
import signal
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from .environment import BINARY, ENVIRONMENT, WORK, current, new_path
from .hosts import Hosts, free_ports
from .http import get
from .process import Process, until

LISTENERS = ("kafka", "amqp", "redis", "nats", "admin", "peer")


def absolute(binary: str | Path) -> Path:
    """Processes start in WORK, where a relative path would lead elsewhere."""
    return Path(os.path.abspath(shutil.which(binary) or binary))


def kafka_login(user: str, password: str, ca: str | Path) -> dict[str, str]:
    return {"security.protocol": "SASL_SSL", "sasl.mechanism": "SCRAM-SHA-512", "sasl.username": user,
            "sasl.password": password, "ssl.ca.location": str(ca)}


@functools.cache
def unused_address() -> str:
    return f"127.0.0.1:{free_ports()}"


def attempt(*words: Any, env: dict[str, str] | None = None, binary: Path = BINARY) -> subprocess.CompletedProcess[str]:
    """Runs `flotilla WORDS`, and appends its output to commands.log."""
    # The dry run of a migration would read whichever cluster runs at the default address.
    if words[:2] == ("migrate", "run") and "--dry-run" in words:
        env = {"FLOTILLA_ADMIN": unused_address()} | (env or {})
    result = subprocess.run([str(binary), *map(str, words)], env=ENVIRONMENT | (env or {}), cwd=WORK, text=True,
                            stdin=subprocess.DEVNULL, capture_output=True, timeout=current.timeout_s)
    with (WORK / "commands.log").open("a") as log:
        print("$", *words[:2], f"\n{result.stdout}{result.stderr}", file=log)
    return result


def cli(*words: Any, status: int = 0, env: dict[str, str] | None = None, binary: Path = BINARY) -> str:
    """Runs `flotilla WORDS`, which must exit with `status`. Returns its standard output and standard error."""
    result = attempt(*words, env=env, binary=binary)
    output = result.stdout + result.stderr
    assert result.returncode == status, f"flotilla {' '.join(map(str, words))}: code {result.returncode}\n{output}"
    return output


class Cluster:
    """What clients and commands need to reach a cluster. Each of `nodes` has an `id`, and its listeners' addresses."""

    binary = BINARY

    def connect(self, nodes: list[dict[str, Any]], credentials: dict[str, str] | None = None) -> None:
        """Both arguments have the format of the event `ready` of `flotilla dev`."""
        self.nodes = nodes
        self.bootstrap = ",".join(node["kafka"] for node in nodes)
        self.client_env = {"FLOTILLA_BOOTSTRAP": self.bootstrap,
                           "FLOTILLA_ADMIN": ",".join(node["admin"].rpartition("/")[2] for node in nodes)}
        # The settings of confluent-kafka.
        kafka_config: dict[str, Any] = {"bootstrap.servers": self.bootstrap, "log_level": 0}
        if credentials:
            self.user = credentials["user"]
            self.ca = credentials["ca"]
            self.password = Path(credentials["password_file"]).read_text().strip()
            self.client_env |= {"FLOTILLA_USER": self.user, "FLOTILLA_PASSWORD_FILE": credentials["password_file"],
                                "FLOTILLA_CA": self.ca}
            kafka_config |= kafka_login(self.user, self.password, self.ca)
        # Clients in other threads must never see the settings without the login.
        self.kafka_config = kafka_config

    def address(self, listener: str, node: int = 1) -> tuple[str, int]:
        [url] = (one[listener] for one in self.nodes if one["id"] == node)
        host, _, port = url.rpartition("/")[2].rpartition(":")
        return host, int(port)

    def attempt(self, *words: Any, env: dict[str, str] | None = None) -> subprocess.CompletedProcess[str]:
        return attempt(*words, env=self.client_env | (env or {}), binary=self.binary)

    def cli(self, *words: Any, status: int = 0, env: dict[str, str] | None = None) -> str:
        return cli(*words, status=status, env=self.client_env | (env or {}), binary=self.binary)

    def json(self, *words: Any) -> Any:
        """The JSON that a command prints, whatever its exit code is. None if it prints nothing."""
        return json.loads(self.attempt(*words, "-o", "json").stdout or "null")

    def spawn(self, *words: Any, may_exit: bool = False, env: dict[str, str] | None = None) -> Process:
        """Starts a command that keeps running, such as `migrate run`."""
        return Process("-".join(words[:2]), [self.binary, *words], self.client_env | (env or {}), may_exit)

    def leader(self, topic: str) -> int:
        """The leader of the topic's first partition, or 0."""
        described = self.json("topic", "describe", topic)
        return max(0, described["partitions"][0]["leader"] or 0) if described else 0

    def await_ready(self, interval_s: float = 0.02) -> None:
        """The default interval is short, because benchmarks time this wait."""
        until("all nodes are ready", lambda: all(get(f"{node['admin']}/readyz") for node in self.nodes),
              interval_s=interval_s)


class DevCluster(Process, Cluster):
    """`flotilla dev` with further `options`. `ports` has the first port of each listener, by default a free one."""

    close_signal = signal.SIGTERM

    def __init__(self, nodes: int, *options: str, settings: Sequence[str] = (), ports: dict[str, int] | None = None,
                 binary: str | Path = BINARY, env: Mapping[str, str] | None = None) -> None:
        self.binary = absolute(binary)
        if ports is None:
            ports = {listener: free_ports(nodes) for listener in LISTENERS}
        command = [self.binary, "dev", "--plain", f"--nodes={nodes}", *options]
        command += [f"--{listener}-port={port}" for listener, port in ports.items()]
        super().__init__("flotilla", command + [f"--set={setting}" for setting in settings], env)

    def start(self) -> None:
        super().start()
        ready = until("Flotilla is ready", lambda: self.events("ready"))[0]
        self.connect(ready["nodes"], ready.get("credentials"))

    def events(self, name: str) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.find(rf'\{{"event":"{name}".*\n')]

    def check(self) -> None:
        super().check()
        assert not self.events("exited"), f"a node crashed: {self.events('exited')}"

    def control(self, verb: str, *nodes: int) -> None:
        """Kills or restarts the given nodes, or all nodes."""
        nodes = nodes or tuple(node["id"] for node in self.nodes)
        event = {"kill": "killed", "restart": "restarted"}[verb]
        expected = len(self.events(event)) + len(nodes)
        for node in nodes:
            print(verb, node, file=self.child.stdin, flush=True)
        until(f"the nodes {list(nodes)} are {event}", lambda: len(self.events(event)) >= expected)

    def kill_leader(self, topic: str) -> None:
        """Kills the leader of the topic's first partition, and restarts that node once another one leads."""
        leader = until(f"{topic} has a leader", lambda: self.leader(topic))
        self.control("kill", leader)
        if len(self.nodes) > 1:
            until(f"{topic} has another leader", lambda: self.leader(topic) not in (0, leader))
        self.control("restart", leader)


class Flotilla(DevCluster):
    """The usual cluster of a scenario: it serves all protocols, and a new consumer group starts without a delay.

    With `secure`, clients need `user`, `password` and `ca`. The commands of this class use them.
    """

    def __init__(self, nodes: int = 1, secure: bool = False, settings: Sequence[str] = (),
                 data: Path | None = None) -> None:
        self.data = data or new_path("flotilla")
        super().__init__(nodes, f"--data={self.data}", *["--secure"] * secure, settings=settings)
        self.cli("cluster", "config", "set", "group.initial.rebalance.delay.ms=0")

    def assert_not_stored_or_printed(self, password: str) -> None:
        """Searches the nodes' files, and the output of all commands so far."""
        for path in [*self.data.rglob("*"), *WORK.glob("*.log")]:
            with suppress(FileNotFoundError):
                assert not path.is_file() or password.encode() not in path.read_bytes(), f"{path} has a password"


class Servers(Cluster):
    """A `flotilla server` for each node that `add` starts. Up to three nodes bootstrap the cluster, and others join it.

    `ports` has the first port of each listener, by default a free one. All nodes get `options`.
    """

    def __init__(self, hosts: Hosts, *options: str, ports: dict[str, int] | None = None, binary: str | Path = BINARY,
                 env: Mapping[str, str] | None = None) -> None:
        self.hosts = hosts
        self.options = options
        self.ports = ports or {listener: free_ports(len(hosts.nodes)) for listener in LISTENERS}
        self.binary = absolute(binary)
        self.env = env
        self.seeds = hosts.addresses(self.ports["peer"])[:3]
        self.nodes = []
        self.processes: dict[int, Process] = {}

    def add(self, node: int, *options: str, wrapper: Sequence[str] = ()) -> None:
        """Starts a node, and does not wait for it. `wrapper` is a command that runs the server, such as a profiler."""
        addresses = {listener: self.hosts.address(node, port) for listener, port in self.ports.items()}
        command = [*wrapper, self.binary, "server", f"--node-id={node}", f"--data={self.hosts.data(node)}"]
        command += [f"--set=listeners.{listener}={address}" for listener, address in addresses.items()]
        if len(self.seeds) > 1:
            founders = len(self.seeds)
            command += [f"--seeds={','.join(self.seeds)}", f"--bootstrap-expect={founders if node <= founders else 1}"]

        command = [*self.hosts.enter(node), *command, *self.options, *options]
        self.processes[node] = Process(f"node{node}", command, self.env)
        self.connect([*self.nodes, {**addresses, "id": node, "admin": f"http://{addresses['admin']}"}])

    def add_all(self) -> None:
        """Starts a node on each host, and waits until all are ready."""
        for node in self.hosts.nodes:
            self.add(node)
        self.await_ready()

"""The systems under measurement. Each runs as three processes on loopback, with its data in a folder of its own.

Every process is stopped by its id, and the folder is removed.
"""

import contextlib
import json
import os
import secrets
import select
import shutil
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

import clients
import programs
from clients import Cluster
from programs import Missing
from watch import Failed, watch

NODES = 3
START_SECONDS = 180
STOP_SECONDS = 20


def free_ports(count: int) -> int:
    """The first of `count` free ports in a row, below those that the kernel gives to connections."""
    for base in range(21_000, 30_000, count):
        try:
            for port in range(base, base + count):
                with socket.socket() as probe:
                    probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                    probe.bind(("127.0.0.1", port))
            return base
        except OSError:
            continue
    raise Failed("no ports are free")


def until_it_works(attempt: Callable[[], object]) -> None:
    end = time.monotonic() + START_SECONDS
    while True:
        try:
            attempt()
            return
        except Failed:
            if time.monotonic() > end:
                raise
            time.sleep(1)


class Site:
    """The folder and the processes of one running system."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.processes: list[subprocess.Popen] = []

    def spawn(self, command: list[str | Path], **options: object) -> subprocess.Popen:
        with open(self.folder / "log", "ab") as log:
            self.processes.append(subprocess.Popen(command, **{"stdin": subprocess.DEVNULL, "stdout": log,
                                                               "stderr": log, **options}))
        return self.processes[-1]

    def spawn_until(self, command: list[str | Path], prefix: str) -> str:
        """Starts a process, and returns the first line of its output that begins with `prefix`."""
        output = self.spawn(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0).stdout
        end = time.monotonic() + START_SECONDS
        while select.select([output], [], [], max(0, end - time.monotonic()))[0] and (line := output.readline()):
            if line.startswith(prefix.encode()):
                return line.decode()
        raise Failed(f"the cluster did not start: {(self.folder / 'log').read_text(errors='replace')[-600:]}")

    def close(self) -> None:
        for process in self.processes:
            process.terminate()
        end = time.monotonic() + STOP_SECONDS
        for process in self.processes:
            try:
                process.wait(max(0, end - time.monotonic()))
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
        shutil.rmtree(self.folder, ignore_errors=True)


class System(Protocol):
    name: str

    def version(self) -> str:
        """The product and its version. Raises Missing where the system cannot run."""

    def start(self, site: Site) -> Cluster:
        """Returns once the three nodes serve clients."""


@contextlib.contextmanager
def running(system: System, parent: Path) -> Iterator[Cluster]:
    site = Site(parent / "cluster")
    site.folder.mkdir()
    try:
        yield system.start(site)
    finally:
        site.close()


@dataclass(frozen=True)
class Flotilla:
    """`flotilla dev`, reached through the ports of one protocol."""

    protocol: str
    name: str = "Flotilla"
    binary: str = programs.FLOTILLA
    # Further protocols whose ports are open.
    doors: tuple[str, ...] = ()
    # False for a tool that repeats one body, because compression would then give Flotilla an unrealistic advantage.
    compresses: bool = True

    def version(self) -> str:
        if f"--{self.protocol}-port" not in programs.output(self.binary, "dev", "--help"):
            raise Missing(f"this binary has no {self.protocol} port")
        return f"{self.name} {programs.output(self.binary, '--version').split()[1]}"

    def start(self, site: Site) -> Cluster:
        listeners = dict.fromkeys(["admin", "kafka", "peer", "amqp", self.protocol, *self.doors])
        base = free_ports(NODES * len(listeners))
        ports = [f"--{name}-port={base + NODES * index}" for index, name in enumerate(listeners)]
        ready = site.spawn_until([self.binary, "dev", "--plain", "--data", site.folder / "data", *ports],
                                 '{"event":"ready"')

        if not self.compresses:
            programs.output(self.binary, "cluster", "config", "set", "compression.type=uncompressed",
                            f"--admin=127.0.0.1:{base}")

        nodes = json.loads(ready)["nodes"]
        url = "amqp://guest:guest@{}/" if self.protocol == "amqp" else "{}"
        urls = [url.format(node[self.protocol]) for node in nodes]
        return Cluster(self.protocol, urls, [node["pid"] for node in nodes], admin=f"127.0.0.1:{base}",
                       binary=self.binary, doors={door: [node[door] for node in nodes] for door in self.doors})


@dataclass(frozen=True)
class Kafka:
    """Apache Kafka by tests/clients/peer-kafka, with the memory and collector of its own start script."""

    name: str
    settings: tuple[str, ...] = ()

    def version(self) -> str:
        programs.output("java", "-version")
        return f"Apache Kafka {programs.version_in_name(programs.kafka_jars(), 'kafka_2.13')}"

    def start(self, site: Site) -> Cluster:
        data = site.folder / "data"
        settings = [word for setting in self.settings for word in ("--set", setting)]
        ready = site.spawn_until([programs.ROOT / "tests" / "clients" / "peer-kafka", "--nodes", str(NODES),
                                  "--port", str(free_ports(110)), "--heap", "1g", "--gc", "G1", "--data", data,
                                  *settings], "ready ")
        pids = [int(file.read_text()) for file in sorted(data.glob("*.pid"))]
        return Cluster("kafka", ready.split()[1].split(","), pids)


class Valkey:
    """A primary and two replicas that sync every write. Neither snapshots nor rewrites of the log slow them down."""

    name = "Valkey, appendfsync always, WAITAOF 1 1"

    def program(self) -> Path:
        return programs.installed("valkey", "valkey-server")

    def version(self) -> str:
        return f"Valkey {programs.output(self.program(), '--version').partition(' v=')[2].split()[0]}"

    def start(self, site: Site) -> Cluster:
        base = free_ports(NODES)
        cluster = Cluster("redis", [f"127.0.0.1:{base}"], [], needs_waitaof=True)
        for node in range(NODES):
            folder = site.folder / str(node)
            folder.mkdir()
            settings = {"bind": "127.0.0.1", "port": str(base + node), "dir": folder, "save": "", "appendonly": "yes",
                        "appendfsync": "always", "auto-aof-rewrite-percentage": "0", "repl-diskless-sync-delay": "0"}
            words = [word for key, value in settings.items() for word in (f"--{key}", value)]
            role = ["--replicaof", "127.0.0.1", str(base)] if node else []
            cluster.pids.append(site.spawn([self.program(), *words, *role]).pid)

        until_it_works(lambda: clients.stream(cluster, 1, "xadd", batch=1))
        return cluster


class Nats:
    """NATS JetStream, synced at every write."""

    name = "NATS JetStream R3, sync_interval: always"

    def program(self) -> Path:
        return programs.go("nats-server", "github.com/nats-io/nats-server/v2")

    def version(self) -> str:
        return f"NATS {programs.output(self.program(), '--version').split()[1]}"

    def start(self, site: Site) -> Cluster:
        base = free_ports(2 * NODES)
        cluster = Cluster("nats", [f"nats://127.0.0.1:{base + node}" for node in range(NODES)], [])
        routes = ", ".join(f"nats://127.0.0.1:{base + NODES + node}" for node in range(NODES))
        for node in range(NODES):
            config = site.folder / f"{node}.conf"
            config.write_text(
                f"server_name: n{node}\nlisten: 127.0.0.1:{base + node}\n"
                f'jetstream {{ store_dir: "{site.folder}/{node}", sync_interval: always }}\n'
                f"cluster {{ name: bench, listen: 127.0.0.1:{base + NODES + node}, routes: [{routes}] }}\n")
            cluster.pids.append(site.spawn([self.program(), "-c", config]).pid)

        until_it_works(lambda: clients.confirmed(cluster, 1, window=1, queues=1))
        return cluster


class Rabbit:
    """RabbitMQ as conda-forge packages it, with an epmd of its own."""

    name = "RabbitMQ, quorum queues"

    def prefix(self) -> Path:
        return programs.installed("rabbitmq", "rabbitmq-server").parent.parent

    def version(self) -> str:
        version_and_build = programs.version_in_name(self.prefix() / "conda-meta", "rabbitmq-server")
        return f"RabbitMQ {version_and_build.partition('-')[0]}"

    def start(self, site: Site) -> Cluster:
        base = free_ports(2 * NODES + 1)
        scripts = self.prefix() / "lib" / "rabbitmq" / "sbin"
        names = [f"bench{node}@localhost" for node in range(NODES)]
        shared = self.configure(site.folder, names, epmd_port=base + 2 * NODES)
        site.spawn([self.prefix() / "bin" / "epmd"], env=os.environ | shared)

        cluster = Cluster("amqp", [f"amqp://guest:guest@127.0.0.1:{base + node}/" for node in range(NODES)], [])
        for node, name in enumerate(names):
            # With RABBITMQ_ALLOW_INPUT the script becomes the server, so that its process id is the server's.
            own = {"RABBITMQ_NODENAME": name, "RABBITMQ_NODE_PORT": str(base + node),
                   "RABBITMQ_DIST_PORT": str(base + NODES + node), "RABBITMQ_ALLOW_INPUT": "true"}
            server = site.spawn([scripts / "rabbitmq-server", "-noinput", "+B", "i"], env=os.environ | shared | own)
            cluster.pids.append(server.pid)

        until_it_works(lambda: clients.confirmed(cluster, 1, window=NODES, queues=NODES))
        # A node that runs alone also confirms, with one replica.
        watch([str(scripts / "rabbitmqctl"), "-n", names[0], "await_online_nodes", str(NODES)], [], START_SECONDS,
              shared)
        return cluster

    def configure(self, folder: Path, names: list[str], epmd_port: int) -> dict[str, str]:
        """Writes the files that the nodes share, and returns the environment that they share."""
        (folder / ".erlang.cookie").write_text(secrets.token_hex())
        (folder / ".erlang.cookie").chmod(0o400)
        (folder / "plugins").write_text("[].")
        members = [f"cluster_formation.classic_config.nodes.{index} = {name}\n" for index, name in enumerate(names, 1)]
        (folder / "rabbit.conf").write_text("cluster_formation.peer_discovery_backend = classic_config\n"
                                            + "".join(members))
        return {
            "PATH": f"{self.prefix() / 'bin'}:{os.environ['PATH']}",
            "HOME": str(folder),
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "ERL_EPMD_PORT": str(epmd_port),
            # Every Erlang process reads these, also the helpers that a starting node runs.
            "ERL_AFLAGS": "-start_epmd false -kernel inet_dist_use_interface {127,0,0,1}",
            "RABBITMQ_NODE_IP_ADDRESS": "127.0.0.1",
            "RABBITMQ_MNESIA_BASE": str(folder),
            "RABBITMQ_LOG_BASE": str(folder),
            "RABBITMQ_CONFIG_FILE": str(folder / "rabbit.conf"),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(folder / "plugins"),
        }

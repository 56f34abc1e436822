"""The systems under measurement. Each runs as three processes, with its data in a folder of its own.

Every process is stopped by its id, and the folder is removed.
"""

import contextlib
import os
import secrets
import select
import shutil
import signal
import socket
import subprocess
import tempfile
import time
import urllib.request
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


def free_ports(count: int, lowest: int = 21_000) -> int:
    """The first of `count` free ports in a row, below those that the kernel gives to connections."""
    for base in range(lowest, 30_000, count):
        try:
            for port in range(base, base + count):
                with socket.socket() as probe:
                    probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                    probe.bind(("127.0.0.1", port))
            return base
        except OSError:
            continue
    raise Failed("no ports are free")


def http_get(url: str) -> str:
    try:
        return urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=30).read().decode()
    except OSError as error:
        raise Failed(f"{url} does not respond: {error}") from error


class Site:
    """The folder and the processes of one running system."""

    def __init__(self, folder: Path, namespaces: tuple[str, ...] = ()) -> None:
        """Each node runs in the network namespace that is named after its address, or else on loopback."""
        self.folder = folder
        self.namespaces = namespaces
        self.hosts = namespaces or ("127.0.0.1",) * NODES
        self.processes: list[subprocess.Popen] = []

    def spawn(self, command: list[str | Path], **options: object) -> subprocess.Popen:
        with open(self.folder / "log", "ab") as log:
            self.processes.append(subprocess.Popen(command, **{"stdin": subprocess.DEVNULL, "stdout": log,
                                                               "stderr": log, **options}))
        return self.processes[-1]

    def addresses(self, first_port: int) -> list[str]:
        return [f"{host}:{first_port + node}" for node, host in enumerate(self.hosts)]

    def enter(self, node: int) -> list[str]:
        """The prefix of a command that runs on the host of a node, counted from 0."""
        return ["ip", "netns", "exec", self.namespaces[node]] if self.namespaces else []

    def log_tail(self) -> str:
        return (self.folder / "log").read_text(errors="replace")[-600:]

    def expect_logged(self, text: str) -> None:
        if text not in (self.folder / "log").read_text(errors="replace"):
            raise Failed(f'the nodes have not logged "{text}"')

    def until_it_works(self, attempt: Callable[[], object]) -> None:
        end = time.monotonic() + START_SECONDS
        while True:
            try:
                attempt()
                return
            except Failed as error:
                if time.monotonic() > end or any(process.poll() is not None for process in self.processes):
                    raise Failed(f"the cluster did not start: {error}: {self.log_tail()}") from error
                time.sleep(0.3)

    def spawn_until(self, command: list[str | Path], prefix: str) -> str:
        """Starts a process, and returns the first line of its output that begins with `prefix`."""
        output = self.spawn(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0).stdout
        end = time.monotonic() + START_SECONDS
        while select.select([output], [], [], max(0, end - time.monotonic()))[0] and (line := output.readline()):
            if line.startswith(prefix.encode()):
                return line.decode()
        raise Failed(f"the cluster did not start: {self.log_tail()}")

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


def kill(cluster: Cluster) -> None:
    """The data is thrown away, so an orderly shutdown would only cost time."""
    for pid in cluster.pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


@contextlib.contextmanager
def running(system: System, parent: Path, namespaces: tuple[str, ...] = ()) -> Iterator[Cluster]:
    site = Site(Path(tempfile.mkdtemp(prefix="cluster-", dir=parent)), namespaces)
    try:
        cluster = system.start(site)
        try:
            yield cluster
        finally:
            kill(cluster)
    finally:
        site.close()


@dataclass(frozen=True)
class Flotilla:
    """Three nodes without TLS, reached through the ports of one protocol."""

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
        addresses = {name: site.addresses(base + NODES * index) for index, name in enumerate(listeners)}
        server = [self.binary, "server", f"--seeds={clients.joined(addresses['peer'])}", f"--bootstrap-expect={NODES}",
                  "--set=insecure=true", "--set=amqp.users=guest:guest", *self.memory_flags()]
        pids = []
        for node in range(NODES):
            own = [f"--set=listeners.{name}={addresses[name][node]}" for name in listeners]
            own += [f"--node-id={node + 1}", f"--data={site.folder}/{node}"]
            pids.append(site.spawn([*site.enter(node), *server, *own]).pid)
        site.until_it_works(lambda: [http_get(f"http://{admin}/readyz") for admin in addresses["admin"]])

        admin = addresses["admin"][0]
        if not self.compresses:
            self.configure(admin, "compression.type=uncompressed")
        # tests/clients/peer-kafka has the same setting.
        self.configure(admin, "group.initial.rebalance.delay.ms=0")

        url = "amqp://guest:guest@{}/" if self.protocol == "amqp" else "{}"
        return Cluster(self.protocol, list(map(url.format, addresses[self.protocol])), pids, admin=admin,
                       binary=self.binary, doors={door: addresses[door] for door in self.doors})

    def memory_flags(self) -> list[str]:
        """Divides the machine's memory among the nodes, as `flotilla dev` does. Older releases have fixed caches."""
        flag = f"--nodes-on-machine={NODES}"
        probe = subprocess.run([self.binary, "server", flag, "--help"], capture_output=True, check=False)
        return [flag] if probe.returncode == 0 else []

    def configure(self, admin: str, config: str) -> None:
        """Turns a feature off. An older release rejects the config of a feature that it lacks."""
        try:
            watch([self.binary, "cluster", "config", "set", config, f"--admin={admin}"], [], START_SECONDS, {})
        except Failed:
            if self.binary == programs.FLOTILLA:
                raise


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
        # Kafka would keep the files of a deleted topic for a minute, and the next load needs the space.
        settings += ["--set", "log.segment.delete.delay.ms=1000", "--set", "log.initial.task.delay.ms=1000"]
        settings += ["--namespaces", ",".join(site.namespaces)]
        # Flotilla can start beside these brokers, and `free_ports` does not see the ports in a node's namespace.
        port = free_ports(110, lowest=25_000)
        ready = site.spawn_until([programs.ROOT / "tests" / "clients" / "peer-kafka", "--nodes", str(NODES),
                                  "--port", str(port), "--heap", "1g", "--gc", "G1", "--data", data, *settings],
                                 "ready ")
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
        cluster = Cluster("redis", site.addresses(base)[:1], [], needs_waitaof=True)
        for node, host in enumerate(site.hosts):
            folder = site.folder / str(node)
            folder.mkdir()
            settings = {"bind": host, "port": str(base + node), "dir": folder, "save": "", "appendonly": "yes",
                        "appendfsync": "always", "auto-aof-rewrite-percentage": "0", "repl-diskless-sync-delay": "0",
                        "protected-mode": "no"}
            words = [word for key, value in settings.items() for word in (f"--{key}", value)]
            role = ["--replicaof", site.hosts[0], str(base)] if node else []
            cluster.pids.append(site.spawn([*site.enter(node), self.program(), *words, *role]).pid)

        site.until_it_works(lambda: clients.stream(cluster, 1, "xadd", batch=1))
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
        listeners, peers = site.addresses(base), site.addresses(base + NODES)
        cluster = Cluster("nats", [f"nats://{address}" for address in listeners], [])
        routes = ", ".join(f"nats://{address}" for address in peers)
        for node in range(NODES):
            config = site.folder / f"{node}.conf"
            config.write_text(
                f"server_name: n{node}\nlisten: {listeners[node]}\n"
                f'jetstream {{ store_dir: "{site.folder}/{node}", sync_interval: always }}\n'
                f"cluster {{ name: bench, listen: {peers[node]}, routes: [{routes}] }}\n")
            cluster.pids.append(site.spawn([*site.enter(node), self.program(), "-c", config]).pid)

        # A request before this election gets no response, and the client would wait for its whole timeout.
        site.until_it_works(lambda: site.expect_logged("Self is new JetStream cluster metadata leader"))
        site.until_it_works(lambda: clients.confirmed(cluster, 1, window=1, queues=1))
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
        names = [f"bench{node}@{host}" for node, host in enumerate(site.hosts)]
        shared = self.configure(site.folder, names, epmd_port=base + 2 * NODES)

        cluster = Cluster("amqp", [f"amqp://guest:guest@{address}/" for address in site.addresses(base)], [])
        for node, host in enumerate(site.hosts):
            own = os.environ | shared | self.node_environment(names[node])
            own |= {"RABBITMQ_NODE_PORT": str(base + node), "RABBITMQ_DIST_PORT": str(base + NODES + node)}
            if host not in site.hosts[:node]:
                site.spawn([*site.enter(node), self.prefix() / "bin" / "epmd"], env=own)
            server = site.spawn([*site.enter(node), scripts / "rabbitmq-server", "-noinput", "+B", "i"], env=own)
            cluster.pids.append(server.pid)

        site.until_it_works(lambda: clients.confirmed(cluster, 1, window=NODES, queues=NODES))
        # A node that runs alone also confirms, with one replica.
        watch([*site.enter(0), str(scripts / "rabbitmqctl"), "await_online_nodes", str(NODES)], [], START_SECONDS,
              shared | self.node_environment(names[0]))
        return cluster

    def node_environment(self, name: str) -> dict[str, str]:
        host = name.partition("@")[2]
        return {
            "RABBITMQ_NODENAME": name,
            "RABBITMQ_NODE_IP_ADDRESS": host,
            "ERL_EPMD_ADDRESS": host,
            # Every Erlang process reads these, also the helpers that a starting node runs.
            "ERL_AFLAGS": f"-start_epmd false -kernel inet_dist_use_interface {{{host.replace('.', ',')}}}",
        }

    def configure(self, folder: Path, names: list[str], epmd_port: int) -> dict[str, str]:
        """Writes the files that the nodes share, and returns the environment that they share."""
        (folder / ".erlang.cookie").write_text(secrets.token_hex())
        (folder / ".erlang.cookie").chmod(0o400)
        (folder / "plugins").write_text("[].")
        members = [f"cluster_formation.classic_config.nodes.{index} = {name}\n" for index, name in enumerate(names, 1)]
        (folder / "rabbit.conf").write_text("cluster_formation.peer_discovery_backend = classic_config\n"
                                            + "loopback_users = none\n" + "".join(members))
        return {
            "PATH": f"{self.prefix() / 'bin'}:{os.environ['PATH']}",
            "HOME": str(folder),
            "ERL_EPMD_PORT": str(epmd_port),
            "RABBITMQ_USE_LONGNAME": "true",
            # The script then becomes the server, so that its process id is the server's.
            "RABBITMQ_ALLOW_INPUT": "true",
            "RABBITMQ_MNESIA_BASE": str(folder),
            "RABBITMQ_LOG_BASE": str(folder),
            "RABBITMQ_CONFIG_FILE": str(folder / "rabbit.conf"),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(folder / "plugins"),
        }

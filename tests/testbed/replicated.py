"""Other brokers as clusters that sync every write, for the benchmarks. `deploy/bootstrap peers` installs them.

Each function starts a server on each of the hosts, and returns the servers in that order. It does not wait for them.
"""

import os
import secrets
from pathlib import Path

from .hosts import Hosts
from .process import Process


def start_valkey(hosts: Hosts, program: Path, port: int) -> list[Process]:
    """The first server is the primary. Neither snapshots nor rewrites of the log slow the servers down."""
    servers = []
    for node in hosts.nodes:
        hosts.data(node).mkdir()
        settings = {"bind": hosts.ip(node), "port": hosts.port(node, port), "dir": hosts.data(node), "save": "",
                    "appendonly": "yes", "appendfsync": "always", "auto-aof-rewrite-percentage": 0,
                    "repl-diskless-sync-delay": 0, "protected-mode": "no"}
        words = [word for key, value in settings.items() for word in (f"--{key}", value)]
        role = ["--replicaof", hosts.ip(1), port] if node > 1 else []
        servers.append(Process(f"node{node}", [*hosts.enter(node), program, *words, *role]))
    return servers


def start_nats(hosts: Hosts, program: str | Path, port: int, peer_port: int, monitoring_port: int = 0,
               racks: str = "") -> list[Process]:
    """Node N has the name nN. `racks` has a letter for each node; a stream then has one replica in each rack."""
    routes = ", ".join(f"nats://{address}" for address in hosts.addresses(peer_port))
    placement = ', unique_tag: "rack:"' if racks else ""
    servers = []
    for node in hosts.nodes:
        lines = [f"server_name: n{node}", f'listen: "{hosts.address(node, port)}"',
                 f'jetstream {{ store_dir: "{hosts.data(node)}", sync_interval: always{placement} }}',
                 f'cluster {{ name: bench, listen: "{hosts.address(node, peer_port)}", routes: [{routes}] }}']
        if monitoring_port:
            lines.append(f'http: "{hosts.address(node, monitoring_port)}"')
        if racks:
            lines.append(f'server_tags: ["rack:{racks[node - 1]}"]')

        config = hosts.directory / f"{node}.conf"
        config.write_text("\n".join([*lines, ""]))
        servers.append(Process(f"node{node}", [*hosts.enter(node), program, "-c", config]))
    return servers


def start_rabbit(hosts: Hosts, prefix: Path, port: int, peer_port: int, epmd_port: int, *lines: str,
                 env: dict[str, str] | None = None) -> list[Process]:
    """RabbitMQ as conda-forge installs it in `prefix`, with further lines of rabbitmq.conf. Each host gets an epmd."""
    names = {node: f"bench{node}@{hosts.ip(node)}" for node in hosts.nodes}
    config = ["cluster_formation.peer_discovery_backend = classic_config", "loopback_users = none", *lines]
    config += [f"cluster_formation.classic_config.nodes.{node} = {name}" for node, name in names.items()]
    shared = rabbit_environment(hosts.directory, prefix, epmd_port, config, plugins=[])

    servers = []
    for node, name in names.items():
        ip = hosts.ip(node)
        own = shared | {
            "RABBITMQ_NODENAME": name,
            "RABBITMQ_USE_LONGNAME": "true",
            "RABBITMQ_NODE_IP_ADDRESS": ip,
            "RABBITMQ_NODE_PORT": str(hosts.port(node, port)),
            "RABBITMQ_DIST_PORT": str(hosts.port(node, peer_port)),
            "ERL_EPMD_ADDRESS": ip,
            # Every Erlang process reads these, also the programs that a starting node runs.
            "ERL_AFLAGS": f"-start_epmd false -kernel inet_dist_use_interface {{{ip.replace('.', ',')}}}",
        } | (env or {})
        if node == 1 or hosts.namespaces:
            Process("epmd", [*hosts.enter(node), "epmd"], own)
        servers.append(Process(f"node{node}", [*hosts.enter(node), "rabbitmq-server", "-noinput", "+B", "i"], own))
    return servers


def rabbit_environment(directory: Path, prefix: Path, epmd_port: int, config: list[str],
                       plugins: list[str]) -> dict[str, str]:
    """Writes the files that the nodes of a cluster share, and returns the environment that they share."""
    cookie = directory / ".erlang.cookie"
    cookie.write_text(secrets.token_hex())
    cookie.chmod(0o400)
    (directory / "rabbitmq.conf").write_text("\n".join([*config, ""]))
    (directory / "plugins").write_text(f"[{','.join(plugins)}].")
    return {
        "PATH": f"{prefix}/lib/rabbitmq/sbin:{prefix}/bin:{os.environ['PATH']}",
        "HOME": str(directory),
        "ERL_EPMD_PORT": str(epmd_port),
        # The script then becomes the server, so that signals and the process id are the server's.
        "RABBITMQ_ALLOW_INPUT": "true",
        "RABBITMQ_MNESIA_BASE": str(directory),
        "RABBITMQ_LOG_BASE": str(directory),
        "RABBITMQ_CONFIG_FILE": str(directory / "rabbitmq.conf"),
        "RABBITMQ_ENABLED_PLUGINS_FILE": str(directory / "plugins"),
    }

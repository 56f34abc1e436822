"""Runs one scenario on a new cluster, and writes result.json. Usage: trial.py SYSTEM SCENARIO SECONDS

This script is process 1 of its own namespaces, so its nodes, network and firewall rules disappear when it exits.
"""

import json
import os
import re
import subprocess
import sys
import time
from collections import Counter
from dataclasses import asdict
from itertools import pairwise

import faults
import tables
from brokers import Cluster, Flotilla, Nats, Rabbit
from scenarios import CLIENT_TIMEOUT, CLUSTER_WIDE, FAULT_LOGGED, FAULTS, HAPROXY, REMEDIES_LOGGED, Result, Stall
from testbed import BINARY, REPOSITORY, WORK, run, session, until
from testbed.network import BRIDGE, isolate
from workload import Amqp, Client, Kafka

CLUSTERS: dict[str, type[Cluster]] = {"flotilla": Flotilla, "rabbitmq": Rabbit, "nats": Nats}
WAIT_TIMEOUT = 180
# The read back ends after this many seconds without progress.
READ_BACK_TIMEOUT = 90


def start_haproxy() -> None:
    page = (REPOSITORY / "docs/operate/networks.md").read_text()
    [config] = re.findall(r"```haproxy\n(.*?)```", page, re.S)
    (WORK / "haproxy.cfg").write_text(config)
    subprocess.run(["haproxy", "-D", "-f", WORK / "haproxy.cfg"], check=True)


def start_clients(cluster: Cluster, is_proxied: bool) -> list[Client]:
    hosts = [BRIDGE] if is_proxied else list(cluster.hosts.values())
    clients = []
    for protocol in cluster.protocols:
        if protocol is Kafka and is_proxied:
            continue
        # A Kafka client connects to the leader, wherever it starts.
        nodes = [1] if protocol is Kafka else [1, cluster.last - 1, cluster.last]
        clients += [Client(protocol, role, node, hosts) for role in ("consumer", "producer") for node in nodes]
    until("all clients make progress", lambda: all(len(client.progress) >= 5 for client in clients))
    return clients


def longest_stall(client: Client, start: float, end: float) -> Stall:
    times = [start, *(moment for moment in client.progress if start < moment < end), end]
    gaps = [later - earlier for earlier, later in pairwise(times)]
    return Stall(client.protocol.name, client.role, client.node, is_on_faulty_node=client.node == 1,
                 seconds=round(max(gaps), 2), has_resumed=gaps[-1] < CLIENT_TIMEOUT)


def messages(clients: list[Client]) -> set[bytes]:
    return {message for client in clients for message in client.messages}


def read_back(cluster: Cluster, clients: list[Client], result: Result) -> None:
    """Counts the acknowledged messages that the surviving nodes do not have."""
    acknowledged = messages([client for client in clients if client.role == "producer"])
    result.acknowledged = len(acknowledged)
    protocols = {client.protocol for client in clients}
    verifiers = [Client(protocol, "verifier", cluster.last, list(cluster.hosts.values())) for protocol in protocols]
    # A queue deletes the messages that its consumers have received.
    readers = verifiers + [client for client in clients if client.protocol is Amqp and client.role == "consumer"]

    missing = acknowledged
    deadline = time.monotonic() + READ_BACK_TIMEOUT
    while missing and time.monotonic() < deadline:
        time.sleep(0.5)
        if found := missing & messages(readers):
            missing = missing - found
            deadline = time.monotonic() + READ_BACK_TIMEOUT
            by_protocol = Counter(message.decode().partition("-")[0] for message in missing)
            print(f"{time.monotonic():.1f} not read back yet: {dict(by_protocol)}")
    # A verifier that has received a newer message has read past all acknowledged ones.
    if not missing or all(messages([verifier]) - acknowledged - {b"setup"} for verifier in verifiers):
        result.lost = len(missing)


def check_health(cluster: Cluster, result: Result) -> None:
    for finding in cluster.findings():
        text = f"{finding['kind']}: {finding['what']}"
        result.findings.append(text)
        names_node = finding["node"] == 1 or re.search(r"\bnodes? 1\b", text, re.I)
        if names_node and result.scenario in FAULTS and re.search(FAULTS[result.scenario], text, re.I):
            result.is_cause_named = True
    result.logged = {line: cluster.count_logged(line) for line in (FAULT_LOGGED, *REMEDIES_LOGGED)}


def measure(cluster: Cluster, clients: list[Client], result: Result, seconds: int) -> None:
    has_faulty_node = result.scenario not in CLUSTER_WIDE
    if has_faulty_node:
        until("rack a has the leaders", cluster.place_leaders)
        placed = time.monotonic()
        until("all clients have found the leaders", lambda: all(client.progress[-5] > placed for client in clients))
        assert not cluster.has_failed_over(), "the leaders moved before the fault"
    terms = cluster.terms()

    start = time.monotonic()
    print(f"{start:.1f} the fault begins")
    processes = faults.apply(result.scenario, cluster, seconds)
    while (end := time.monotonic()) < start + seconds:
        if has_faulty_node and result.election_seconds is None and cluster.has_failed_over():
            result.election_seconds = round(time.monotonic() - start, 2)
        time.sleep(0.1)
    assert all(process.poll() is None for process in processes), "the fault ended early"
    assert all(client.is_alive() for client in clients), "a client crashed"

    result.load_average = os.getloadavg()[0]
    result.stalls = [longest_stall(client, start, end) for client in clients]
    result.disconnects = sum(client.connection.disconnects for client in clients)
    result.elections = sum(term - terms.get(group, term) for group, term in cluster.terms().items())
    check_health(cluster, result)

    if has_faulty_node:
        cluster.processes[1].child.kill()
    for process in processes:
        process.kill()


def main(system: str, scenario: str, seconds: int) -> None:
    isolate()
    cluster = CLUSTERS[system]("aabbc" if scenario == "lost-rack" else "abc")
    if scenario == HAPROXY and "disconnect_clients_on_failure" in run(BINARY, "server", "--print-config"):
        # Only HAProxy may move the clients, or the scenario would pass without a working health check.
        os.environ["FLOTILLA__CLUSTER__DISCONNECT_CLIENTS_ON_FAILURE"] = "false"
    cluster.start()
    if scenario == HAPROXY:
        start_haproxy()
    clients = start_clients(cluster, is_proxied=scenario == HAPROXY)

    result = Result(system, scenario, cluster.version, tables.machine(WORK))
    measure(cluster, clients, result, seconds)
    read_back(cluster, clients, result)
    (WORK / "result.json").write_text(json.dumps(asdict(result)))


if __name__ == "__main__":
    with session(WAIT_TIMEOUT):
        main(sys.argv[1], sys.argv[2], int(sys.argv[3]))
        # The client libraries would wait for their pending requests.
        os._exit(0)

"""The automatic repair and balancing: outages that must copy nothing, the life of a cluster, and scripts of 0.4.0."""

import base64
import os
import signal
import time
from functools import partial
from typing import Any

from counting import CountedTraffic
from deployment import PEER_PORT, PORTS, Deployment
from testbed import Hosts, Servers, new_file, new_path, request_json, run, run_scenarios, scenario, session, until
from testbed.network import add_host, isolate

# Leaves a node on a busy machine enough time to restart or to reconnect.
REPAIR_AFTER_S = 8
REBALANCE_AFTER_S = 2
TOPIC = "orders"
PARTITIONS = 10
# The fields of an operation in release 0.4.0.
OPERATION_FIELDS = {"id", "kind", "node", "state", "started_ms", "changed_ms", "total", "finished", "bytes",
                    "bytes_done", "note", "moves"}


class OpenCluster(Servers):
    """Five hosts in the given racks. The first `count` run a node, and hold a topic with `records` records of 8 KB."""

    def __init__(self, racks: str = "abcde", count: int = 5, records: int = 100) -> None:
        isolate()
        hosts = Hosts(new_path("disks"), [add_host(node) for node in range(1, 6)])
        super().__init__(hosts, "--set=insecure=true", "--set=cluster.secret=the secret of this scenario",
                         "--nodes-on-machine=5", ports=PORTS | {"peer": PEER_PORT})
        self.racks = dict(enumerate(racks, 1))
        self.join(*range(1, count + 1))

        self.cli("topic", "create", TOPIC, f"--partitions={PARTITIONS}", "--replication=3")
        lines = "".join(base64.b64encode(os.urandom(6_000)).decode() + "\n" for _ in range(records))
        self.cli("topic", "produce", TOPIC, new_file("records", lines), "--batch=64KiB")
        self.cli("cluster", "config", "set", f"repair.after.ms={REPAIR_AFTER_S * 1000}",
                 f"rebalance.after.ms={REBALANCE_AFTER_S * 1000}")
        self.first_placements = self.placements()

    def join(self, *nodes: int) -> None:
        """Starts the nodes, and waits until all nodes are voters of the controller."""
        for node in nodes:
            self.add(node, f"--set=rack={self.racks[node]}")
        self.await_ready(interval_s=0.1)
        until(f"the controller has {len(self.nodes)} voters",
              lambda: sum(member["votes"] for member in self.api("quorum")["members"]) == len(self.nodes))

    def api(self, path: str, body: object = None, node: int = 1) -> Any:
        return request_json(f"{self.nodes[node - 1]['admin']}/v1/{path}", body)

    def placements(self) -> list[list[int]]:
        return [partition["replicas"] for topic in self.api("topics") for partition in topic["partitions"]]

    def set_links(self, node: int, others: list[int], are_cut: bool) -> None:
        """Cuts or restores the links in both directions. The script still reaches every node."""
        for other in others:
            for sender, receiver in (node, other), (other, node):
                run("ip", "-n", self.hosts.ip(sender), "route", "add" if are_cut else "del", "blackhole",
                    self.hosts.ip(receiver))

    def await_guard(self, down: int, *guards: str, status: str = "waiting", asked: int = 1) -> str:
        """Waits until node `asked` reports that one of `guards` holds back the repair of node `down`."""

        def find_guard() -> str | None:
            assert not self.api("operations", node=asked), self.api("operations", node=asked)
            report = self.api("automation", node=asked)
            is_held = (report["task"], report["nodes"], report["status"]) == ("repair", [down], status)
            return report["guard"] if report["enabled"] and is_held and report["guard"] in guards else None

        return until(f"the repair of node {down} is {status}: {' or '.join(guards)}", find_guard, interval_s=0.1)

    def assert_nothing_was_copied(self) -> None:
        """Also leaves the cluster time for a rebalance, which a node that has only been away must not cause."""
        self.cli("cluster", "health", "--wait")
        time.sleep(2 * REBALANCE_AFTER_S)
        assert self.api("automation")["status"] == "idle", self.api("automation")
        assert not self.api("operations"), self.api("operations")
        assert self.placements() == self.first_placements


@scenario
def rolling_restart_copies_nothing() -> None:
    cluster = OpenCluster()
    for node, process in cluster.processes.items():
        cluster.cli("cluster", "can-stop", node, "--wait")
        assert process.stop() == 0
        # The node before this one has only just returned, so it may still count as down.
        cluster.await_guard(node, "delay", "mass_failure", asked=node % 5 + 1)
        process.start()
        cluster.await_ready(interval_s=0.1)
    cluster.assert_nothing_was_copied()


@scenario
def flapping_node_copies_nothing() -> None:
    """Each outage is shorter than `repair.after.ms`, but together they are longer. The node stays up in between."""
    cluster = OpenCluster()
    process = cluster.processes[5]
    guards = []
    pause = partial(process.send, signal.SIGSTOP)
    resume = partial(process.send, signal.SIGCONT)
    for fail, come_back in [(process.kill, process.start), (pause, resume)] * 2:
        fail()
        time.sleep(REPAIR_AFTER_S / 3)
        # In a new cluster, the other nodes count as just returned.
        guards.append(cluster.await_guard(5, "delay", "mass_failure"))
        come_back()
        until("node 5 is heard again", lambda: cluster.api("automation")["task"] != "repair", interval_s=0.1)
        # A return counts after half of the delay, and the other nodes need time to notice it.
        time.sleep(REPAIR_AFTER_S / 2 + 3)
    assert guards[-1] == "delay", guards
    cluster.assert_nothing_was_copied()


@scenario
def network_split_copies_nothing() -> None:
    """The split heals one node at a time, so that the second node briefly looks like a single failure."""
    cluster = OpenCluster(racks="abcab")
    cluster.set_links(4, [1, 2, 3], are_cut=True)
    cluster.set_links(5, [1, 2, 3, 4], are_cut=True)
    # A repair counts as blocked only after `repair.after.ms`.
    cluster.await_guard(4, "mass_failure", status="blocked")
    time.sleep(REPAIR_AFTER_S / 2)

    cluster.set_links(4, [1, 2, 3], are_cut=False)
    cluster.await_guard(5, "mass_failure", status="blocked")
    # The controller's leader decides once a second.
    time.sleep(1.5)
    cluster.set_links(5, [1, 2, 3, 4], are_cut=False)
    cluster.assert_nothing_was_copied()


def await_operation(cluster: Deployment, kind: str, node: int | None = None, after: int = 0) -> int:
    """Waits for a finished automatic operation whose id is above `after`, and returns that id."""

    def find() -> list[int]:
        operations = cluster.json("operation", "ls") or []
        return [one["id"] for one in operations if one["id"] > after
                and (one["automatic"], one["kind"], one["node"], one["state"]) == (True, kind, node, "finished")]

    return until(f"an automatic {kind} has finished", find)[-1]


def await_shares(cluster: Deployment, after: int = 0) -> int:
    """Waits until automatic rebalances have given every running node at least half of the mean load."""

    def are_shared() -> bool:
        # The planner counts each replica as 1 MiB, in addition to its data.
        loads = [one["bytes"] + one["replicas"] * 2**20 for one in cluster.json("rebalance", "plan")["nodes"]
                 if one["node"] in cluster.servers]
        return min(loads) >= sum(loads) / len(loads) / 2 and cluster.json("automation", "status")["status"] == "idle"

    until(f"the nodes {sorted(cluster.servers)} have their shares", are_shared)
    return await_operation(cluster, "rebalance", after=after)


@scenario
def cluster_grows_loses_nodes_and_replaces_one() -> None:
    """Uses only commands of the manual. The lost nodes are two of the three first voters of the controller."""
    cluster = Deployment(founders=3)
    cluster.cli("cluster", "config", "set", "repair.after.ms=5000", "rebalance.after.ms=5000")
    traffic = CountedTraffic(cluster)
    traffic.verify()

    cluster.add(4, 5)
    until("the controller has five voters",
          lambda: sum(member["votes"] for member in cluster.json("raft", "quorum")["members"]) == 5)
    await_shares(cluster)

    cluster.destroy(1)
    await_operation(cluster, "repair", node=1)

    cluster.destroy(2)
    traffic.verify()
    # A repair needs a majority of the controller and of each partition, including those that have no traffic.
    repair = await_operation(cluster, "repair", node=2)
    loads = {one["node"]: one["replicas"] for one in cluster.json("rebalance", "plan")["nodes"]}
    assert loads[1] == loads[2] == 0 and loads[3] == loads[4] == loads[5], loads

    cluster.start(1)
    await_shares(cluster, after=repair)
    traffic.finish()


def await_automatic_copy(cluster: OpenCluster) -> tuple[int, Any]:
    """Returns the id of the running automatic rebalance, and one of its moves that is copying."""

    def find() -> tuple[int, Any] | None:
        operation = cluster.api("automation")["operation"]
        moves = cluster.api(f"operations/{operation}")["moves"] if operation else []
        return next(((operation, move) for move in moves if move["state"] == "copying"), None)

    return until("an automatic rebalance is copying", find)


def steer(cluster: OpenCluster, operation: int, *verbs: str) -> None:
    """Waits until the operation is copying, and then pauses, resumes or cancels it."""
    path = f"operations/{operation}"
    until(f"operation {operation} is copying",
          lambda: any(move["state"] == "copying" for move in cluster.api(path)["moves"]))

    states = {"pause": "paused", "resume": "running", "cancel": "cancelled"}
    for verb in verbs:
        cluster.api(f"{path}/{verb}", {})
        found = cluster.api(path)
        assert found.keys() >= OPERATION_FIELDS and found["state"] == states[verb], found
    until("no reverted move is in progress", lambda: not cluster.api("reassignments"))


@scenario
def script_of_0_4_0_works_during_an_automatic_rebalance() -> None:
    """Apart from `await_automatic_copy`, uses only routes and fields of 0.4.0. A rejected request raises an error."""
    # A new replica gets its first MiB at once, and may lack another MiB, so each partition needs more than that.
    cluster = OpenCluster(count=3, records=5_000)
    cluster.cli("cluster", "config", "unset", "rebalance.after.ms")
    cluster.join(4, 5)
    # No copy can finish at this rate.
    cluster.cli("cluster", "config", "set", "leader.replication.throttled.rate=1000", "rebalance.after.ms=1000")

    automatic, move = await_automatic_copy(cluster)
    steer(cluster, automatic, "pause", "resume")
    nodes = [*move["from"][:2], 5 if 4 in move["to"] else 4]
    started = cluster.api(f"topics/{TOPIC}/partitions/{move['partition']}/replicas", {"nodes": nodes})
    steer(cluster, started["operation"], "pause", "resume", "cancel")

    automatic, _ = await_automatic_copy(cluster)
    assert cluster.api("rebalance/plan", {"leaders_only": False})["moves"]
    rebalance = cluster.api("rebalance", {"leaders_only": False})["operation"]
    assert rebalance > automatic
    steer(cluster, rebalance, "pause", "resume", "cancel")

    await_automatic_copy(cluster)
    decommission = cluster.api("nodes/2/decommission", {})["operation"]
    steer(cluster, decommission, "pause", "resume")
    cluster.cli("cluster", "config", "unset", "leader.replication.throttled.rate")
    until("the decommission has finished", lambda: cluster.api(f"operations/{decommission}")["state"] == "finished")
    assert not any(2 in nodes for nodes in cluster.placements()), cluster.placements()


with session():
    run_scenarios()

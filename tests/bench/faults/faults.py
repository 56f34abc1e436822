"""Applies a fault to a cluster. Firewall rules exist only in the nodes' network namespaces, and no fault is undone."""

import os
import signal
import subprocess
import threading
import time

from brokers import Cluster
from testbed import BINARY, WORK, run
from testbed.network import drop


def cut(cluster: Cluster, node: int, peers: list[int], condition: str = "") -> None:
    for peer in peers:
        drop(cluster.hosts[node], cluster.hosts[peer], condition)
        drop(cluster.hosts[peer], cluster.hosts[node], condition)


def delay_syncs(process: subprocess.Popen, seconds: int) -> subprocess.Popen:
    """Unlike a preloaded library, strace also intercepts the system calls of a Go program."""
    return subprocess.Popen(["strace", "-q", "-f", "-p", str(process.pid), "-o", WORK / "syncs.log", "--signal=none",
                             "--trace=fsync,fdatasync", f"--inject=fsync,fdatasync:delay_enter={seconds}s"])


def starve(process: subprocess.Popen) -> None:
    """Each pause is shorter than `raft.node_dead_after`, so that the node does not simply count as down."""
    while process.poll() is None:
        process.send_signal(signal.SIGSTOP)
        time.sleep(0.36)
        process.send_signal(signal.SIGCONT)
        time.sleep(0.04)


def overload(cluster: Cluster, seconds: int) -> list[subprocess.Popen]:
    """Producers write at full speed, while busy loops compete with the nodes for every core."""
    bootstrap = ",".join(f"{host}:9092" for host in cluster.hosts.values())
    producers = [str(BINARY), "bench", "produce", "-b", bootstrap, f"--seconds={seconds + 60}", "--clients=16",
                 "--partitions=24", "--record-size=100B", "--batch=100B", "--config=retention.bytes=8000000"]
    busy_loops = [["sh", "-c", "while :; do :; done"]] * (2 * len(os.sched_getaffinity(0)))
    return [subprocess.Popen(command) for command in [producers, *busy_loops]]


def apply(scenario: str, cluster: Cluster, seconds: int) -> list[subprocess.Popen]:
    """Returns the processes that must keep running for the fault to last."""
    leader = cluster.processes[1].child
    match scenario:
        case "kill":
            leader.kill()
        case "silent-death" | "lost-rack":
            for node in cluster.faulty:
                run("ip", "link", "set", f"port{node}", "nomaster")
                cluster.processes[node].child.kill()
        case "cut-link":
            cut(cluster, 1, [2])
        case "isolation" | "haproxy":
            cut(cluster, 1, [2, 3])
        case "blocked-port":
            for peer in (2, 3):
                drop(cluster.hosts[peer], cluster.hosts[1], f"tcp dport {cluster.peer_port}")
        case "wrong-mtu":
            cut(cluster, 1, [2, 3], "meta length > 1400")
        case "hung-disk":
            return [delay_syncs(leader, 1000)]
        case "slow-disk":
            return [delay_syncs(leader, 2)]
        case "starved":
            threading.Thread(target=starve, args=(leader,), daemon=True).start()
        case "packet-loss":
            for node, peer in ((1, 2), (1, 3), (2, 3)):
                cut(cluster, node, [peer], "numgen random mod 100 < 5")
        case "overload":
            return overload(cluster, seconds)
        case _:
            raise ValueError(f"there is no scenario {scenario}")
    return []

"""A private network whose hosts are namespaces on one bridge, with delay and loss between them. Needs root.

The script must be process 1 of its own PID and mount namespaces, so that nothing outlives it. `run_isolated` starts a
script in that way. The script runs beside the bridge, and reaches every host without a delay.
"""

import ctypes
import os
import socket
import struct
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from .environment import new_path
from .process import Process, run

BRIDGE = "10.77.0.254"
# The bridge's address in a second network. No route leads from one network to the other.
GATEWAY = "10.78.0.254"
CLONE_NEWNET = 0x40000000
# The position of tcpi_rtt in Linux's struct tcp_info.
TCP_INFO_RTT = struct.Struct("68xI")


def run_isolated(script: Sequence[str], binary: str | Path, work: str, timeout_s: int = 0, **options: Any) -> int:
    """Runs a Python script with `binary` as its BINARY and `work` as its WORK. Returns the exit status."""
    command = ["timeout", "--foreground", "--signal=KILL", str(timeout_s),
               "unshare", "--mount-proc", "--pid", "--kill-child", sys.executable, "-B", "-u", *script]
    variables = {"FLOTILLA_BIN": os.path.abspath(binary), "FLOTILLA_WORK": work,
                 "FLOTILLA_CONTEXTS": f"{work}/contexts.toml"}
    return subprocess.call(command, env=os.environ | variables, **options)


def isolate() -> None:
    """Leaves the machine's network and /run. Afterwards this process reaches only the hosts that it adds."""
    assert os.getpid() == 1, "the test needs namespaces of its own"
    assert ctypes.CDLL(None).unshare(CLONE_NEWNET) == 0
    run("mount", "-t", "tmpfs", "run", "/run")
    run("ip", "-batch", "-", input=f"""link set lo up
        link add hub up address 02:00:00:00:00:01 type bridge
        address add {BRIDGE}/24 dev hub""")


def add_host(number: int, beside: str = BRIDGE) -> str:
    """Adds a network namespace in the network of `beside`, named after its address."""
    address = f"{beside.rpartition('.')[0]}.{number}"
    run("ip", "address", "replace", f"{beside}/24", "dev", "hub")
    run("ip", "netns", "add", address)
    run("ip", "link", "add", f"port{number}", "up", "master", "hub", "type", "veth", "peer", "eth0", "netns", address)
    commands = f"link set lo up\nlink set eth0 up\naddress add {address}/24 dev eth0"
    run("ip", "-n", address, "-batch", "-", input=commands)
    return address


@contextmanager
def entered(namespace: str) -> Iterator[None]:
    """Threads and processes that start meanwhile stay in the namespace, and so do a client's sockets."""
    with open("/proc/thread-self/ns/net") as home, open(f"/run/netns/{namespace}") as there:
        assert ctypes.CDLL(None).setns(there.fileno(), CLONE_NEWNET) == 0
        try:
            yield
        finally:
            assert ctypes.CDLL(None).setns(home.fileno(), CLONE_NEWNET) == 0


def drop(sender: str, receiver: str, condition: str = "") -> None:
    """Drops the packets that match a condition of nftables. They are lost on arrival, so the sender gets no error."""
    rules = f"""add table ip faults
        add chain ip faults input {{ type filter hook input priority 0; }}
        add rule ip faults input ip saddr {sender} {condition} drop\n"""
    run("ip", "netns", "exec", receiver, "nft", "-f", "-", input=rules)


class Zones:
    """Leaves the machine's network, and adds hosts whose packets for each other the bridge routes through delay.c."""

    def __init__(self, round_trip_ms: int, hosts: int = 3) -> None:
        isolate()
        # A delayed packet comes from another device than its source address suggests.
        for setting, value in {"ip_forward": 1, "conf/all/rp_filter": 0, "conf/default/rp_filter": 0}.items():
            Path("/proc/sys/net/ipv4", setting).write_text(str(value))

        self.hosts = tuple(add_host(node) for node in range(1, hosts + 1))
        for host in self.hosts:
            routes = [f"route add {other} via {BRIDGE}" for other in self.hosts if other != host]
            run("ip", "-n", host, "-batch", "-", input="\n".join(routes))

        program = new_path("delay")
        run("cc", "-O2", "-Wall", "-o", program, Path(__file__).with_name("delay.c"))
        Process("delay", [program, "slow", round_trip_ms * 500]).await_output("ready")
        run("ip", "-batch", "-", input="""link set slow up txqueuelen 10000
            route add default dev slow table 1
            rule add iif hub table 1""")

    def round_trip_ms(self) -> float:
        """The kernel times a TCP handshake between two hosts, so the result excludes this thread's wait for a core."""
        with entered(self.hosts[0]), socket.create_server((self.hosts[0], 0)) as listener:
            with entered(self.hosts[1]), socket.create_connection(listener.getsockname(), timeout=10) as connection:
                info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, TCP_INFO_RTT.size)
        return TCP_INFO_RTT.unpack(info)[0] / 1000

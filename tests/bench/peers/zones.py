"""Hosts in the private network of tests/e2e/deploy/common.py, with a delay between them.

The hosts send packets for each other to the bridge, which routes them through delay.c. Clients run beside the bridge,
and reach every host without a delay. Import this module only inside the benchmark's own namespaces.
"""

import socket
import struct
import subprocess
import sys
from pathlib import Path

import programs
from systems import NODES
from watch import Failed

sys.path.append(str(programs.ROOT / "tests/e2e/deploy"))

from common import BRIDGE, add_host, entered, isolate, run

# The position of tcpi_rtt in Linux's struct tcp_info.
TCP_INFO_RTT = struct.Struct("68xI")


class Zones:
    """Leaves the machine's network. The hosts and the delay end with this process."""

    def __init__(self, round_trip_ms: int, hosts: int = NODES) -> None:
        isolate()
        # A delayed packet comes from another device than its source address suggests.
        for setting, value in {"ip_forward": 1, "conf/all/rp_filter": 0, "conf/default/rp_filter": 0}.items():
            Path("/proc/sys/net/ipv4", setting).write_text(str(value))

        self.hosts = tuple(add_host(node) for node in range(1, hosts + 1))
        for host in self.hosts:
            routes = [f"route add {other} via {BRIDGE}" for other in self.hosts if other != host]
            run("ip", "-n", host, "-batch", "-", input="\n".join(routes))

        self.delay = subprocess.Popen([programs.delay(), "slow", str(round_trip_ms * 500)], stdout=subprocess.PIPE)
        if not self.delay.stdout.readline():
            raise Failed("the delay between the nodes did not start")
        run("ip", "-batch", "-", input="""link set slow up txqueuelen 10000
            route add default dev slow table 1
            rule add iif hub table 1""")

    def round_trip_ms(self) -> float:
        """The kernel times a TCP handshake between two hosts, so the result excludes this thread's wait for a core."""
        with entered(self.hosts[0]), socket.create_server((self.hosts[0], 0)) as listener:
            with entered(self.hosts[1]), socket.create_connection(listener.getsockname(), timeout=10) as connection:
                info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, TCP_INFO_RTT.size)
        return TCP_INFO_RTT.unpack(info)[0] / 1000

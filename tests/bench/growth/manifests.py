"""The case of `flotilla apply`: ten times as many entries may take at most 15 times as long."""

import tempfile
import time
from pathlib import Path

from cluster import Cluster, Cost

GROWTH_MAX = 1.5
# The ten entries of one application.
APPLICATION = """
[[topic]]
name = "APP.orders"
partitions = 1
configs."retention.ms" = "3d"
[[queue]]
name = "APP.mail"
[[exchange]]
name = "APP.events"
type = "topic"
[[binding]]
source = "APP.events"
destination = "APP.mail"
key = "order.*"
[[policy]]
name = "APP"
pattern = '^APP\\.'
definition.delivery-limit = 5
[[stream]]
name = "APP-events"
[[user]]
name = "APP"
password_file = "password"
[[grant]]
user = "APP"
read = '^APP\\.'
[[acl]]
principal = "User:APP"
kind = "topic"
name = "APP."
prefix = true
operations = ["read", "write"]
[[quota]]
user = "APP"
limits.producer_byte_rate = "1MiB"
"""
TOKEN = "the-token-of-the-growth-benchmark"


def apply(cluster: Cluster, size: int) -> None:
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        (directory / "password").write_text("the-password-of-every-user")
        (directory / "token").write_text(TOKEN)
        entries = (APPLICATION.replace("APP", f"app{number}") for number in range(size // 10))
        (directory / "all.toml").write_text("".join(entries))
        cluster.settle()

        for operation in ["new, wall", "again, wall"]:
            started = time.monotonic()
            cluster.cli("apply", str(directory / "all.toml"), "--token-file", str(directory / "token"))
            wall_ms = 1000 * (time.monotonic() - started) / size
            cluster.costs[operation] = Cost(wall_ms, wall_ms, GROWTH_MAX)

"""The case of Redis' strings: keys that expire leave neither memory nor disk behind, though an older key stays."""

import time
from random import randbytes

from backups import MEMORY_GROWTH_MAX
from cluster import Cluster, Cost
from streams import PAGE, connect
from testbed import memory_mib

VALUE_BYTES = 100
# Longer than two checks of retention.
CLEANING_S = 90
# Only sizes above these can grow. A log keeps what follows its last checkpoint, and checkpoints that hold a full window
# of deduplication keys lie far apart (`CHECKPOINT_SHARE`). The node's caches fill with any load.
LOG_NOISE_MIB = 64
NODE_NOISE_MIB = 256


def log_mib(cluster: Cluster) -> float:
    [log] = (row for row in cluster.ask("partitions") if row["topic"] == "redis:strings")
    return log["bytes"] / 2**20


def expiring(cluster: Cluster, size: int) -> None:
    client = connect(cluster)
    client.set("stays", "here")
    with cluster.measure("SET NX PX", size):
        for start in range(0, size, PAGE):
            pipeline = client.pipeline(transaction=False)
            for number in range(start, min(start + PAGE, size)):
                pipeline.set(f"seen:{number}", randbytes(VALUE_BYTES), nx=True, px=1_000)
            if not all(pipeline.execute()):
                raise RuntimeError("a new key was not set")

    deadline = time.monotonic() + CLEANING_S
    while (client.dbsize() > 1 or log_mib(cluster) > LOG_NOISE_MIB) and time.monotonic() < deadline:
        time.sleep(1)
    if (left := (client.dbsize(), client.get("stays"))) != (1, b"here"):
        raise RuntimeError(f"the number of keys and the lasting value are {left}")

    wall_ms = cluster.costs["SET NX PX"].wall_ms
    memory = memory_mib(cluster.nodes[0]["pid"])
    cluster.costs["log, MiB"] = Cost(max(log_mib(cluster), LOG_NOISE_MIB), wall_ms, MEMORY_GROWTH_MAX)
    cluster.costs["node, MiB"] = Cost(max(memory, NODE_NOISE_MIB), wall_ms, MEMORY_GROWTH_MAX)

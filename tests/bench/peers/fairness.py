"""The loads of the table `fairness`: what a quiet client waits, by what runs beside it.

A report has the quiet client's latencies, its median as a multiple of that beside the burner on the same cluster, and
the MB/s of the flood. It is empty for a system without the flood's protocol.
"""

import json
import select
import subprocess
import time

import clients
import programs
from clients import Cluster, Report, joined
from testbed import REPOSITORY
from watch import Failed

RATE = 100
QUIET_BYTES = 100
FLOOD_BYTES = 16_384
# Unconfirmed messages of a flood by the Go program: 16 MiB, more than a node takes from one connection.
FLOOD_WINDOW = 1024
# The same number on each node, since a quota counts by node.
PARTITIONS = 6
NEIGHBOUR = [REPOSITORY / "tests" / "clients" / "run", "--python", programs.HERE / "neighbour.py"]


def quiet(cluster: Cluster, seconds: int) -> Report:
    """Sends on a fixed schedule. By AMQP it uses node 1, as the floods of one connection do."""
    if cluster.protocol == "kafka":
        return clients.bench(cluster, seconds, f"produce --batch 0B --clients 1 --record-size {QUIET_BYTES}B "
                                               f"--rate {RATE} --in-flight {RATE}")
    return clients.go_client(cluster, seconds, "amqp", cluster.urls[:1], f"--size={QUIET_BYTES}", f"--rate={RATE}",
                             f"--window={RATE}")


def beside(cluster: Cluster, seconds: int, command: list) -> Report:
    """Runs the quiet client between the neighbour's `begin` and the end of its input."""
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as neighbour:
        try:
            has_output = select.select([neighbour.stdout], [], [], clients.SLACK_SECONDS)[0]
            if not has_output or not neighbour.stdout.readline():
                raise Failed("the neighbour did not begin")
            waits = quiet(cluster, seconds)
            output, _ = neighbour.communicate(timeout=clients.SLACK_SECONDS)
        except subprocess.TimeoutExpired as error:
            raise Failed("the neighbour did not end") from error
        finally:
            neighbour.kill()
    if neighbour.returncode != 0:
        raise Failed(f"the neighbour ended with status {neighbour.returncode}")

    calm = cluster.earlier.get("burner", waits)
    return json.loads(output) | {"p50_ms": waits["p50_ms"], "p99_ms": waits["p99_ms"],
                                 "slowdown": waits["p50_ms"] / calm["p50_ms"]}


def burner(cluster: Cluster, seconds: int) -> Report:
    """Measured once for each cluster."""
    if "burner" not in cluster.earlier:
        cluster.earlier["burner"] = beside(cluster, seconds, [*NEIGHBOUR, "burn"])
    return cluster.earlier["burner"]


def flood(cluster: Cluster, seconds: int, protocol: str, load: str) -> Report:
    """One connection of the Go program. Redis' window is one pipeline."""
    if not (door := cluster.door(protocol)):
        return {}
    burner(cluster, seconds)
    window = "batch" if protocol == "redis" else "window"
    return beside(cluster, seconds, [programs.go("publish"), load, "--flood", f"--urls={door.urls[0]}",
                                     f"--size={FLOOD_BYTES}", f"--{window}={FLOOD_WINDOW}"])


def kafka_flood(cluster: Cluster, seconds: int, bytes_per_s: float = 0) -> Report:
    """One producer, with a quota if `bytes_per_s` is given."""
    if not (door := cluster.door("kafka")):
        return {}
    burner(cluster, seconds)
    name = f"flood-{time.time_ns()}"
    if bytes_per_s:
        set_quota(door, name, f"producer_byte_rate={bytes_per_s / len(door.urls):.0f}")
    clients.create_topic(door, name, PARTITIONS)
    report = beside(cluster, seconds, [*NEIGHBOUR, "flood", joined(door.urls), name, str(PARTITIONS), str(FLOOD_BYTES)])
    clients.topic(door, "rm", name)
    cluster.earlier.setdefault("flood", report)
    return report


def held_flood(cluster: Cluster, seconds: int) -> Report:
    """Kafka's flood at a tenth of the speed that it had on this cluster."""
    if cluster.binary and " quota " not in programs.output(cluster.binary, "--help"):
        raise programs.Missing("this binary has no quotas")
    free = cluster.earlier.get("flood") or kafka_flood(cluster, seconds)
    return free and kafka_flood(cluster, seconds, free["mb_per_s"] * 1e6 / 10)


def set_quota(cluster: Cluster, client_id: str, quota: str) -> None:
    if cluster.binary:
        cluster.run([cluster.binary, "quota", "set", "--client-id", client_id, quota], 0)
    else:
        tool = programs.java(programs.kafka_jars(), "org.apache.kafka.tools.ConfigCommand", clients.KAFKA_LOGGING)
        cluster.run([*tool, "--bootstrap-server", joined(cluster.urls), "--alter", "--client", client_id,
                     "--add-config", quota], 0)

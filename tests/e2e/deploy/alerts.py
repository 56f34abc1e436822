"""deploy/alerts.yml under promtool, and in a real Prometheus that scrapes real nodes."""

import json
import re
import subprocess
import sys
import time
from pathlib import Path

import pika
import yaml
from common import BINARY, DEPLOY, WORK, get, isolate, run, until
from confluent_kafka import Consumer, Producer, TopicPartition

RULES = DEPLOY / "alerts.yml"
CASES = Path(__file__).with_name("alerts.yml")
PROMETHEUS = "127.0.0.1:9090"
# These depend on the machine and on the past, not on the state that a step brings about.
IGNORED = {"CommitSlow", "DiskFullSoon", "ElectionChurn", "FewReplicas", "FsyncSlow", "NodeStalls"}


def rules() -> None:
    [group] = yaml.safe_load(RULES.read_text())["groups"]
    alerts = {rule["alert"] for rule in group["rules"] if "alert" in rule}
    checks = [check for test in yaml.safe_load(CASES.read_text())["tests"] for check in test["promql_expr_test"]]
    for kind, fires in (("firing", True), ("quiet", False)):
        covered = {re.search(r'alertname="(\w+)"', check["expr"])[1] for check in checks if bool(check["exp_samples"]) == fires}
        assert covered == alerts, f"these lack a {kind} case in {CASES}, or are no rule: {covered ^ alerts}"
    subprocess.run(["promtool", "check", "config", DEPLOY / "prometheus.yml"], check=True)
    subprocess.run(["promtool", "test", "rules", CASES], check=True)


class Node:
    """A server with a disk of its own, whose size can change."""

    def __init__(self, number: int, *flags: str) -> None:
        self.data, self.admin = WORK / f"node{number}", f"127.0.0.1:{9639 + number}"
        run("mount", "--mkdir", "-t", "tmpfs", "-o", "size=4g", "disk", self.data)
        ports = {"kafka": 9091, "amqp": 5671, "admin": 9639, "peer": 9739}
        listeners = [f"--{name}=127.0.0.1:{port + number}" for name, port in ports.items()]
        self.command = [BINARY, "server", f"--data={self.data}", "--set=log.level=error", *listeners, *flags]
        self.start()

    def start(self) -> None:
        self.process = subprocess.Popen(self.command)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def resize_disk(self, size: str) -> None:
        run("mount", "-o", f"remount,size={size}", self.data)

    def flotilla(self, *words: str) -> str:
        return run(BINARY, *words, env={"FLOTILLA_ADMIN": self.admin, "FLOTILLA_CONTEXTS": str(WORK / "contexts")})


def start_prometheus(nodes: list[Node]) -> None:
    """Runs the shipped rules with short waits. All nodes are in one job, which is not named flotilla."""
    (WORK / "alerts.yml").write_text(re.sub(r"for: [1-9]\w+", "for: 3s", RULES.read_text()))
    scrape = {"job_name": "pods", "static_configs": [{"targets": [node.admin for node in nodes]}]}
    periods = {"scrape_interval": "2s", "evaluation_interval": "2s"}
    (WORK / "prometheus.yml").write_text(yaml.dump({"global": periods, "rule_files": ["alerts.yml"], "scrape_configs": [scrape]}))
    flags = ["--config.file=prometheus.yml", "--storage.tsdb.path=series", f"--web.listen-address={PROMETHEUS}", "--log.level=warn"]
    subprocess.Popen(["prometheus", *flags], cwd=WORK)
    known = f"http://{PROMETHEUS}/api/v1/query?query=flotilla:node"
    until(lambda: (get(known) or "").count("cluster_id") == len(nodes), "Prometheus knows every node's cluster")


def firing() -> set[tuple[str, str | None]]:
    """The name and cluster of each alert that fires."""
    [group] = json.loads(get(f"http://{PROMETHEUS}/api/v1/rules"))["data"]["groups"]
    found = set()
    for rule in group["rules"]:
        assert not rule.get("lastError"), rule
        for alert in rule.get("alerts", []):
            assert not re.search("<no value>|<error", alert["annotations"]["summary"]), alert
            if alert["state"] == "firing" and rule["name"] not in IGNORED:
                found.add((rule["name"], alert["labels"].get("cluster_id")))
    return found


def leave_a_group_stuck() -> None:
    """The group's next record is an hour old."""
    producer = Producer({"bootstrap.servers": "127.0.0.1:9092"})
    producer.produce("triple", b"old", partition=0, timestamp=int(time.time() - 3600) * 1000)
    assert producer.flush(60) == 0
    consumer = Consumer({"bootstrap.servers": "127.0.0.1:9092", "group.id": "stuck"})
    consumer.commit(offsets=[TopicPartition("triple", 0, 0)], asynchronous=False)
    consumer.close()


def let_messages_die() -> None:
    with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1")) as connection:
        channel = connection.channel()
        channel.queue_declare("dead", durable=True)
        arguments = {"x-message-ttl": 1, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
        channel.queue_declare("jobs", durable=True, arguments=arguments)
        counter = f"http://{PROMETHEUS}/api/v1/query?query=flotilla_queue_dead_total"
        until(lambda: '"jobs"' in get(counter), "Prometheus has the queue's counter")
        for _ in range(2000):
            channel.basic_publish("", "jobs", b"late")


def live() -> None:
    isolate()
    founding = ["--seeds=127.0.0.1:9740,127.0.0.1:9741,127.0.0.1:9742", "--bootstrap-expect=3"]
    (WORK / "archive").mkdir()
    first, second = (Node(number, f"--node-id={number}", *founding) for number in (1, 2))
    third = Node(3, "--node-id=3", *founding, f"--set=archive.to={WORK / 'archive'}")  # The only archiver.
    nodes = [first, second, third]
    bystander = Node(4)  # A second cluster, in which nothing ever fires.
    for node in (*nodes, bystander):
        until(lambda: get(f"http://{node.admin}/readyz"), f"{node.admin} is ready")
    first.flotilla("topic", "create", "triple", "--partitions", "3", "--replication", "3")
    first.flotilla("archive", "on", "--every", "10s")
    cluster = json.loads(get(f"http://{first.admin}/v1/cluster"))["cluster_id"]
    start_prometheus([*nodes, bystander])

    def expect(state: str, *names: str, maybe: tuple[str, ...] = ()) -> None:
        wanted, allowed = ({(name, cluster) for name in some} for some in (names, names + maybe))
        try:
            until(lambda: wanted <= firing() <= allowed, f"{state} fires {names}")
        finally:
            print(f"{state}: {sorted(firing(), key=str)}", flush=True)

    third.kill()
    expect("a dead node", "NodeDown", "UnderReplicated", "ArchiveStale")
    second.kill()
    expect("a dead majority", "NodeDown", "NoMajority", "NoController", "OfflinePartition", "ArchiveStale", maybe=("UnderReplicated",))
    second.start()
    third.start()
    expect("a cluster that is back")
    first.flotilla("archive", "off")

    third.resize_disk("250m")
    expect("a full disk", "DiskLow", "DiskFull")
    third.resize_disk("4g")
    expect("a disk with space")

    leave_a_group_stuck()
    expect("a stuck group", "GroupLagSeconds", "GroupWithoutMembers")
    first.flotilla("group", "rm", "stuck")
    let_messages_die()
    expect("a queue whose messages die", "QueueDeadLetters")


if __name__ == "__main__":
    globals()[sys.argv[1]]()

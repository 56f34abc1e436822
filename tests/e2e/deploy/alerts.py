"""deploy/alerts.yml under promtool, and in a real Prometheus that scrapes real nodes."""

import json
import re
import subprocess
import sys
import time
from pathlib import Path

import pika
import yaml
from common import DEPLOY, TIMEOUT_S
from confluent_kafka import Consumer, Producer, TopicPartition
from testbed import WORK, Hosts, Process, Servers, get, request_json, run, session, until
from testbed.network import isolate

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


class Cluster(Servers):
    """Each node has a disk of its own, whose size can change."""

    def __init__(self, name: str, count: int) -> None:
        super().__init__(Hosts(WORK / name, count=count), "--set=log.level=error")
        for node in self.hosts.nodes:
            run("mount", "--mkdir", "-t", "tmpfs", "-o", "size=4g", "disk", self.hosts.data(node))

    def resize_disk(self, node: int, size: str) -> None:
        run("mount", "-o", f"remount,size={size}", self.hosts.data(node))


def start_prometheus(nodes: list[dict]) -> None:
    """Runs the shipped rules with short waits. All nodes are in one job, which is not named flotilla."""
    (WORK / "alerts.yml").write_text(re.sub(r"for: [1-9]\w+", "for: 3s", RULES.read_text()))
    targets = [node["admin"].removeprefix("http://") for node in nodes]
    scrape = {"job_name": "pods", "static_configs": [{"targets": targets}]}
    periods = {"scrape_interval": "2s", "evaluation_interval": "2s"}
    (WORK / "prometheus.yml").write_text(yaml.dump({"global": periods, "rule_files": ["alerts.yml"], "scrape_configs": [scrape]}))
    flags = ["--config.file=prometheus.yml", "--storage.tsdb.path=series", f"--web.listen-address={PROMETHEUS}", "--log.level=warn"]
    Process("prometheus", ["prometheus", *flags])
    known = f"http://{PROMETHEUS}/api/v1/query?query=flotilla:node"
    until("Prometheus knows every node's cluster", lambda: (get(known) or "").count("cluster_id") == len(nodes))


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


def leave_a_group_stuck(cluster: Cluster) -> None:
    """The group's next record is an hour old."""
    producer = Producer({"bootstrap.servers": cluster.bootstrap})
    producer.produce("triple", b"old", partition=0, timestamp=int(time.time() - 3600) * 1000)
    assert producer.flush(60) == 0
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "stuck"})
    consumer.commit(offsets=[TopicPartition("triple", 0, 0)], asynchronous=False)
    consumer.close()


def let_messages_die(cluster: Cluster) -> None:
    with pika.BlockingConnection(pika.ConnectionParameters(*cluster.address("amqp"))) as connection:
        channel = connection.channel()
        channel.queue_declare("dead", durable=True)
        arguments = {"x-message-ttl": 1, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
        channel.queue_declare("jobs", durable=True, arguments=arguments)
        counter = f"http://{PROMETHEUS}/api/v1/query?query=flotilla_queue_dead_total"
        until("Prometheus has the queue's counter", lambda: '"jobs"' in get(counter))
        for _ in range(2000):
            channel.basic_publish("", "jobs", b"late")


def live() -> None:
    isolate()
    (WORK / "archive").mkdir()
    cluster = Cluster("cluster", 3)
    cluster.add(1)
    cluster.add(2)
    cluster.add(3, f"--set=archive.to={WORK / 'archive'}")  # The only archiver.
    _, second, third = cluster.processes.values()
    bystander = Cluster("bystander", 1)  # A second cluster, in which nothing ever fires.
    bystander.add_all()
    cluster.await_ready()
    cluster.cli("topic", "create", "triple", "--partitions", "3", "--replication", "3")
    cluster.cli("archive", "on", "--every", "10s")
    cluster_id = request_json(f"{cluster.nodes[0]['admin']}/v1/cluster")["cluster_id"]
    start_prometheus(cluster.nodes + bystander.nodes)

    def expect(state: str, *names: str, maybe: tuple[str, ...] = ()) -> None:
        wanted, allowed = ({(name, cluster_id) for name in some} for some in (names, names + maybe))
        try:
            until(f"{state} fires {names}", lambda: wanted <= firing() <= allowed)
        finally:
            print(f"{state}: {sorted(firing(), key=str)}", flush=True)

    third.kill()
    expect("a dead node", "NodeDown", "UnderReplicated", "ArchiveStale")
    second.kill()
    expect("a dead majority", "NodeDown", "NoMajority", "NoController", "OfflinePartition", "ArchiveStale", maybe=("UnderReplicated",))
    second.start()
    third.start()
    expect("a cluster that is back")
    cluster.cli("archive", "off")

    cluster.resize_disk(3, "250m")
    expect("a full disk", "DiskLow", "DiskFull")
    cluster.resize_disk(3, "4g")
    expect("a disk with space")

    leave_a_group_stuck(cluster)
    expect("a stuck group", "GroupLagSeconds", "GroupWithoutMembers")
    cluster.cli("group", "rm", "stuck")
    let_messages_die(cluster)
    expect("a queue whose messages die", "QueueDeadLetters")


if __name__ == "__main__":
    with session(TIMEOUT_S):
        globals()[sys.argv[1]]()

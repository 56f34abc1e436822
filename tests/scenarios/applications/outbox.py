"""Runs the code and the configuration of docs/develop/outbox.md: PostgreSQL, Debezium in Kafka Connect, and a
Celery worker.

Connect and the worker are killed once, and then run through the faults of the cluster. Each committed order must be in
the queue exactly once and get an invoice. An order that was rolled back must get neither.
"""

import json
import os
import re
import runpy
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import psycopg

from scenario import APPLICATION_PORTS, Cluster, Load, assert_each_once, java, started
from testbed import REPOSITORY, WORK, Process, get, report, request, until
from topics import CommittedReader

GUIDE = REPOSITORY / "docs/develop/outbox.md"
POSTGRES_PORT, CONNECT_PORT = APPLICATION_PORTS
CONNECT = f"http://127.0.0.1:{CONNECT_PORT}"
DATABASE = f"postgresql://postgres@127.0.0.1:{POSTGRES_PORT}/postgres"


def write_files_of_guide(cluster: Cluster) -> None:
    """Saves each code block that follows a file name, with this run's ports in place of the default ports."""
    ports = {"5432": POSTGRES_PORT, "8083": CONNECT_PORT}
    for index, node in enumerate(cluster.nodes):
        ports[str(9092 + index)] = cluster.address("kafka", node["id"])[1]
        ports[str(5672 + index)] = cluster.address("amqp", node["id"])[1]
    for name, text in re.findall(r"`(\w+\.\w+)`:\n\n```\w+\n(.*?)```", GUIDE.read_text(), re.S):
        (WORK / name).write_text(re.sub(r"\d+", lambda number: str(ports.get(number[0], number[0])), text))

    (WORK / "plugins").mkdir()
    (WORK / "plugins/debezium").symlink_to(Path(os.environ["JAVA_DEBEZIUM"], "lib"))
    # These settings only shorten the start.
    with (WORK / "connect.properties").open("a") as properties:
        properties.write("plugin.discovery=service_load\noffset.storage.partitions=3\n")


def start_postgres() -> None:
    postgres = shutil.which("postgres")
    assert postgres, "postgres is not installed: run deploy/bootstrap applications"
    programs = Path(postgres).resolve().parent
    # PostgreSQL refuses to run as root. In a user namespace it has another id, and can still read root's cache.
    as_user = ["unshare", "--map-user=65534"] if os.geteuid() == 0 else []
    data = ["-D", WORK / "postgres"]
    options = ["--username=postgres", "--auth=trust", "--encoding=UTF8", "--no-locale", "--no-sync"]
    subprocess.run([*as_user, programs / "initdb", *data, *options], stdout=subprocess.DEVNULL, check=True)

    settings = [f"--port={POSTGRES_PORT}", "--listen_addresses=127.0.0.1", "--unix_socket_directories="]
    settings += ["--wal_level=logical", "--fsync=off"]
    server = Process("postgres", [*as_user, programs / "postgres", *data, *settings])
    server.close_signal = signal.SIGQUIT
    server.await_output("ready to accept connections")


def connect_api(path: str) -> Any:
    """Returns None if the Connect worker cannot answer yet."""
    return json.loads(get(f"{CONNECT}/{path}", timeout_s=120) or "null")


def start_connect(name: str) -> Process:
    connect = java(name, "connect", "org.apache.kafka.connect.cli.ConnectDistributed", "connect.properties")
    until("Connect is ready", lambda: connect.find("Kafka Connect started") and connect_api("health"))
    return connect


def start_worker(name: str) -> Process:
    return Process(name, [sys.executable, "-m", "celery", "-A", "tasks", "worker", "--concurrency=2", "--loglevel=info"])


def is_rolled_back(order: int) -> bool:
    return order % 10 == 9


class Shop:
    """Places orders with the guide's function, and reads the invoices."""

    def __init__(self) -> None:
        self.writer = psycopg.connect(DATABASE, autocommit=True)
        self.reader = psycopg.connect(DATABASE, autocommit=True)
        self.writer.execute((WORK / "schema.sql").read_text())
        self.place_order = runpy.run_path(str(WORK / "shop.py"))["place_order"]

    def write(self, order: int) -> None:
        with self.writer.transaction(force_rollback=is_rolled_back(order)):
            self.place_order(self.writer, order)

    def invoices(self) -> list[int]:
        """Fails if the connector's task has failed, because Connect does not restart it."""
        for task in (connect_api("connectors/outbox/status") or {}).get("tasks", []):
            assert task["state"] != "FAILED", task["trace"]
        return [order for (order,) in self.reader.execute("SELECT order_id FROM invoices")]


def is_queue_empty(cluster: Cluster) -> bool:
    stats = cluster.json("queue", "describe", "invoices")["queue"].get("standing")
    return bool(stats) and not any(stats["counts"][state] for state in ("ready", "unacked", "delayed"))


with started() as cluster:
    write_files_of_guide(cluster)
    start_postgres()
    shop = Shop()
    cluster.cli("queue", "declare", "invoices")
    worker = start_worker("celery")
    connect = start_connect("connect")
    request(f"{CONNECT}/connectors", json.loads((WORK / "connector.json").read_text()), timeout_s=120)

    with Load(shop.write, lambda: max(shop.invoices(), default=-1), interval_s=0.1) as load:
        # The first orders come from Debezium's snapshot of the table, and later ones from the write-ahead log.
        load.await_progress()
        load.await_progress()
        connect.kill()
        worker.kill()
        start_worker("restarted-celery")
        start_connect("restarted-connect")
        load.await_progress()
        cluster.kill_and_roll("invoices", load)

    committed = [order for order in range(load.written) if not is_rolled_back(order)]
    until("the last order has an invoice", lambda: committed[-1] in shop.invoices())
    until("the worker has acknowledged all tasks", lambda: is_queue_empty(cluster))
    tasks = CommittedReader(cluster, "invoices", 1).finish()
    assert_each_once("tasks in the queue", (json.loads(task)[0][0] for task in tasks), committed)
    assert_each_once("invoices", shop.invoices(), committed)
    report(f"ok: {len(committed)} of {load.written} orders committed, each with one task and one invoice")

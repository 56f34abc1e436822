"""`flotilla init`, starting the nodes and `flotilla user add --app` are all that clients of four protocols need.

`secure_setup.py loopback` uses six ports from FIRST_PORT. `secure_setup.py namespaces` gives each node its own network
namespace and /var/lib, and also runs Kafka's Java client. The test repeats no failed step.
"""

import json
import os
import sys
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from application import Application
from common import TIMEOUT_S
from testbed import BINARY, LISTENERS, WORK, Process, kafka_program, run, session
from testbed.network import add_host, isolate

ENVIRONMENT = {"PATH": os.environ["PATH"], "HOME": str(WORK)}


def flotilla(line: str) -> str:
    contexts = {"FLOTILLA_CONTEXTS": str(WORK / "cluster/contexts.toml")}
    return run(BINARY, *line.split(), cwd=WORK, env=ENVIRONMENT | contexts)


def start_cluster(wrappers: dict[str, list[str | Path]], options: Sequence[str] = ()) -> None:
    """`wrappers` has, for each host, the command that runs a program there."""
    run(BINARY, "init", "--hosts", ",".join(wrappers), "--out", WORK / "cluster", *options, env=ENVIRONMENT)
    for node, wrapper in enumerate(wrappers.values(), 1):
        Process(f"node{node}", [*wrapper, BINARY, "server", "--config", WORK / f"cluster/node{node}.toml"], ENVIRONMENT)
    flotilla("cluster health --wait")


def add_and_use(name: str) -> Application:
    print(flotilla(f"user add {name} --app {name}. --out {name}"))
    application = Application(WORK / name)
    uses = [application.use_kafka, application.use_amqp, application.use_redis, application.use_nats]
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda use: use(), uses))
    return application


def topics_in(vhost: str) -> dict[str, str]:
    return {queue["name"]: queue["topic"] for queue in json.loads(flotilla(f"queue ls --vhost {vhost} -o json"))}


def two_applications() -> Application:
    shop, mail = add_and_use("shop"), add_and_use("mail")
    missing = json.loads(flotilla("acl missing -o json"))
    assert missing == [], missing

    # A name with the other application's prefix gives that application no access.
    shop.declare_queue("mail.outbox")
    topics = topics_in("shop") | topics_in("/")
    logs = ["jobs", "history", "mail.outbox", "PARCELS", "KV_settings", "shop.visits:eu"]
    for topic in ["shop.orders", *(topics[log] for log in logs)]:
        mail.check_topic_is_denied(topic)
    mail.check_names_are_denied("shop")
    mail.check_vhost_is_denied("shop")
    mail.check_vhost_is_denied("/")
    mail.check_queue_does_not_adopt("shop.orders")
    mail.check_queue_does_not_adopt(topics["jobs"])
    mail.check_data()
    mail.delete_logs_of_vhost()
    shop.check_data()

    # `user add` prints this way to share a queue.
    flotilla(f"acl allow shop read,write --topic {topics['jobs']}")
    assert set(shop.records(topics["jobs"])) == {b"shop"}
    return shop


def loopback() -> None:
    listeners = enumerate(LISTENERS, int(os.environ["FIRST_PORT"]))
    start_cluster({f"127.0.0.{n}": [] for n in (1, 2, 3)}, [f"--{name}-port={port}" for port, name in listeners])
    two_applications()


def namespaces() -> None:
    producer = kafka_program("org.apache.kafka.tools.ConsoleProducer", "-Xmx128m")
    isolate()
    wrappers = {}
    for host in map(add_host, (1, 2, 3)):
        (WORK / host).mkdir()
        # `ip netns exec` gives the process its own mounts.
        script = 'mount --bind "$0" /var/lib && exec "$@"'
        wrappers[host] = ["ip", "netns", "exec", host, "sh", "-c", script, WORK / host]

    start_cluster(wrappers)
    shop = two_applications()
    run(*producer, "--sync", "--bootstrap-server", shop.env["KAFKA_BROKERS"],
        "--command-config", WORK / "shop/kafka.properties", "--topic", "shop.orders", input="java\n")
    assert shop.records("shop.orders") == [b"shop", b"java"]


if __name__ == "__main__":
    with session(TIMEOUT_S):
        {"loopback": loopback, "namespaces": namespaces}[sys.argv[1]]()

"""`flotilla dev` with --apply, --listen and --secure, on loopback. FLOTILLA_PORT is the first of 21 free ports."""

import asyncio
import json
import os
import re
import signal
import socket
import ssl
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from decimal import Decimal
from pathlib import Path

import nats
import pika
import redis
from common import forward
from confluent_kafka import Consumer, Producer
from testbed import BINARY, REPOSITORY, WORK, run, succeeds

CLIENT_LISTENERS = ["kafka", "amqp", "redis", "nats", "admin"]
DELAY = "group.initial.rebalance.delay.ms"
FILE = WORK / "flotilla.toml"
LOCALHOST, ALIAS = "127.0.0.1", "127.0.0.2"


def example(language: str) -> str:
    """The manual's first code block in that language."""
    return re.findall(f"```{language}\n(.*?)```", (REPOSITORY / "docs/develop/testing.md").read_text(), re.S)[0]


def is_open(host: str, port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0


def use_example(host: str, ports: dict[str, int], ca: str | None = None, password: str | None = None) -> list[str]:
    """Uses the objects of the manual's file through all four protocols. Returns the advertised Kafka addresses."""
    tls = ssl.create_default_context(cafile=ca) if ca else None
    user = "admin" if ca else None

    login = pika.PlainCredentials(user or "guest", password or "guest")
    amqp = pika.ConnectionParameters(host, ports["amqp"], "/", login, ssl_options=tls and pika.SSLOptions(tls, host))
    with pika.BlockingConnection(amqp) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.basic_publish("events", "order.paid", b"paid", mandatory=True)
        assert next(channel.consume("invoices", auto_ack=True, inactivity_timeout=30))[2] == b"paid"

    async def use_bucket() -> None:
        url = f"nats://{host}:{ports['nats']}"
        async with await nats.connect(url, tls=tls, user=user, password=password, allow_reconnect=False) as client:
            bucket = await client.jetstream(timeout=30).key_value("sessions")
            # Applications declare their buckets at every start.
            await client.jetstream(timeout=30).create_key_value(bucket="sessions")
            await bucket.put("ann", b"in")
            assert (await bucket.get("ann")).value == b"in"

    asyncio.run(use_bucket())

    with redis.Redis(host, ports["redis"], ssl=bool(ca), ssl_ca_certs=ca, username=user, password=password) as client:
        entry = client.xadd("visits", {"page": "home"})
        assert client.xrange("visits") == [(entry, {b"page": b"home"})]

    kafka = {"bootstrap.servers": f"{host}:{ports['kafka']}"}
    if ca:
        kafka |= {"security.protocol": "sasl_ssl", "ssl.ca.location": ca, "sasl.mechanism": "PLAIN"}
        kafka |= {"sasl.username": user, "sasl.password": password}
    producer = Producer(kafka)
    metadata = producer.list_topics(timeout=30)
    assert len(metadata.topics["orders"].partitions) == 3
    producer.produce("orders", b"one")
    assert producer.flush(30) == 0
    consumer = Consumer(kafka | {"group.id": "tests", "auto.offset.reset": "earliest"})
    consumer.subscribe(["orders"])
    assert consumer.poll(30).value() == b"one"
    consumer.close()
    return sorted(f"{broker.host}:{broker.port}" for broker in metadata.brokers.values())


def ports_of(node: int) -> dict[str, int]:
    first = int(os.environ["FLOTILLA_PORT"]) + node - 1
    return {name: first + 3 * index for index, name in enumerate([*CLIENT_LISTENERS, "peer", "mapped"])}


def command(options: str) -> list:
    ports = [f"--{name}-port={port}" for name, port in ports_of(1).items() if name != "mapped"]
    return [BINARY, "dev", "--data=data", *ports, *options.split()]


@contextmanager
def started(options: str) -> Iterator[subprocess.Popen]:
    with subprocess.Popen(command(options), cwd=WORK, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as dev:
        try:
            yield dev
        finally:
            dev.terminate()
            dev.wait(60)
    assert dev.returncode == 0


def expect(dev: subprocess.Popen, name: str) -> dict:
    event = json.loads(dev.stdout.readline())
    assert event["event"] == name, event
    return event


def fails(options: str, words: str) -> None:
    ended = subprocess.run(command(f"--nodes=1 {options}"), cwd=WORK, input="stop\n", capture_output=True, text=True)
    assert ended.returncode != 0 and not ended.stdout and words in ended.stderr, ended


def delay(admin: str, **options) -> str:
    return json.loads(run(BINARY, "cluster", "config", "get", DELAY, "--admin", admin, "-o", "json", **options))["value"]


def export_omits_a_binding_with_a_decimal(amqp_port: int, admin: str) -> None:
    with pika.BlockingConnection(pika.ConnectionParameters(ALIAS, amqp_port)) as connection:
        channel = connection.channel()
        channel.queue_bind("invoices", "amq.headers", arguments={"price": Decimal("1.5")})
        channel.queue_bind("invoices", "amq.headers", arguments={"currency": "EUR"})
    exported = subprocess.run([BINARY, "export", "--admin", admin], capture_output=True, text=True, check=True)
    assert "currency" in exported.stdout and "price" not in exported.stdout, exported
    assert "is not exported" in exported.stderr, exported


def applied() -> None:
    ports = ports_of(1)
    mapped = f"{LOCALHOST}:{ports['mapped']}"
    os.mkfifo(FILE)
    with started(f"--nodes=1 --apply={FILE.name} --listen={ALIAS} --insecure --advertise={mapped}") as dev:
        # The command opens the pipe once its node serves, and then waits for the contents.
        with FILE.open("w") as pipe:
            assert is_open(LOCALHOST, ports["peer"])
            assert not any(is_open(ALIAS, ports[name]) for name in CLIENT_LISTENERS)
            pipe.write(example("toml"))
        [node] = expect(dev, "ready")["nodes"]
        assert not is_open(ALIAS, ports["peer"])

        forward(socket.create_server((LOCALHOST, ports["mapped"])), (ALIAS, ports["kafka"]))
        assert use_example(ALIAS, ports) == [mapped]
        assert delay(node["admin"]) == "0"
        export_omits_a_binding_with_a_decimal(ports["amqp"], node["admin"])
        dev.stdin.write(b"restart 1\n")
        expect(dev, "restarted")
    fails("--secure", "created without --secure")


def secure() -> None:
    FILE.write_text(example("toml") + f'[cluster.configs]\n"{DELAY}" = "7"\n')
    with started(f"--secure --apply={FILE.name}") as dev:
        ready = expect(dev, "ready")
        files, admin = ready["credentials"], ready["nodes"][0]["admin"]
        password = Path(files["password_file"])
        assert password.stat().st_mode & 0o777 == 0o600
        assert len(use_example(LOCALHOST, ports_of(3), files["ca"], password.read_text().strip())) == 3
        assert not any(is_open(ALIAS, port) for port in ports_of(1).values())
        assert not succeeds(BINARY, "queue", "ls", "--admin", admin, "--ca", files["ca"])

        env = os.environ | {"FLOTILLA_CONTEXTS": files["contexts"]}
        run(BINARY, "user", "add", "shop", "--app", "shop.", "--out", WORK / "shop", env=env)
        assert f"{LOCALHOST}:{ports_of(1)['nats']}" in (WORK / "shop/app.env").read_text()
        new_password = run(BINARY, "user", "passwd", files["user"], "--admin", admin, env=env)

    fails("", "add --secure")
    with started(f"--secure --listen={ALIAS} --apply={FILE.name}") as dev:
        ready = expect(dev, "ready")
        admin = ready["nodes"][0]["admin"]
        assert ready["credentials"] == files and ALIAS in admin
        assert not is_open(ALIAS, ports_of(1)["peer"])
        assert delay(admin, env=env | {"FLOTILLA_PASSWORD": new_password}) == "7"
        assert not succeeds(BINARY, "queue", "ls", "--admin", admin, env=env), "the first password is valid again"


def mistakes() -> None:
    listen = f"--listen={ALIAS}"
    fails(listen, "--insecure")
    fails("--insecure", "--listen")
    fails(f"{listen} --insecure --secure", "cannot be used with")
    fails(f"{listen} --insecure --set=listeners.peer={ALIAS}:{ports_of(1)['peer']}", "cannot be combined")
    for options in ("--secure", f"--apply={FILE.name} --set=insecure=true"):
        fails(f"{options} --set=listeners.kafka_extra=far://{ALIAS}:{ports_of(1)['mapped']}", "requires --listen")
    fails("--apply=missing.toml", "missing.toml")
    FILE.write_text('[[topic]]\nname = "orders"\npartitons = 3\n')
    fails(f"--apply={FILE.name}", "flotilla.toml:3")


if __name__ == "__main__":
    # Opening the pipe and reading an event have no timeout of their own.
    signal.signal(signal.SIGALRM, signal.default_int_handler)
    signal.alarm(180)
    globals()[sys.argv[1]]()

"""Moves three applications that all use the name `orders` from Kafka, RabbitMQ and Redis into one cluster.

The commands are the code blocks of one section of docs/develop/migrate.md. Only the addresses and logins are added.
"""

import re
import subprocess
import textwrap
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

import pika
import redis

from kafka_sides import Side
from redis_sides import plain_client
from testbed import (BINARY, ENVIRONMENT, REPOSITORY, TIMEOUT_S, WORK, Flotilla, Process, new_path, run_scenarios,
                     scenario, session, until)
from testbed.brokers import Kafka, Rabbit, Redis

SECTION = "## Move several brokers into one cluster"
# What the guide for RabbitMQ asks for with a development cluster.
RABBIT_LOGINS = {"FLOTILLA_USER": "guest", "FLOTILLA_PASSWORD": "guest", "FLOTILLA_SOURCE_USER": "guest",
                 "FLOTILLA_SOURCE_PASSWORD": "guest", "SHOVEL_USER": "guest", "SHOVEL_PASSWORD": "guest",
                 "NO_USER_IDS": "1"}


class Manual:
    """Runs the section's code blocks in their order."""

    def __init__(self, flotilla: Flotilla, addresses: dict[str, str]) -> None:
        section = (REPOSITORY / "docs/develop/migrate.md").read_text().partition(SECTION)[2].partition("\n#")[0]
        for shown, address in addresses.items():
            section = section.replace(shown, address)
        self.blocks = [textwrap.dedent(block) for block in re.findall(r"```sh\n(.*?) *```", section, re.S)]
        programs = new_path("bin")
        programs.mkdir()
        (programs / "flotilla").symlink_to(BINARY)
        self.env = flotilla.client_env | {"PATH": f"{programs}:{ENVIRONMENT['PATH']}"}

    def follow(self, status: int = 0, env: dict[str, str] | None = None) -> str:
        """Returns the output of the next block, each of whose commands must exit with `status`."""
        return self.run(self.blocks.pop(0), status, env)

    def run(self, lines: str, status: int = 0, env: dict[str, str] | None = None) -> str:
        output = ""
        for line in lines.splitlines():
            if line.endswith("&"):
                Process("background", ["bash", "-c", f"exec {line.removesuffix('&')}"], self.env, may_exit=True)
                continue
            result = subprocess.run(["bash", "-c", line], env=ENVIRONMENT | self.env | (env or {}), cwd=WORK, text=True,
                                    stdin=subprocess.DEVNULL, capture_output=True, timeout=2 * TIMEOUT_S)
            output += result.stdout + result.stderr
            assert result.returncode == status, f"{line}: code {result.returncode}\n{output}"
        return output


def consume_topic(side: Side, last: int) -> list[int]:
    """What the group `billing` gets, up to the number `last`."""
    numbers: list[int] = []
    with closing(side.consumer("billing")) as consumer:
        consumer.subscribe(["orders"])

        def has_last() -> bool:
            numbers.extend(int(record.value()) for record in consumer.consume(100, 0.5) if not record.error())
            return last in numbers

        until(f"billing has read {last}", has_last)
    return numbers


@contextmanager
def amqp_channel(url: str) -> Iterator[Any]:
    with pika.BlockingConnection(pika.URLParameters(url)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("orders", durable=True)
        yield channel


def publish(url: str, numbers: range) -> None:
    with amqp_channel(url) as channel:
        for number in numbers:
            channel.basic_publish("", "orders", str(number))


def consume_queue(url: str) -> list[int]:
    numbers = []
    with amqp_channel(url) as channel:
        while (body := channel.basic_get("orders", auto_ack=True)[2]) is not None:
            numbers.append(int(body))
    return numbers


def consume_stream(client: redis.Redis, key: str, count: int) -> list[int]:
    [[_, entries]] = client.xreadgroup("mailers", "ann", {key: ">"}, count=count, noack=True)
    return [int(fields[b"v"]) for _, fields in entries]


@scenario
def each_application_gets_exactly_its_own_messages() -> None:
    kafka, rabbit, server, flotilla = Kafka(), Rabbit(), Redis(), Flotilla()
    node = flotilla.nodes[0]
    old_topic, new_topic = Side(kafka.kafka_config), Side(flotilla.kafka_config)
    old_queue, new_queue = f"{rabbit.url}/%2F", f"amqp://{node['amqp']}/shop"
    old_stream, new_stream = plain_client(server.address), plain_client(node["redis"])

    old_topic.create("orders")
    old_topic.write("orders", range(100, 105))
    old_topic.commit("billing", "orders", 2)
    publish(old_queue, range(200, 205))
    old_stream.xgroup_create("orders", "mailers", 0, mkstream=True)
    for number in range(300, 305):
        old_stream.xadd("orders", {"v": number})
    assert consume_stream(old_stream, "orders", 2) == [300, 301]

    manual = Manual(flotilla, {"kafka://kafka1:9092": kafka.url, "redis://old:6379": server.url,
                               "amqp://rabbit/%2F": f"{old_queue} --source-http {rabbit.management}"})
    assert "The names were compared" in manual.follow()
    until("the lag is small", lambda: ": lag 0" in flotilla.cli("migrate", "status"))
    manual.follow()
    new_topic.write("orders", [105])

    assert "Name clash: orders in Flotilla belongs to the migration from kafka" in manual.follow(1, RABBIT_LOGINS)
    manual.follow(env=RABBIT_LOGINS)
    manual.follow(env=RABBIT_LOGINS)
    until("RabbitMQ has no messages",
          lambda: "0 in RabbitMQ, 5 in Flotilla" in manual.run("bash shop.sh status", env=RABBIT_LOGINS))
    manual.follow(env=RABBIT_LOGINS)
    publish(new_queue, range(205, 206))

    assert "Name clash: orders in Flotilla belongs to the migration from kafka" in manual.follow(1)
    manual.follow()
    new_stream.xadd("mail-orders", {"v": 305})

    manual.follow()
    assert not manual.blocks and "there is no migration" in flotilla.cli("migrate", "status")
    assert consume_topic(new_topic, 105) == list(range(102, 106))
    assert new_topic.numbers("orders") == list(range(100, 106))
    assert consume_queue(new_queue) == list(range(200, 206))
    assert consume_stream(new_stream, "mail-orders", 100) == list(range(302, 306))
    assert set(old_topic.admin.list_topics(timeout=TIMEOUT_S).topics) == {"orders", "__consumer_offsets"}


with session():
    run_scenarios()

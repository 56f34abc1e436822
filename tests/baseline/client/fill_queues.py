"""Queues with messages in every state, exchanges of every type, bindings between them, policies, and a second virtual host."""

from typing import Any
from urllib.parse import quote

import pika
from pika.adapters.blocking_connection import BlockingChannel

from cluster import amqp, eventually, holds, http
from fill_topics import append, batch, create, some

YEAR_MS = 365 * 24 * 60 * 60 * 1000
NEVER_MS = 10 * YEAR_MS


def publish(channel: BlockingChannel, exchange: str, key: str, body: str, **properties: Any) -> None:
    """Publishes with a confirm; what no queue gets is an error."""
    channel.basic_publish(exchange, key, body.encode(), pika.BasicProperties(**properties), mandatory=True)


def queue(channel: BlockingChannel, name: str, **arguments: Any) -> str:
    """Declares a queue; the names of its arguments lack their `x-`, and have `_` for `-`."""
    named = {"x-" + key.replace("_", "-"): value for key, value in arguments.items()}
    channel.queue_declare(name, durable=True, arguments=named)
    return name


def standing(name: str, vhost: str = "/") -> dict[str, int]:
    """How many messages of a queue are what, as its leader tells."""
    rows = http("GET", "/v1/queues")
    found = next(row["standing"] for row in rows if (row["vhost"], row["name"]) == (vhost, name))
    holds(found, f"the leader of {name} does not answer")
    return found["counts"]


def await_standing(name: str, **wanted: int) -> None:
    """Waits until a queue stands as it shall: what became of messages is told to nobody."""

    def check() -> None:
        found = standing(name)
        holds(all(found[key] == value for key, value in wanted.items()), f"{name}: {found}, not {wanted}")

    eventually(check)


def take(channel: BlockingChannel, name: str, count: int) -> list[int]:
    """Gets so many messages; gives their delivery tags."""

    def one() -> int:
        method, _, _ = channel.basic_get(name)
        holds(method, f"{name} is empty")
        return method.delivery_tag

    return [eventually(one) for _ in range(count)]


def settled(channel: BlockingChannel) -> None:
    """Acknowledged out of order, returned, and left alone."""
    queue(channel, "orders")
    for number in range(20):
        publish(channel, "", "orders", f"order {number}", message_id=f"id-{number}", headers={"n": number, "t": [1, {"a": True}]})
    tags = take(channel, "orders", 12)
    for place in (0, 1, 4, 5, 7, 11):
        channel.basic_ack(tags[place])
    for place in (2, 8):
        channel.basic_nack(tags[place], requeue=True)
    for place in (3, 6, 9, 10):
        channel.basic_nack(tags[place], requeue=False)
    await_standing("orders", ready=10, unacked=0)


def timed(channel: BlockingChannel) -> None:
    """Messages that wait, that expire, that failed and come later, and with priorities."""
    channel.exchange_declare("later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "direct"})
    queue(channel, "delayed")
    channel.queue_bind("delayed", "later", "d")
    for number in range(3):
        publish(channel, "later", "d", f"in years {number}", headers={"x-delay": YEAR_MS * (number + 1)})
    queue(channel, "expiring", message_ttl=NEVER_MS, expires=NEVER_MS, max_length=100, max_length_bytes=1 << 20, overflow="reject-publish")
    publish(channel, "", "expiring", "by the queue")
    publish(channel, "", "expiring", "by itself", expiration=str(YEAR_MS))
    queue(channel, "retried", delayed_retry_min=YEAR_MS, delayed_retry_max=NEVER_MS, delivery_limit=5)
    for number in range(3):
        publish(channel, "", "retried", f"retried {number}")
    for tag in take(channel, "retried", 2):
        channel.basic_nack(tag, requeue=True)
    await_standing("retried", ready=1, delayed=2)
    queue(channel, "ranked", max_priority=9)
    for number in range(6):
        publish(channel, "", "ranked", f"rank {number}", priority=number * 3 % 10)


def buried(channel: BlockingChannel) -> None:
    """Dead letters that arrived, by rejection, by length and by failures."""
    queue(channel, "graves")
    queue(channel, "dying", dead_letter_exchange="", dead_letter_routing_key="graves", delivery_limit=1, max_length=6)
    for number in range(8):
        publish(channel, "", "dying", f"mortal {number}", correlation_id=str(number))
    await_standing("graves", ready=2)
    for tag in take(channel, "dying", 2):
        channel.basic_reject(tag, requeue=False)
    for _ in range(2):
        channel.basic_nack(take(channel, "dying", 1)[0], requeue=True)
    await_standing("graves", ready=5)


def once(channel: BlockingChannel) -> None:
    """Keys of messages that came, and shall come once."""
    queue(channel, "once", dedup_window=NEVER_MS)
    for key in ("a", "b", "a"):
        publish(channel, "", "once", f"message {key}", message_id=key)
    publish(channel, "", "once", "with a number", headers={"x-dedup-key": 7})
    await_standing("once", ready=3)


def exchanges(channel: BlockingChannel) -> None:
    """Every type, bound to queues and to one another."""
    queue(channel, "bound", single_active_consumer=True, consumer_timeout=60_000, max_rate=1_000, queue_type="quorum")
    channel.exchange_declare("rest", "fanout", durable=True)
    for kind, arguments in (("direct", {"alternate-exchange": "rest"}), ("topic", {}), ("fanout", {}), ("headers", {})):
        channel.exchange_declare(f"by-{kind}", kind, durable=True, arguments=arguments)
    channel.exchange_declare("by-hash", "x-consistent-hash", durable=True, arguments={"hash-header": "customer"})
    channel.exchange_declare("inside", "direct", durable=False, auto_delete=True, internal=True)
    channel.queue_bind("bound", "rest")
    channel.queue_bind("bound", "by-direct", "key")
    channel.queue_bind("bound", "by-topic", "ships.*.#")
    channel.queue_bind("bound", "by-hash", "3")
    channel.queue_bind("bound", "by-headers", "", {"x-match": "any", "colour": "red", "size": 7})
    channel.queue_bind("bound", "inside", "in")
    channel.exchange_bind("by-topic", "by-fanout")
    channel.exchange_bind("inside", "by-direct", "in")
    publish(channel, "by-direct", "key", "direct")
    publish(channel, "by-direct", "nowhere", "by the alternate exchange")
    publish(channel, "by-fanout", "ships.red.1", "through two exchanges")
    publish(channel, "by-headers", "", "by its colour", headers={"colour": "red"})
    publish(channel, "by-hash", "", "by its hash", headers={"customer": "7"})
    publish(channel, "by-direct", "in", "through an internal exchange")
    await_standing("bound", ready=6)


def elsewhere(channel: BlockingChannel) -> None:
    """A queue on a topic that was there, one of a name that no topic may have, policies, and another virtual host."""
    create("shared", 1)
    append("shared", 0, batch(some(2, 0, 2, "of Kafka")))
    queue(channel, "shared")
    publish(channel, "", "shared", "of AMQP", content_type="text/plain", timestamp=1_700_000_000)
    queue(channel, "größe / 1")
    publish(channel, "", "größe / 1", "of a name that is none of a topic")
    policies = {"short": ("^or", 5, {"max-length": 10_000}), "low": (".*", -1, {"delivery-limit": 30})}
    for name, (pattern, priority, definition) in policies.items():
        http("POST", "/v1/policies", {"name": name, "pattern": pattern, "priority": priority, "definition": definition})
    http("POST", "/v1/vhosts", {"name": "ships"})
    connection = eventually(lambda: amqp("ships"))
    other = connection.channel()
    other.confirm_delivery()
    queue(other, "orders")
    publish(other, "", "orders", "of another virtual host")
    connection.close()


def stream(channel: BlockingChannel, name: str = "stream") -> None:
    """A queue of the type `stream`, which is an ordinary queue while streams are off: what was acknowledged stays settled."""
    queue(channel, name, queue_type="stream")
    for number in range(6):
        publish(channel, "", name, f"event {number}")
    tags = take(channel, name, 3)
    channel.basic_ack(tags[0])
    channel.basic_nack(tags[1], requeue=True)
    channel.basic_ack(tags[2])
    await_standing(name, ready=4, unacked=0)


def changed() -> None:
    """Things of the topology that were there and are gone."""
    http("POST", "/v1/vhosts", {"name": "short-lived"})
    http("DELETE", "/v1/vhosts/short-lived", {})
    http("POST", "/v1/policies", {"name": "short-lived", "pattern": "x", "definition": {"max-length": 1}})
    http("DELETE", "/v1/policies/short-lived", {})
    http("POST", "/v1/queues", {"name": "short-lived"})
    http("POST", "/v1/exchanges", {"name": "short-lived", "type": "direct"})
    binding = {"source": "short-lived", "destination": "short-lived", "key": "k"}
    http("POST", "/v1/bindings", binding)
    http("DELETE", "/v1/bindings", binding)
    for kind in ("exchanges", "queues"):
        http("DELETE", f"/v1/{kind}/{quote('short-lived')}", {})


def queues() -> None:
    connection = eventually(amqp)
    channel = connection.channel()
    channel.confirm_delivery()
    for kind in (settled, timed, buried, once, exchanges, elsewhere, stream):
        kind(channel)
    connection.close()
    changed()

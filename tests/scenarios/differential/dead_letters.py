"""Scripts for TTLs, length limits, delivery limits and the dead letters that they cause."""

from typing import Any

from pika.spec import Basic, Queue

from client import Client, script, script_for_each_queue_type


def declare_with_dead_letters(c: Client, **arguments: Any) -> None:
    """Declares the queue `q`, and consumes its dead letters."""
    c.declare("dead")
    c.consume("dead", no_ack=True)
    c.declare("q", dead_letter_exchange="", dead_letter_routing_key="dead", **arguments)


@script_for_each_queue_type
def rejection(c: Client, kind: str) -> None:
    declare_with_dead_letters(c, queue_type=kind)
    c.publish("q", expiration="600000", priority=1, headers={"own": 1, "CC": ["a"], "BCC": ["b"]})
    c.get("q")
    c.send(Basic.Reject(1, requeue=False))
    c.listen(1)


@script
def original_routing_keys(c: Client) -> None:
    c.declare("q", dead_letter_exchange="amq.direct", message_ttl=0)
    for key in ["q", "copy", "blind"]:
        c.declare(f"dead-{key}")
        c.send(Queue.Bind(0, f"dead-{key}", "amq.direct", key))
    c.publish("q", headers={"CC": ["copy"], "BCC": ["blind"]})
    c.consume("dead-q")
    c.listen(1)
    c.count("dead-copy", "dead-blind")


@script
def routing_by_death_headers(c: Client) -> None:
    c.declare("q", dead_letter_exchange="amq.headers", message_ttl=0)
    c.declare("dead")
    c.send(Queue.Bind(0, "dead", "amq.headers", arguments={"x-match": "all-with-x", "x-last-death-reason": "expired"}))
    c.consume("dead")
    c.publish("q")
    c.listen(1)


@script_for_each_queue_type
def expiration(c: Client, kind: str) -> None:
    declare_with_dead_letters(c, queue_type=kind, message_ttl=200)
    for expiration in [None, "0", "600000"]:
        c.publish("q", expiration=expiration)
        c.listen(1)


@script
def expiration_behind_the_head(c: Client) -> None:
    c.declare("q")
    c.publish("q")
    c.publish("q", expiration="1")
    c.count("q")


@script_for_each_queue_type
def drop_head(c: Client, kind: str) -> None:
    declare_with_dead_letters(c, queue_type=kind, max_length=2, max_length_bytes=5)
    c.publish("q", b"1", b"2", b"3", b"45678")
    c.listen(3)
    c.get("q", "q")


@script_for_each_queue_type
def reject_publish(c: Client, kind: str) -> None:
    c.declare("q", queue_type=kind, max_length=1, overflow="reject-publish")
    c.publish("q", b"1", b"2")


@script
def reject_publish_dlx(c: Client) -> None:
    declare_with_dead_letters(c, max_length=1, overflow="reject-publish-dlx")
    c.publish("q", b"1", b"2")
    c.listen(1)


@script
def overflow_with_priorities(c: Client) -> None:
    c.declare("q", max_length=1, max_priority=5)
    c.publish("q", priority=1)
    c.publish("q", priority=2)
    c.count("q")
    c.get("q")


@script
def delivery_limit(c: Client) -> None:
    declare_with_dead_letters(c, queue_type="quorum", delivery_limit=0)
    c.publish("q")
    c.get("q")
    c.send(Basic.Reject(1))
    c.listen(1)


@script
def retry_loop(c: Client) -> None:
    c.declare("work", dead_letter_exchange="", dead_letter_routing_key="wait")
    c.declare("wait", dead_letter_exchange="", dead_letter_routing_key="work", message_ttl=10)
    c.publish("work")
    c.consume("work")
    for tag in [1, 2]:
        c.listen(1)
        c.send(Basic.Nack(tag, requeue=False))
    c.listen(1)


@script
def cycle_without_a_rejection(c: Client) -> None:
    c.declare("a", dead_letter_exchange="", dead_letter_routing_key="b", max_length=0)
    c.declare("b", dead_letter_exchange="amq.fanout", message_ttl=10)
    c.declare("dead")
    c.send(Queue.Bind(0, "a", "amq.fanout"), Queue.Bind(0, "dead", "amq.fanout"))
    c.consume("dead")
    c.publish("a")
    c.listen(1)


@script
def deaths_from_a_publisher(c: Client) -> None:
    declare_with_dead_letters(c, message_ttl=0)
    c.publish("q", headers={"x-death": [{"queue": "q", "reason": "expired", "count": 5}]})
    c.listen(1)

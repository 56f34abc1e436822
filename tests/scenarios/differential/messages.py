"""Scripts that publish, consume and acknowledge messages."""

from pika.spec import Basic, Channel, Queue, Tx

from client import Client, script, script_for_each_queue_type
from frames import Field

# The field types that have a fixed size in bytes.
SIZES = {"t": 1, "b": 1, "B": 1, "s": 2, "u": 2, "I": 4, "i": 4, "l": 8, "f": 4, "d": 8, "D": 5, "T": 8}


@script_for_each_queue_type
def properties(c: Client, kind: str) -> None:
    c.declare("q", queue_type=kind)
    headers: dict[str, object] = {letter: Field(letter, (1).to_bytes(size, "big")) for letter, size in SIZES.items()}
    headers |= {"S": "ü", "x": b"\xff", "A": [1, "a", []], "F": {"a": {}}, "V": None, "x-own": 1}
    c.publish("q", content_type="a", content_encoding="b", headers=headers, delivery_mode=2, priority=4, type="c",
              correlation_id="d", reply_to="e", expiration="600000", message_id="f", timestamp=1, user_id="guest",
              app_id="g", cluster_id="h")
    c.publish("q", b"", bytes(200_000))
    c.publish("q", headers={}, content_type="", delivery_mode=1, timestamp=0)
    c.get("q", "q", "q", "q")


@script
def header_order(c: Client) -> None:
    c.declare("q")
    c.publish("q", headers={"b": 1, "a": 2})
    c.get("q")
    c.note("the order of the headers", list(c.properties.headers))


@script
def rejected_publishes(c: Client) -> None:
    c.publish("q", exchange="missing")
    c.publish("q", user_id="other")
    for expiration in ["soon", "-1", "", "1.5", "315360000001"]:
        c.publish("q", expiration=expiration)
    c.publish("q", headers={"CC": "q"})
    c.publish("q", headers={"BCC": 1})
    c.publish("q", bytes((16 << 20) + 1))


@script
def returns_and_copies(c: Client) -> None:
    c.declare("q", "copy", "blind")
    c.publish("missing")
    c.publish("missing", mandatory=True, expiration="5", headers={"CC": ["a"], "BCC": ["b"]})
    c.publish("q", mandatory=True, headers={"CC": ["copy", "q", 1], "BCC": ["blind"]})
    c.publish("missing", mandatory=True, headers={"BCC": ["blind"]})
    c.get("q", "q", "copy", "blind", "blind")


@script
def direct_reply_to(c: Client) -> None:
    pseudo_queue = "amq.rabbitmq.reply-to"
    c.declare("q")
    c.publish("q", reply_to=pseudo_queue)
    c.consume(pseudo_queue)
    c.consume(pseudo_queue, no_ack=True)
    c.publish("q", reply_to=pseudo_queue)
    server = c.another()
    server.get("q")
    server.publish(server.properties.reply_to, b"reply")
    c.listen(1)
    c.consume(pseudo_queue, "second", no_ack=True)


@script_for_each_queue_type
def consumers(c: Client, kind: str) -> None:
    c.consume("q")
    c.declare("q", queue_type=kind)
    c.publish("q", b"1", b"2")
    c.consume("q", "", no_ack=True)
    c.listen(2)
    c.consume("q", nowait=True)
    c.count("q")
    c.send(Basic.Cancel("c"), Basic.Cancel("unknown"))
    c.consume("q")
    c.consume("q")
    c.consume("q", arguments={"x-priority": "high"})


@script_for_each_queue_type
def exclusive_consumers(c: Client, kind: str) -> None:
    c.declare("q", queue_type=kind)
    c.consume("q", exclusive=True)
    c.another().consume("q")


@script_for_each_queue_type
def choice_of_consumer(c: Client, kind: str) -> None:
    c.declare("ranked", queue_type=kind)
    c.declare("single", queue_type=kind, single_active_consumer=True)
    c.consume("ranked", "low")
    c.consume("ranked", "high", arguments={"x-priority": 1})
    c.publish("ranked", b"1", b"2")
    c.listen(2)
    c.consume("single", "first", no_ack=True)
    c.consume("single", "second", no_ack=True)
    c.publish("single", b"3", b"4")
    c.listen(2)
    c.send(Basic.Cancel("first"))
    c.publish("single", b"5")
    c.listen(1)
    c.get("single")


@script_for_each_queue_type
def cancel_notification(c: Client, kind: str) -> None:
    unaware = c.another()
    unaware.capabilities = {}
    c.declare("q", queue_type=kind)
    c.consume("q")
    unaware.consume("q")
    c.send(Queue.Delete(queue="q"))
    c.listen(1)
    unaware.listen()


@script_for_each_queue_type
def prefetch(c: Client, kind: str) -> None:
    c.declare("q", queue_type=kind)
    c.publish("q", b"1", b"2", b"3", b"4", b"5")
    c.send(Basic.Qos(prefetch_count=2))
    c.consume("q")
    c.listen(2)
    c.send(Basic.Ack(2))
    c.listen(1)
    c.get("q")
    c.send(Basic.Cancel("c"), Basic.Ack(3, multiple=True))
    c.count("q")


@script
def prefetch_changes(c: Client) -> None:
    c.declare("q")
    c.publish("q", b"1", b"2", b"3")
    c.send(Basic.Qos(prefetch_count=1))
    c.consume("q")
    c.listen(1)
    c.send(Basic.Qos(prefetch_count=2))
    c.listen()
    c.close_channel()
    c.declare("shared")
    c.publish("shared", b"1", b"2")
    c.send(Basic.Qos(prefetch_count=1, global_qos=True))
    c.consume("shared")
    c.listen(1)


@script
def delivery_tags(c: Client) -> None:
    c.send(Basic.Ack(1), Basic.Ack(0), Basic.Ack(0, True), Basic.Nack(0, True), Basic.Nack(1, True), Basic.Reject(1))
    for number, last in enumerate([Basic.Ack(2), Basic.Ack(2, True), Basic.Ack(4, True), Basic.Ack(3, True)]):
        queue = f"q{number}"
        c.declare(queue)
        c.publish(queue, b"1", b"2", b"3")
        c.get(queue, queue, queue)
        c.send(Basic.Ack(2), last)
        c.close_channel()
        c.count(queue)


@script_for_each_queue_type
def redelivery(c: Client, kind: str) -> None:
    for queue, requeue in [("reject", Basic.Reject(1)), ("nack", Basic.Nack(1)), ("recover", Basic.Recover(True)),
                           ("close", Channel.Close(200, "", 0, 0))]:
        c.declare(queue, queue_type=kind)
        c.publish(queue)
        c.get(queue)
        c.send(requeue)
        c.count(queue)
        c.get(queue, no_ack=True)
        c.close_channel()


@script
def order_after_requeue(c: Client) -> None:
    c.declare("q")
    c.publish("q", b"1", b"2", b"3", b"4")
    c.get("q", "q", "q")
    c.send(Basic.Reject(3), Basic.Nack(2, multiple=True))
    c.count("q")
    c.consume("q")
    c.listen(4)
    c.drop()
    c.count("q")


@script_for_each_queue_type
def priorities(c: Client, kind: str) -> None:
    c.declare("q", queue_type=kind, **({"max_priority": 5} if kind == "classic" else {}))
    for priority in [1, None, 5, 0, 200, 3, 31]:
        c.publish("q", priority=priority)
    c.consume("q")
    c.listen(7)


@script
def transactions(c: Client) -> None:
    c.confirms = False
    c.declare("q")
    c.send(Tx.Select())
    c.publish("q", b"rolled back")
    c.send(Tx.Rollback())
    c.publish("q", b"1", b"2")
    c.publish("missing", mandatory=True)
    c.count("q")
    c.send(Tx.Commit())
    c.get("q", "q")
    c.send(Basic.Ack(1), Tx.Rollback(), Basic.Ack(1), Basic.Reject(2))
    c.count("q")
    c.send(Tx.Commit())
    c.count("q")
    c.get("q")
    c.send(Basic.Ack(3))
    c.close_channel()
    c.count("q")
    c.declare("full", max_length=0, overflow="reject-publish")
    c.send(Tx.Select())
    c.publish("full")
    c.send(Tx.Commit())

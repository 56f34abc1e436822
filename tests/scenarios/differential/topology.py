"""Scripts that declare, bind, purge and delete queues and exchanges."""

from pika.spec import Basic, Exchange, Queue

from client import Client, script, script_for_each_queue_type


def bind(c: Client, exchange: str, queue: str, key: str = "", arguments: dict[str, object] | None = None) -> None:
    c.declare(queue)
    c.send(Queue.Bind(queue=queue, exchange=exchange, routing_key=key, arguments=arguments))


@script
def queue_declarations(c: Client) -> None:
    c.send(Queue.Declare(queue="q", passive=True), Queue.Purge(), Queue.Declare(queue="q", durable=True, nowait=True))
    c.declare("q", "amq.q", "line\nbreak")
    c.send(Queue.Declare(queue="q", passive=True, exclusive=True, arguments={"x-max-length": 1}), Queue.Purge())
    c.send(Queue.Declare(queue="q", durable=True, auto_delete=True), Queue.Declare(queue="q", exclusive=True))
    c.declare("q", max_length=1)
    c.declare("q", queue_type="classic", unknown=1)
    c.declare("q", queue_type="quorum")
    c.send(Queue.Declare(queue="transient"))


@script
def invalid_queue_arguments(c: Client) -> None:
    arguments = [("message_ttl", -1), ("message_ttl", "1"), ("expires", 0), ("max_length", -1), ("overflow", "none"),
                 ("max_length_bytes", "1"), ("max_priority", 256), ("queue_type", "none"), ("dead_letter_exchange", 1),
                 ("dead_letter_routing_key", "key"), ("single_active_consumer", 1)]
    for number, (name, value) in enumerate(arguments):
        c.declare(f"q{number}", **{name: value})


@script
def options_of_other_queue_types(c: Client) -> None:
    quorum = {"x-queue-type": "quorum"}
    c.send(Queue.Declare(queue="a", durable=True, exclusive=True, arguments=quorum),
           Queue.Declare(queue="b", durable=True, auto_delete=True, arguments=quorum),
           Queue.Declare(queue="c", arguments=quorum))
    c.declare("d", queue_type="quorum", max_priority=5)
    c.declare("e", queue_type="classic", delivery_limit=5)


@script
def exclusive_queues(c: Client) -> None:
    c.send(Queue.Declare(exclusive=True), Basic.Get(), Queue.Declare(queue="q", exclusive=True))
    c.send(Queue.Declare(queue="q", exclusive=True, durable=True), Queue.Declare(queue="q", durable=True))
    other = c.another()
    other.send(Queue.Declare(queue="q", passive=True), Queue.Declare(queue="q", exclusive=True), Basic.Get(queue="q"),
               Basic.Consume(queue="q"), Queue.Purge(queue="q"), Queue.Delete(queue="q"),
               Queue.Bind(queue="q", exchange="amq.direct"), Queue.Unbind(queue="q", exchange="amq.direct"))
    other.publish("q", mandatory=True)
    c.close()
    other.count("q")


@script
def temporary_queues(c: Client) -> None:
    c.send(Queue.Declare(queue="q", durable=True, auto_delete=True), Basic.Get())
    c.consume("q", "first")
    c.consume("q", "second")
    c.send(Basic.Cancel("first"))
    c.count("q")
    c.send(Basic.Cancel("second"))
    c.count("q")


@script_for_each_queue_type
def purge_and_delete(c: Client, kind: str) -> None:
    c.send(Queue.Purge(queue="q"), Queue.Delete(queue="q"))
    c.declare("q", queue_type=kind)
    c.publish("q", b"1", b"2", b"3")
    c.get("q")
    c.send(Queue.Purge(queue="q"), Basic.Reject(1))
    c.publish("q", b"4", b"5")
    c.get("q")
    c.count("q")
    c.send(Queue.Delete(queue="q"), Basic.Ack(2))


@script_for_each_queue_type
def conditional_deletion(c: Client, kind: str) -> None:
    c.declare("full", "used", queue_type=kind)
    c.publish("full")
    c.send(Queue.Delete(queue="full", if_empty=True))
    c.consume("used")
    c.send(Queue.Delete(queue="used", if_unused=True))


@script
def exchange_declarations(c: Client) -> None:
    c.send(Exchange.Declare(exchange="x", passive=True, type="direct"), Exchange.Delete(exchange="x"))
    variants: list[dict[str, object]] = [
        {}, {"nowait": True}, {"type": "topic"}, {"type": "topic", "passive": True}, {"durable": True},
        {"auto_delete": True}, {"internal": True}, {"arguments": {"alternate-exchange": "y"}},
        {"arguments": {"unknown": 1}}, {"exchange": "y", "type": "none"}, {"exchange": ""},
        {"exchange": "", "passive": True}, {"exchange": "amq.x"}, {"exchange": "amq.direct"},
        {"exchange": "amq.direct", "durable": True}, {"exchange": "amq.match", "passive": True},
        {"exchange": "amq.rabbitmq.trace", "passive": True},
    ]
    for options in variants:
        c.send(Exchange.Declare(**{"exchange": "x", "type": "direct"} | options))
    bind(c, "x", "q")
    c.send(Exchange.Delete(exchange="x", if_unused=True))
    c.send(*(Exchange.Delete(exchange=name) for name in ["x", "", "amq.topic"]))


@script
def bindings(c: Client) -> None:
    c.declare("q")
    for queue, exchange in [("missing", "amq.direct"), ("q", "missing"), ("q", ""), ("q", "amq.direct")]:
        c.send(Queue.Bind(0, queue, exchange), Queue.Unbind(0, queue, exchange, "other"))
    for destination, source in [("missing", "amq.direct"), ("amq.direct", "missing"), ("", "amq.direct"),
                                ("amq.direct", "")]:
        c.send(Exchange.Bind(0, destination, source), Exchange.Unbind(0, destination, source))
    bind(c, "amq.headers", "q", arguments={"x-match": "none"})
    c.send(Exchange.Declare(0, "x", "direct", auto_delete=True), Queue.Declare(0, "q", True), Queue.Bind(exchange="x"))
    c.publish("q", exchange="x", mandatory=True)
    c.send(Queue.Unbind(0, "q", "x", "q"), Exchange.Declare(0, "x", "direct", passive=True))


@script
def topic_routing(c: Client) -> None:
    for pattern in ["#", "*", "a.*", "a.#", "#.b", "*.#.*", "", "a..b"]:
        bind(c, "amq.topic", "q", pattern)
        for key in ["", "a", "a.", "a.b", "a..b", "a.c.b"]:
            c.publish(key, exchange="amq.topic", mandatory=True)
        c.send(Queue.Unbind(0, "q", "amq.topic", pattern))


@script
def header_routing(c: Client) -> None:
    for match in ["all", "any", "all-with-x", "any-with-x"]:
        arguments = {"x-match": match, "a": 1, "b": None, "x-c": "1"}
        bind(c, "amq.headers", "q", arguments=arguments)
        for headers in [None, {"a": 1}, {"a": "1"}, {"b": 2}, {"a": 1, "b": 2}, {"x-c": "1"}]:
            c.publish("", exchange="amq.headers", mandatory=True, headers=headers)
        c.send(Queue.Unbind(0, "q", "amq.headers", "", arguments))


@script
def routing_between_exchanges(c: Client) -> None:
    c.send(Exchange.Declare(0, "inner", "fanout", internal=True),
           Exchange.Declare(0, "outer", "direct", arguments={"alternate-exchange": "amq.fanout"}),
           Exchange.Bind(0, "inner", "outer", "key"), Exchange.Bind(0, "outer", "inner"))
    bind(c, "inner", "q")
    bind(c, "outer", "q", "key")
    bind(c, "amq.fanout", "unrouted")
    c.publish("key", exchange="outer")
    c.publish("other", exchange="outer", mandatory=True)
    c.get("q", "q", "unrouted", "unrouted")
    c.publish("key", exchange="inner")

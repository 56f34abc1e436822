"""Channels at FLOTILLA_REDIS (host:port,...), by RESP2 and RESP3, with the publisher and its subscribers at different
nodes. But for the checks of `ONLY_HERE`, the program also passes against one Redis."""

import socket
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import redis

from plan import Mismatch, Report, eventually, expect
from redis_py import NODES, PATIENCE_S, connect, connect_cluster, fill, refused, unique

MESSAGES = 2_000


class Raw:
    """A connection that shows each reply and push. A list begins with the sign of its type."""

    def __init__(self, node: int, protocol: int) -> None:
        host, port = NODES[node % len(NODES)].rsplit(":", 1)
        self.socket = socket.create_connection((host, int(port)), PATIENCE_S)
        self.input = self.socket.makefile("rb")
        self.push = ">" if protocol == 3 else "*"
        self.ask(f"HELLO {protocol}")

    def send(self, *lines: str) -> None:
        self.socket.sendall("".join(f"{line}\r\n" for line in lines).encode())

    def ask(self, line: str) -> Any:
        self.send(line)
        return self.read()

    def read(self) -> Any:
        line = self.input.readline().decode()
        match line[:1], line[1:-2]:
            case ("_", _) | ("$" | "*", "-1"):
                return None
            case ":", number:
                return int(number)
            case "$", length:
                return self.input.read(int(length) + 2)[:-2].decode()
            case ("*" | ">" | "%") as sign, count:
                return [sign, *(self.read() for _ in range(int(count) * (2 if sign == "%" else 1)))]
            case "+" | "-", text:
                return text
        raise Mismatch(f"no reply: {line!r}")

    def pushes(self, line: str, *wanted: list[Any]) -> None:
        self.send(line)
        expect(line, [self.read() for _ in wanted], [[self.push, *push] for push in wanted])


def confirmations(protocol: int) -> int:
    client, other = Raw(0, protocol), connect(1)
    a, b, c = unique("a"), unique("b"), unique("c")
    client.pushes("UNSUBSCRIBE", ["unsubscribe", None, 0])
    client.pushes(f"SUBSCRIBE {a} {b} {a}", ["subscribe", a, 1], ["subscribe", b, 2], ["subscribe", a, 2])
    client.pushes(f"PSUBSCRIBE {a}*", ["psubscribe", f"{a}*", 3])
    client.pushes(f"SSUBSCRIBE {a}", ["ssubscribe", a, 1])

    expect("NUMSUB", other.pubsub_numsub(a, "nobody"), [(a, 1), ("nobody", 0)])
    expect("SHARDNUMSUB", other.pubsub_shardnumsub(a, b), [(a, 1), (b, 0)])
    expect("CHANNELS", (other.pubsub_channels(f"{b}*"), other.pubsub_shardchannels(f"{b}*")), ([b], []))
    expect("NUMPAT", (other.pubsub_numpat(), other.info("stats")["pubsub_patterns"]), (1, 1))
    expect("receivers", [other.publish(a, "1"), other.spublish(a, "2"), other.spublish(b, "3")], [2, 1, 0])
    client.pushes("", ["message", a, "1"], ["pmessage", f"{a}*", a, "1"], ["smessage", a, "2"])

    if protocol == 2:
        client.pushes("PING", ["pong", ""])
        expect("another command", client.ask("CLIENT ID")[:40], "ERR Can't execute 'client|id': only (P|S")
    else:
        expect("PING", client.ask("PING"), "PONG")
        expect("its own message", [client.ask(f"PUBLISH {b} 4"), client.read()], [1, [">", "message", b, "4"]])
    client.pushes(f"UNSUBSCRIBE {b} {b}", ["unsubscribe", b, 2], ["unsubscribe", b, 2])
    client.pushes("PUNSUBSCRIBE", ["punsubscribe", f"{a}*", 1])
    expect("after leaving", [other.publish(a + "x", "5"), other.publish(b, "5")], [0, 0])

    expect("RESET", [client.ask("RESET"), client.ask("PING")], ["RESET", "PONG"])
    eventually("after RESET", lambda: other.publish(a, "6") + other.spublish(a, "6"), 0)

    # The last message to `a` may still be on its way to this node.
    expect("QUIT", [client.ask(f"SUBSCRIBE {c}")[1], client.ask("QUIT")], ["subscribe", "OK"])
    eventually("after QUIT", lambda: other.publish(c, "7"), 0)
    return 20


def order(protocol: int) -> int:
    """The name is no UTF-8."""
    channel = unique("order").encode() + b"\xff\r\n"
    subscribers = [redis.Redis.from_url(f"redis://{node}", protocol=protocol).pubsub() for node in NODES]
    for subscriber in subscribers:
        subscriber.subscribe(channel)
        subscriber.get_message(timeout=PATIENCE_S)

    pipeline = connect(0, protocol).pipeline(transaction=False)
    for number in range(MESSAGES):
        pipeline.publish(channel, number)
    expect("receivers", set(pipeline.execute()), {len(NODES)})
    for subscriber in subscribers:
        got = [subscriber.get_message(timeout=PATIENCE_S) for _ in range(MESSAGES)]
        expect("messages", [(one["channel"], int(one["data"])) for one in got], [(channel, n) for n in range(MESSAGES)])
        subscriber.close()
    return MESSAGES


def beside_replies() -> int:
    """Messages arrive during a blocked read, and never inside a reply that is sent piece by piece."""
    client, other = Raw(0, 3), connect(1)
    channel, key = unique("beside"), unique("beside")
    fill(other, key, 10)
    client.ask(f"SUBSCRIBE {channel}")
    client.send(f"XREAD BLOCK 0 STREAMS {key} $")
    eventually("blocked", lambda: connect(0).info("clients")["blocked_clients"], 1)
    other.publish(channel, "blocked")
    client.pushes("", ["message", channel, "blocked"])
    other.xadd(key, {"a": "1"})
    expect("the read", client.read()[:2], ["%", key])

    # Each XADD waits for a commit, and so leaves time for the other publisher.
    commands = [f"PUBLISH {channel} own", f"XADD {key} * a 1", f"XRANGE {key} - +"] * 20
    with ThreadPoolExecutor() as pool:
        pool.submit(lambda: [other.publish(channel, "other") for _ in range(200)])
        client.send("MULTI", *commands, "EXEC")
        got = [client.read() for _ in range(len(commands) + 2 + 220)]
    [executed] = [one for one in got if one[0] == "*"]
    expect("EXEC", (len(executed) - 1, "'>'" in repr(executed)), (len(commands), False))
    other.delete(key)
    return 220


def slow_subscriber() -> int:
    """It is closed, while the publisher and another subscriber of its node go on."""
    channel, payload = unique("slow"), "x" * (1 << 20)
    slow, reading, publisher = Raw(1, 2), Raw(1, 2), connect(0)
    for client in (slow, reading):
        client.ask(f"SUBSCRIBE {channel}")
    for sent in range(100):
        receivers = publisher.publish(channel, payload)
        expect("a message", reading.read()[3] == payload, True)
        if receivers == 1:
            expect("closed", connect(1).info("stats")["client_output_buffer_limit_disconnections"], 1)
            return sent
    raise Mismatch("the subscriber that does not read is still there")


def large_message() -> int:
    """Its copies would exceed the memory of a node, at the publisher's and at another."""
    channel, payload = unique("large"), "0123456" * (1 << 20)
    subscribers = [Raw(number % 2, 2) for number in range(24)]
    for subscriber in subscribers:
        subscriber.ask(f"SUBSCRIBE {channel}")
    publisher = connect(0)
    expect("receivers", [publisher.publish(channel, text) for text in (payload, "next")], [len(subscribers)] * 2)
    for subscriber in subscribers:
        expect("whole and in order", [subscriber.read()[3] == payload, subscriber.read()[3]], [True, "next"])
    return len(subscribers)


def cluster_mode() -> int:
    channel, publisher, subscriber = unique("cluster"), connect_cluster(0), connect_cluster(1).pubsub()
    subscriber.ssubscribe(channel)
    eventually("SPUBLISH", lambda: publisher.spublish(channel, "1"), 1)
    eventually("smessage", lambda: (subscriber.get_sharded_message(timeout=1) or {}).get("data"), "1")
    expect("PUBLISH", publisher.publish(channel, "2"), 0)
    return 3


def bounds() -> int:
    client, channel = Raw(0, 3), unique("bounds")
    refused("must be at most 1024 bytes", connect().publish, "x" * 1_025, "1")
    expect("a long name", client.ask(f"SUBSCRIBE {channel} {'x' * 1_025}")[:3], "ERR")
    costly = " ".join(f"{number}{'*a' * 500}" for number in range(20))
    expect("costly patterns", "reached its subscription limit" in client.ask(f"PSUBSCRIBE {costly}"), True)
    client.pushes("UNSUBSCRIBE", ["unsubscribe", None, 0])
    return 3


ONLY_HERE = (cluster_mode, bounds)

if __name__ == "__main__":
    report = Report("redis-channels", redis.__version__)
    for protocol in (2, 3):
        for check in (confirmations, order):
            report.check(f"resp{protocol}-{check.__name__}", partial(check, protocol))
    for check in (beside_replies, slow_subscriber, large_message, *ONLY_HERE):
        report.check(check.__name__, check)
    report.finish()

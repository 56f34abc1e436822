"""Twenty workers of FLOTILLA_AMQP (amqp://host:port,...) on one queue with 1,000 keys. They fail at random, and note
every message that starts out of turn. Each line of input gets one line:
round COUNT: publishes so many messages for each key, and answers when a quarter is done;
doom NODE: the workers of a node that is about to be killed keep their messages and do nothing more;
drain: answers when all messages are done."""

import contextlib
import os
import random
import sys
import threading
import time
from collections.abc import Callable

import pika
from pika.adapters.blocking_connection import BlockingChannel
from pika.exceptions import AMQPError

NODES = os.environ["FLOTILLA_AMQP"].split(",")
QUEUE = "ordered"
WORKERS = 20
KEYS = 1_000
PATIENCE = 120
# A reject waits, and a nack does not.
ARGUMENTS = {"x-ordered-by": "header:key", "x-delayed-retry-type": "failed", "x-delayed-retry-min": 20}


def connect(node: int) -> BlockingChannel:
    return pika.BlockingConnection(pika.URLParameters(f"{NODES[node]}/%2F?heartbeat=0")).channel()


class Ledger:
    def __init__(self) -> None:
        self.lock = threading.Lock()
        # For each key: the message that started last, and whether its worker has acknowledged it.
        self.last = {key: (-1, True) for key in range(KEYS)}
        # The node of the worker that is busy with a key.
        self.busy: dict[int, int] = {}
        self.kills = [0] * len(NODES)
        self.doomed: int | None = None
        self.published = self.failures = self.busiest = 0
        self.faults: list[str] = []

    def start(self, key: int, number: int, node: int) -> None:
        last, is_done = self.last[key]
        if key in self.busy:
            self.faults.append(f"key {key}: {number} starts while {last} is worked on")
        elif number != last and not (number == last + 1 and is_done):
            self.faults.append(f"key {key}: {number} starts after {last}, done={is_done}")
        self.last[key] = (number, False)
        self.busy[key] = node
        self.busiest = max(self.busiest, len(self.busy))

    def end(self, key: int, number: int, is_done: bool) -> None:
        self.busy.pop(key, None)
        self.last[key] = (number, is_done)
        self.failures += not is_done

    def doom(self, node: int) -> None:
        self.doomed = node
        self.kills[node] += 1
        self.busy = {key: at for key, at in self.busy.items() if at != node}

    def done(self) -> int:
        return sum(number + is_done for number, is_done in self.last.values())

    def wait(self, holds: Callable[[], bool]) -> None:
        deadline = time.monotonic() + PATIENCE
        while time.monotonic() < deadline:
            with self.lock:
                if self.faults or holds():
                    return
            time.sleep(0.02)
        self.faults.append(f"only {self.done()} of {self.published * KEYS} messages are done")


def consume(ledger: Ledger, dice: random.Random) -> None:
    """Works until it drops its connection, with the messages that it has prefetched."""
    with ledger.lock:
        node = dice.choice([node for node in range(len(NODES)) if node != ledger.doomed])
        kills = ledger.kills[node]
    channel = connect(node)
    with channel.connection:
        channel.basic_qos(prefetch_count=5)
        for method, properties, body in channel.consume(QUEUE):
            key, number, luck = properties.headers["key"], int(body), dice.random()
            with ledger.lock:
                if ledger.kills[node] != kills:
                    continue
                ledger.start(key, number, node)
            time.sleep(dice.random() / 100)
            with ledger.lock:
                if ledger.kills[node] != kills:
                    continue
                ledger.end(key, number, is_done=luck >= 0.1)

            if luck >= 0.1:
                channel.basic_ack(method.delivery_tag)
            elif luck >= 0.05:
                channel.basic_nack(method.delivery_tag)
            elif luck >= 0.005:
                channel.basic_reject(method.delivery_tag)
            else:
                return


def work(ledger: Ledger, dice: random.Random) -> None:
    while True:
        with contextlib.suppress(AMQPError):
            consume(ledger, dice)


def publish(first: int, count: int) -> None:
    """A key's messages are neighbours, so that a queue without order gives them to several workers at once."""
    channel = connect(0)
    with channel.connection:
        for key in range(KEYS):
            for number in range(first, first + count):
                channel.basic_publish("", QUEUE, b"%d" % number, pika.BasicProperties(headers={"key": key}))


def main() -> None:
    channel = connect(0)
    with channel.connection:
        channel.queue_declare(QUEUE, durable=True, arguments=ARGUMENTS)
    ledger = Ledger()
    for seed in range(WORKERS):
        threading.Thread(target=work, args=(ledger, random.Random(seed)), daemon=True).start()

    for line in sys.stdin:
        match line.split():
            case ["round", count]:
                ledger.doomed = None
                quarter = (ledger.published + int(count) / 4) * KEYS
                publish(ledger.published, int(count))
                ledger.published += int(count)
                ledger.wait(lambda: ledger.done() >= quarter)
            case ["doom", node]:
                with ledger.lock:
                    ledger.doom(int(node) - 1)
            case _:
                ledger.wait(lambda: ledger.done() == ledger.published * KEYS)
        with ledger.lock:
            if ledger.faults:
                sys.exit("\n".join(ledger.faults[:20]))
            print(f"done={ledger.done()} failures={ledger.failures} busiest={ledger.busiest}", flush=True)


if __name__ == "__main__":
    main()

"""Consumers of FLOTILLA_AMQP (amqp://host:port,...) whose nodes stand still or restart, as its input says; answers each line with one:
declare QUEUE; hold QUEUE NODE: a consumer takes ten messages and keeps them, another one at the next node waits for more; told SECONDS: what both
know then; subscribe NODE: consumers of auto-delete queues; left: how many of these queues there are still."""

import os
import sys
import time

import pika
from pika.exceptions import ChannelClosedByBroker

NODES = os.environ["FLOTILLA_AMQP"].split(",")
MESSAGES = 10
SUBSCRIBERS = 6
# What a queue may take to be deleted.
GONE_WITHIN = 20


def connect(node):
    return pika.BlockingConnection(pika.URLParameters(NODES[(node - 1) % len(NODES)] + "/%2F"))


class Pair:
    """Who holds the messages of a queue, and who would like to have them."""

    def __init__(self, queue, node):
        self.held, self.taken, self.closed = [], [], 0
        self.holder, self.waiting = connect(node), connect(node + 1)
        channel = self.holder.channel()
        channel.basic_qos(prefetch_count=MESSAGES)
        channel._impl.add_on_close_callback(self._note_end)
        channel.basic_consume(queue, lambda _c, _m, _p, body: self.held.append(body))
        while len(self.held) < MESSAGES:
            self.holder.process_data_events(0.05)
        self.waiting.channel().basic_consume(queue, lambda _c, _m, _p, body: self.taken.append(body), auto_ack=True)

    def _note_end(self, _channel, why):
        self.closed = why.reply_code

    def told(self, seconds):
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            try:
                self.holder.process_data_events(0.05)
            except ChannelClosedByBroker:
                pass  # Noted; not every version of pika raises it here.
            self.waiting.process_data_events(0.05)
        return f"taken={len(self.taken)} closed={self.closed}"


def declare(queue):
    connection = connect(1)
    channel = connection.channel()
    channel.confirm_delivery()
    channel.queue_declare(queue, durable=True)
    for number in range(MESSAGES):
        channel.basic_publish("", queue, b"%d" % number)
    connection.close()
    return f"declared {queue}"


def subscribe(node):
    """The connection has to live as long as its node does."""
    connection = connect(node)
    channel = connection.channel()
    for number in range(SUBSCRIBERS):
        channel.queue_declare(f"subscriber-{node}-{number}", auto_delete=True)
        channel.basic_consume(f"subscriber-{node}-{number}", lambda *_: None)
    return connection


def left(node):
    """Waits until no queue is left, or the time is over."""
    end = time.monotonic() + GONE_WITHIN
    while True:
        names, connection = [], connect(node + 1)
        for number in range(SUBSCRIBERS):
            try:
                connection.channel().queue_declare(f"subscriber-{node}-{number}", passive=True)
                names.append(number)
            except ChannelClosedByBroker:
                pass
        connection.close()
        if not names or time.monotonic() > end:
            return f"left={len(names)}"
        time.sleep(0.2)


def main():
    pair = subscribed = None
    for line in sys.stdin:
        order, *words = line.split()
        if order == "declare":
            answer = declare(words[0])
        elif order == "hold":
            pair, answer = Pair(words[0], int(words[1])), f"held={MESSAGES}"
        elif order == "told":
            answer = pair.told(float(words[0]))
        elif order == "subscribe":
            node, answer = int(words[0]), f"subscribed={SUBSCRIBERS}"
            subscribed = subscribe(node)
        else:
            answer, subscribed = left(node), None
        print(answer, flush=True)


if __name__ == "__main__":
    main()

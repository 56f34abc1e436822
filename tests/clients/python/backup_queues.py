"""Queues beside a partial backup: `backup_queues.py`, with FLOTILLA_AMQP. It holds an exclusive queue on each node.

Standard input takes `reject URL COUNT`: a message of the queue `work` becomes a dead letter, and the queue `dead` must then hold COUNT.
"""

import os
import sys

from backup import connect, until


def reject(url: str, count: int) -> None:
    channel = connect(url)
    channel.confirm_delivery()
    channel.queue_declare("dead", durable=True)
    channel.queue_declare("work", durable=True, arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"})
    channel.basic_publish("", "work", b"fails")
    method, _, _ = next(channel.consume("work"))
    channel.basic_reject(method.delivery_tag, requeue=False)
    until(f"{count} dead letters", lambda: channel.queue_declare("dead", passive=True).method.message_count == count)
    channel.connection.close()


def main() -> None:
    owners = [connect(url + "?heartbeat=0") for url in os.environ["FLOTILLA_AMQP"].split(",")]
    for number, owner in enumerate(owners, 1):
        owner.queue_declare(f"replies-{number}", exclusive=True)
    for line in sys.stdin:
        _, url, count = line.split()
        reject(url, int(count))
        print("ok", flush=True)


if __name__ == "__main__":
    main()

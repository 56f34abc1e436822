"""Compares twenty workers on a queue with order by key to a single active consumer, and to no order at all.
A message takes 10 ms. The queues are full before the workers start, and the messages of a key lie side by side."""

import argparse
import threading
import time

from cluster import Cluster, started
from testbed import until

WORKERS = 20
KEYS = 1_000
WORK_SECONDS = 0.01


def rate(cluster: Cluster, queue: str, arguments: dict[str, object], per_key: int) -> float:
    """Messages a second, from the first delivery to the last acknowledgement."""
    count = KEYS * per_key
    channel = cluster.channel()
    channel.queue_declare(queue, durable=True, arguments=arguments)
    channel.queue_bind(queue, "amq.topic", f"{queue}.*")
    for number in range(count):
        channel.basic_publish("amq.topic", f"{queue}.{number // per_key}", bytes(100))
    until("the queue is full", lambda: channel.queue_declare(queue, passive=True).method.message_count == count)

    ends: list[float] = []
    connected = threading.Barrier(WORKERS)

    def work() -> None:
        own = cluster.channel()
        own.basic_qos(prefetch_count=10)
        connected.wait()
        for method, _, _ in own.consume(queue, inactivity_timeout=1):
            if method:
                time.sleep(WORK_SECONDS)
                own.basic_ack(method.delivery_tag)
                ends.append(time.monotonic())
            elif len(ends) >= count:
                return

    workers = [threading.Thread(target=work, daemon=True) for _ in range(WORKERS)]
    for worker in workers:
        worker.start()
    until("all messages are acknowledged", lambda: not any(worker.is_alive() for worker in workers))
    assert len(ends) == count, f"{len(ends)} of {count} messages were acknowledged"
    return count / (max(ends) - min(ends) + WORK_SECONDS)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", required=True, help="path of the flotilla to measure")
    parser.add_argument("--port", type=int, default=19700, help="first of 25 free ports (%(default)s)")
    options = parser.parse_args()
    with started(options.binary, options.port, nodes=3) as cluster:
        single = rate(cluster, "single", {"x-single-active-consumer": True}, per_key=1)
        ordered = rate(cluster, "ordered", {"x-ordered-by": "routing-key"}, per_key=10)
        plain = rate(cluster, "plain", {}, per_key=10)
    for name, figure in [("single active consumer", single), ("order by key", ordered), ("no order", plain)]:
        print(f"{name:<24}{figure:>6,.0f} messages a second{figure / single:>6.1f}x")


if __name__ == "__main__":
    main()

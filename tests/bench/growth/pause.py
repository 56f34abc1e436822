"""Compares the latency of a quiet producer with and without the archive, in turns on one cluster of three nodes.
The producer writes to all 300 partitions, so each point pauses, cuts and copies them all. Fails if the p99 rises by a fifth."""

import argparse
import statistics
import sys
import time
from typing import NamedTuple

from confluent_kafka import KafkaError, Message, Producer

from archives import started_with_place, stored_bytes
from cluster import PATIENCE
from topics import create

PARTITIONS = 300
RECORDS_PER_SECOND = 100
TURNS = 3
RISE_MAX = 1.2


class Figures(NamedTuple):
    p50: float
    p99: float
    longest: float


def latencies_ms(producer: Producer, seconds: int) -> list[float]:
    """Sends by the clock, so that a pause counts for every record that meets it."""
    found: list[float] = []

    def note(error: KafkaError | None, record: Message) -> None:
        if error:
            raise RuntimeError(error)
        found.append(1000 * record.latency())

    start = time.monotonic()
    for number in range(seconds * RECORDS_PER_SECOND):
        # A latency ends when its callback runs, so the wait must serve callbacks.
        while (left := start + number / RECORDS_PER_SECOND - time.monotonic()) > 0:
            producer.poll(max(left, 0.001))
        producer.produce("t", bytes(100), partition=number % PARTITIONS, on_delivery=note)
    if producer.flush(PATIENCE):
        raise TimeoutError("the records were not acknowledged")
    return found


def figures_of(turn: str, latencies: list[float]) -> Figures:
    """Prints them too."""
    figures = Figures(statistics.median(latencies), statistics.quantiles(latencies, n=100)[-1], max(latencies))
    print(f"{turn + ' the archive':<20} p50{figures.p50:>7.1f} ms  p99{figures.p99:>7.1f} ms  max{figures.longest:>7.1f} ms", flush=True)
    return figures


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", required=True, help="path of the flotilla to measure")
    parser.add_argument("--port", type=int, default=19800, help="first of 25 free ports (%(default)s)")
    parser.add_argument("--every", type=int, default=60, help="seconds between two points, and of a turn (%(default)s)")
    options = parser.parse_args()

    off: list[Figures] = []
    on: list[Figures] = []
    with started_with_place(options.binary, options.port, nodes=3) as cluster:
        create(cluster, PARTITIONS)
        cluster.settle()
        producer = Producer({"bootstrap.servers": cluster.kafka, "enable.idempotence": True, "linger.ms": 0, "log_level": 2})
        latencies_ms(producer, PARTITIONS // RECORDS_PER_SECOND)
        for _ in range(TURNS):
            off.append(figures_of("without", latencies_ms(producer, options.every)))

            cluster.cli("archive", "on", "--every", f"{options.every}s")
            cluster.cli("archive", "now")
            before = stored_bytes(cluster)
            # The next point falls into the middle of the turn.
            latencies_ms(producer, options.every // 2)
            on.append(figures_of("with", latencies_ms(producer, options.every)))
            if stored_bytes(cluster) == before:
                raise RuntimeError("no point was stored during the turn")
            cluster.cli("archive", "off")

    # One stall of the machine decides the p99 of a turn, so the median turn counts.
    rise = statistics.median(turn.p99 for turn in on) / statistics.median(turn.p99 for turn in off)
    print(f"The p99 is {rise:.2f} times as high; {RISE_MAX} fails.")
    return int(rise >= RISE_MAX)


if __name__ == "__main__":
    sys.exit(main())

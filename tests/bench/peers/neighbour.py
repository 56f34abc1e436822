"""What runs beside the quiet client of fairness.py: `burn`, or `flood BOOTSTRAP TOPIC PARTITIONS BYTES` by librdkafka.

Prints `begin` once it is warm, goes on until its input ends, and prints a report. The topic is also the client id.
"""

import itertools
import json
import os
import random
import select
import sys
import time

import confluent_kafka

WARM_UP_SECONDS = 1
# The total size of the distinct values. Flotilla would compress a value that repeats within a batch.
VALUES_BYTES = 8 << 20


def has_input_ended() -> bool:
    return bool(select.select([sys.stdin], [], [], 0)[0])


def burn() -> dict[str, float]:
    print("begin", flush=True)
    while not has_input_ended():
        sum(range(100_000))
    return {}


def flood(bootstrap: str, topic: str, partitions: str, size: str) -> dict[str, float]:
    confirmed = 0

    def count(error: object, _: object) -> None:
        nonlocal confirmed
        if error:
            sys.exit(f"a record was refused: {error}")
        confirmed += 1

    def send() -> None:
        try:
            producer.produce(topic, random.choice(values), partition=next(turns), on_delivery=count)
            producer.poll(0)
        except BufferError:
            producer.poll(0.01)

    producer = confluent_kafka.Producer({"bootstrap.servers": bootstrap, "client.id": topic,
                                         "queue.buffering.max.kbytes": 65536, "log_level": 3})
    values = [os.urandom(int(size)) for _ in range(0, VALUES_BYTES, int(size))]
    turns = itertools.cycle(range(int(partitions)))
    while not confirmed:
        send()
    begin = time.monotonic() + WARM_UP_SECONDS
    while time.monotonic() < begin:
        send()

    confirmed = 0
    print("begin", flush=True)
    while not has_input_ended():
        send()
    return {"mb_per_s": confirmed * int(size) / 1e6 / (time.monotonic() - begin)}


if __name__ == "__main__":
    print(json.dumps({"burn": burn, "flood": flood}[sys.argv[1]](*sys.argv[2:])))

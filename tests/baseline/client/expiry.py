"""Fills and continues a single node that evicts transactional ids and expires idempotent producers (storage level 6):
expiry.py STEP."""

import sys
from concurrent.futures import ThreadPoolExecutor

from kafka.protocol.producer import InitProducerIdRequest

from cluster import Connection, batch, coordinator, eventually, good, holds, http
from fill import for_ever, set_settings
from fill_groups import LONGEST_MS
from fill_level3 import IN_SNAPSHOT
from fill_topics import OUT_OF_ORDER_SEQUENCE, append, create, new_producer, some
from read import producers
from transactions import Producer, read_committed

TOPIC = "written"
# The ids that fit into a shard, and the ids that one eviction removes.
IDS_MAX, BATCH = 50_000, 2_500
# A shard takes a snapshot after every 10,000 entries. So its last one counts four evictions, and a fifth follows it.
JOBS = IDS_MAX + 4 * BATCH
EVICTED = 5 * BATCH
CONNECTIONS = 32
# The lowest value that takes effect.
PRODUCER_EXPIRATION_MS = 15 * 60 * 1000


def job(number: int) -> Producer:
    """A producer of the application that fills shard 0."""
    return Producer(f"job-{number}", IN_SNAPSHOT)


def initialize(numbers: range) -> None:
    """Creates the ids of these jobs."""

    def work(ids: list[str]) -> None:
        connection = Connection(address)

        def once(name: str) -> None:
            request = InitProducerIdRequest(version=1, transactional_id=name, transaction_timeout_ms=LONGEST_MS)
            good(connection.ask(request).error_code, name)

        for name in ids:
            eventually(lambda: once(name))

    names = [job(number).name for number in numbers]
    address = eventually(lambda: coordinator(names[0], 1))
    with ThreadPoolExecutor(CONNECTIONS) as threads:
        list(threads.map(work, [names[first::CONNECTIONS] for first in range(CONNECTIONS)]))


def await_evicted(count: int) -> None:
    def check() -> None:
        health = str(http("GET", "/v1/health"))
        holds(f"has evicted {count} finished ids" in health, health)

    eventually(check)


def begin() -> None:
    """Everything that is created here is the oldest of its kind."""
    for_ever()
    create(TOPIC)
    append(TOPIC, 0, batch(some(1, keys=1), producer=(*new_producer(1), 0)))
    Producer("idle", IN_SNAPSHOT).init()
    job(0).init()


def later() -> None:
    """The node's clock is more than PRODUCER_EXPIRATION_MS ahead of the first step."""
    recent, epoch = new_producer(1)
    append(TOPIC, 0, batch(some(1, keys=1), producer=(recent, epoch, 0)))
    set_settings(producer_id_expiration_ms=str(PRODUCER_EXPIRATION_MS))
    eventually(lambda: holds(list(producers(TOPIC, 0)) == [str(recent)], "the first producer has not expired"))
    # Otherwise the next build could hide a forgotten expiry by repeating it.
    http("POST", "/v1/configs", {"unset": ["producer.id.expiration.ms"]})

    initialize(range(1, JOBS))
    await_evicted(EVICTED)


def go_on() -> None:
    ((recent, (epoch, last, _)),) = producers(TOPIC, 0).items()
    append(TOPIC, 0, batch(some(1, keys=1), producer=(int(recent), epoch, last + 2)), refused=OUT_OF_ORDER_SEQUENCE)
    assert append(TOPIC, 0, batch(some(1, keys=1), producer=(int(recent), epoch, last + 1))) == 2

    await_evicted(EVICTED)
    # A stored id would get its next epoch.
    evicted = job(0).init()
    assert evicted.epoch == 0, evicted.epoch
    for producer in (evicted, job(JOBS - 1).resume(), Producer("idle", IN_SNAPSHOT).resume()):
        producer.send([TOPIC], "committed")
        producer.end(commits=True)
        producer.await_state("CompleteCommit")
    assert read_committed([TOPIC]) == {TOPIC: ["committed"] * 3}

    initialize(range(JOBS, JOBS + BATCH))
    await_evicted(EVICTED + BATCH)


if __name__ == "__main__":
    {step.__name__: step for step in (begin, later, go_on)}[sys.argv[1]]()

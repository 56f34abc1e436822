"""Twenty members of a share group with order by key, on 1,000 keys. They release records at random, or leave with
records in hand and join again. The ledger of order_workers.py notes every record that starts out of turn."""

import random
import threading
import time

from confluent_kafka import AcknowledgeType, Producer, ShareConsumer

from confluent_client import COMMON, Client
from order_workers import KEYS, WORKERS, Ledger
from plan import Report, expect
from share_worker import join
from share_workers import prepare

PER_KEY = 3
# With the default limit, bad luck would kill a record in one run of some dozens.
CONFIG = {"flotilla.ordered.by": "key", "share.delivery.count.limit": "10"}


def consume(consumer: ShareConsumer, ledger: Ledger, dice: random.Random) -> None:
    """Works until it gives up all the records of a poll."""
    while True:
        records = [(record, int(record.key()), int(record.value())) for record in consumer.poll(0.2)]
        if not records:
            continue
        with ledger.lock:
            for _, key, number in records:
                ledger.start(key, number, node=0)
        time.sleep(dice.random() / 20)

        leaves = dice.random() < 0.03
        for record, key, number in records:
            is_done = not leaves and dice.random() >= 0.1
            with ledger.lock:
                ledger.end(key, number, is_done)
            if not leaves:
                consumer.acknowledge(record, AcknowledgeType.ACCEPT if is_done else AcknowledgeType.RELEASE)
        if leaves:
            return
        expect("refused acknowledgements", [error for error in consumer.commit_sync().values() if error], [])


def work(name: str, ledger: Ledger, dice: random.Random) -> None:
    try:
        while True:
            with join(name, name) as consumer:
                consume(consumer, ledger, dice)
    except Exception as error:
        ledger.faults.append(repr(error))


def order_by_key() -> int:
    name, ledger = prepare(Client(), 2, CONFIG), Ledger()
    for seed in range(WORKERS):
        threading.Thread(target=work, args=(name, ledger, random.Random(seed)), daemon=True).start()

    # A member may get a whole batch, so batches are small. A key's records are neighbours in them.
    producer = Producer(COMMON | {"enable.idempotence": True, "batch.num.messages": 20})
    for key in range(KEYS):
        for number in range(PER_KEY):
            producer.produce(name, str(number), str(key))
    expect("records not written", producer.flush(60), 0)
    ledger.published = PER_KEY

    ledger.wait(lambda: ledger.done() == PER_KEY * KEYS)
    expect("faults", ledger.faults, [])
    expect("records failed, and keys were worked on side by side", ledger.failures > 0 and ledger.busiest > 1, True)
    return ledger.done()


if __name__ == "__main__":
    report = Report("share-order", Client.version, timeout_s=150)
    report.check("twenty-members", order_by_key)
    report.finish()

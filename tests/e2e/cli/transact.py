"""Runs transactions in order. Each argument after the bootstrap address is `ID END TOPIC=VALUE...`.

END is `commit`, `abort` or `open`; an open transaction outlives the program, for 15 minutes.
"""

import os
import sys

from confluent_kafka import Producer

PATIENCE = 60


def main(bootstrap: str, *transactions: str) -> None:
    producers: dict[str, Producer] = {}
    for name, end, *records in map(str.split, transactions):
        if name not in producers:
            config = {"bootstrap.servers": bootstrap, "transactional.id": name, "transaction.timeout.ms": 900_000}
            producers[name] = Producer(config)
            producers[name].init_transactions(PATIENCE)
        producer = producers[name]

        producer.begin_transaction()
        for record in records:
            topic, value = record.split("=")
            producer.produce(topic, value.encode(), partition=0)
        assert producer.flush(PATIENCE) == 0
        if end == "commit":
            producer.commit_transaction(PATIENCE)
        elif end == "abort":
            producer.abort_transaction(PATIENCE)
    os._exit(0)


if __name__ == "__main__":
    main(*sys.argv[1:])

"""A worker of a share group for share_workers.py, which describes its lines: `share_worker.py GROUP TOPIC`."""

import sys
import threading
import time

from confluent_kafka import AcknowledgeType, KafkaException, ShareConsumer

from confluent_client import COMMON


def join(group: str, topic: str) -> ShareConsumer:
    config = {"group.id": group, "share.acknowledgement.mode": "explicit", "max.poll.records": 10}
    consumer = ShareConsumer(COMMON | config)
    consumer.subscribe([topic])
    return consumer


def step(consumer: ShareConsumer) -> None:
    accepted = ""
    for record in consumer.poll(0.2):
        delivery = f"{record.value().decode()} {record.delivery_count()}"
        print(f"got {delivery}", flush=True)
        time.sleep(0.005)
        if record.offset() % 10 == 0 and record.delivery_count() == 1:
            consumer.acknowledge(record, AcknowledgeType.RELEASE)
        else:
            consumer.acknowledge(record, AcknowledgeType.ACCEPT)
            accepted += f"accepted {delivery}\n"

    refusals = [error for error in consumer.commit_sync().values() if error]
    print(f"# {refusals}\n" if refusals else accepted, end="", flush=True)


def main() -> None:
    consumer = join(*sys.argv[1:])
    reader = threading.Thread(target=sys.stdin.read, daemon=True)
    reader.start()
    while reader.is_alive():
        try:
            step(consumer)
        except KafkaException as error:
            print(f"# {error}", flush=True)


if __name__ == "__main__":
    main()

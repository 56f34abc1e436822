"""A member of a share group dies with its coordinator, so no node learns that it has left. The other member must get
the records of both partitions. The program prints `kill ID`, and waits for a line from its caller."""

import subprocess
import sys
import threading
from pathlib import Path

from confluent_kafka import Producer

from confluent_client import COMMON, Client
from plan import Report, eventually, expect
from share_workers import prepare

PARTITIONS = 2
SESSION = {"share.session.timeout.ms": "3000", "share.heartbeat.interval.ms": "300"}
# So many records take longer than a heartbeat, after which the first member shares its partitions.
SHARE_MIN = 15
# Well below the default session.
PATIENCE_S = 30


class Worker:
    def __init__(self, name: str) -> None:
        command = [sys.executable, "-B", Path(__file__).with_name("share_worker.py"), name, name]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.got: set[str] = set()
        threading.Thread(target=self.listen, daemon=True).start()

    def listen(self) -> None:
        for line in self.process.stdout:
            if line.startswith("got "):
                self.got.add(line.split()[1])


def lose_member(client: Client) -> int:
    name = prepare(client, PARTITIONS, SESSION)

    def find_coordinator() -> int:
        """Works only until the first member makes this a share group."""
        return client.admin.describe_consumer_groups([name])[name].result(20).coordinator.id

    eventually("the coordinator has loaded", lambda: find_coordinator() > 0, True, PATIENCE_S)
    coordinator = find_coordinator()
    producer, sent = Producer(COMMON | {"enable.idempotence": True}), set()
    lost, survivor = Worker(name), Worker(name)

    def feed() -> None:
        for partition in range(PARTITIONS):
            value = str(len(sent))
            producer.produce(name, value, partition=partition)
            sent.add(value)
        expect("records not written", producer.flush(PATIENCE_S), 0)

    def both_work() -> bool:
        feed()
        return min(len(lost.got), len(survivor.got)) >= SHARE_MIN

    eventually("both members work", both_work, True, PATIENCE_S)
    lost.process.kill()
    print(f"kill {coordinator}", flush=True)
    sys.stdin.readline()

    for _ in range(10):
        feed()
    eventually("records that nobody got", lambda: sent - lost.got - survivor.got, set(), PATIENCE_S)
    return len(sent)


def main() -> None:
    report = Report("share-lost-member", Client.version)
    report.check("partition-moves", lambda: lose_member(Client()))
    report.finish()


if __name__ == "__main__":
    main()

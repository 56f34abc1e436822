"""Workers of one share group on one partition, whose leader is killed: `share_workers.py LANGUAGE=COMMAND...`.

`COMMAND GROUP TOPIC` prints `got VALUE DELIVERIES` for a record, and `accepted VALUE DELIVERIES` once the broker has
confirmed it. It releases each tenth record once. The judge prints `kill ID`, and waits for a line from its caller."""

import subprocess
import sys
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from typing import IO

from confluent_kafka import Producer
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource

from confluent_client import COMMON, Client
from plan import Report, create, eventually, expect, topic_name

PATIENCE_S = 60
# Each worker accepts so many of the records from before the kill, and so many of those from after it.
SHARE_MIN = 30


def prepare(client: Client, partitions: int, config: dict[str, str]) -> str:
    """Creates a topic, and configures a share group of the same name."""
    name = topic_name("share", "group")
    create(client, name, partitions, {})
    config = config | {"share.auto.offset.reset": "earliest"}
    entries = [ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET) for key, value in config.items()]
    group = ConfigResource(ConfigResource.Type.GROUP, name, incremental_configs=entries)
    client.admin.incremental_alter_configs([group])[group].result(20)
    return name


class Judge:
    def __init__(self, topic: str, languages: list[str]) -> None:
        self.topic, self.languages = topic, languages
        self.producer = Producer(COMMON | {"enable.idempotence": True})
        # A record's value is its offset.
        self.sent = 0
        self.lock = threading.Lock()
        # For each record: the highest count of deliveries, and who accepted it at which count.
        self.deliveries: dict[int, int] = defaultdict(int)
        self.accepted: dict[int, tuple[str, int]] = {}
        self.faults: list[str] = []

    def listen(self, language: str, lines: IO[str]) -> None:
        for line in lines:
            with self.lock:
                match line.split():
                    case ["got" | "accepted" as event, record, count]:
                        self.note(language, event, int(record), int(count))
                    case _:
                        print(f"{language}: {line}", end="", flush=True)
        self.faults.append(f"the worker in {language} has exited")

    def note(self, language: str, event: str, record: int, count: int) -> None:
        """Lines of different workers arrive in any order, so only counts show that another got a record later."""
        self.deliveries[record] = max(self.deliveries[record], count)
        if record in self.accepted and (event == "accepted" or self.accepted[record][0] == language):
            self.faults.append(f"{language} {event} {record}, which {self.accepted[record][0]} had accepted")
        if event == "accepted":
            self.accepted[record] = (language, count)

    def feed_until(self, is_done: Callable[[], bool]) -> None:
        deadline = time.monotonic() + PATIENCE_S
        while not is_done() and not self.faults and time.monotonic() < deadline:
            # Enough for all workers at once, and no more than they finish soon.
            if self.sent - len(self.deliveries) < 100:
                for _ in range(5):
                    self.producer.produce(self.topic, str(self.sent))
                    self.sent += 1
            self.producer.poll(0.01)

    def all_work(self) -> int:
        first = self.sent

        def idle() -> list[str]:
            with self.lock:
                shares = Counter(language for record, (language, _) in self.accepted.items() if record >= first)
            return [language for language in self.languages if shares[language] < SHARE_MIN]

        self.feed_until(lambda: not idle())
        expect("faults", self.faults, [])
        expect("workers without their share", idle(), [])
        return self.sent - first

    def kill(self, leader: int) -> int:
        print(f"kill {leader}", flush=True)
        answer = threading.Thread(target=sys.stdin.readline, daemon=True)
        answer.start()
        self.feed_until(lambda: not answer.is_alive())
        return self.all_work()

    def undone(self) -> list[int]:
        """The kill can cut off a confirmation, so a record is done with a delivery that is not released."""
        with self.lock:
            return [n for n in range(self.sent) if self.deliveries.get(n, 0) < (2 if n % 10 == 0 else 1)]

    def verdict(self) -> int:
        expect("records not written", self.producer.flush(PATIENCE_S), 0)
        eventually("records not done", self.undone, [], PATIENCE_S)
        with self.lock:
            again = [record for record, (_, count) in self.accepted.items() if self.deliveries[record] > count]
        expect("accepted records that came again", again, [])
        expect("faults", self.faults, [])
        return self.sent


def main() -> None:
    client, commands = Client(), dict(argument.split("=", 1) for argument in sys.argv[1:])
    name = prepare(client, 1, {})
    report, judge = Report("share-workers", "-"), Judge(name, list(commands))
    # A worker ends with its input, so this list keeps the pipes open.
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    workers = [subprocess.Popen([*command.split(), name, name], **pipes) for command in commands.values()]
    for language, worker in zip(commands, workers):
        threading.Thread(target=judge.listen, args=(language, worker.stdout), daemon=True).start()

    report.check("one-partition", judge.all_work)
    report.check("killed-leader", lambda: judge.kill(client.describe(name)[0][0]))
    report.check("each-record", judge.verdict)
    report.finish()


if __name__ == "__main__":
    main()

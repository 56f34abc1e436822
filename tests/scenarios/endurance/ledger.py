"""Accounts for every message of a log: an acknowledged message must reach each reader, intact and stored only once.

A message's content follows from its number. Writers never repeat a number, so a write whose outcome is unknown may
arrive or not, and a second copy is always the cluster's fault. A redelivery of the same copy is allowed.
"""

import hashlib
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

# The live reader follows the writer. The late reader reads the same messages after the next fault.
LIVE, LATE = READERS = ("live", "late")


def payload(log: str, number: int) -> bytes:
    """Incompressible bytes, in sizes that reach RocksDB's tables, its blob files and the value log."""
    size = 70_000 if number % 199 == 0 else (100, 200, 2_000)[number % 3]
    return b"%d " % number + hashlib.shake_128(f"{log} {number}".encode()).digest(size)


class Ledger:
    def __init__(self, log: str) -> None:
        self.log = log
        self.lock = threading.Lock()
        self.sent = 0
        self.acknowledged = 0
        self.aborted: set[int] = set()
        self.positions: dict[int, object] = {}
        self.unread: dict[str, set[int]] = {reader: set() for reader in READERS}
        # The unread messages that are acknowledged, with the time of the acknowledgement, oldest first.
        self.owed: dict[str, dict[int, float]] = {reader: {} for reader in READERS}
        self.latencies: list[float] = []

    @contextmanager
    def writing(self, count: int, aborts: bool = False) -> Iterator[list[bytes]]:
        """Yields new messages, which count as acknowledged if the block raises no exception."""
        with self.lock:
            numbers = range(self.sent, self.sent + count)
            self.sent += count
            for expected in [self.aborted] if aborts else self.unread.values():
                expected.update(numbers)

        bodies = [payload(self.log, number) for number in numbers]
        began = time.monotonic()
        try:
            yield bodies
        finally:
            self.latencies.append(time.monotonic() - began)

        with self.lock:
            self.acknowledged += 0 if aborts else count
            for reader in READERS:
                self.owed[reader].update(dict.fromkeys(self.unread[reader].intersection(numbers), time.monotonic()))

    def receive(self, reader: str, body: bytes, position: object = None) -> None:
        """`position` is the message's place in the log, if the protocol tells it."""
        number = int(body.partition(b" ")[0])
        assert body == payload(self.log, number), f"message {number} is damaged"
        with self.lock:
            assert number not in self.aborted, f"message {number} belongs to an aborted transaction"
            first = self.positions.setdefault(number, position)
            assert first == position, f"message {number} is stored at both {first} and {position}"
            self.unread[reader].discard(number)
            self.owed[reader].pop(number, None)

    def owes(self, reader: str, before: float) -> bool:
        """Whether the reader lacks a message that was acknowledged before that time."""
        with self.lock:
            return next(iter(self.owed[reader].values()), before) < before

    def excuse(self, reader: str, numbers: set[int]) -> None:
        """Allows these messages to be missing, even if their acknowledgement is recorded later."""
        with self.lock:
            self.unread[reader] -= numbers
            for number in numbers:
                self.owed[reader].pop(number, None)

    def take_lost(self, reader: str, before: float) -> list[int]:
        with self.lock:
            lost = [number for number, acknowledged in self.owed[reader].items() if acknowledged < before]
            for number in lost:
                del self.owed[reader][number]
        return lost

    def take_p99_ms(self) -> float | None:
        """The p99 of the writes that have ended since the last call, including those that failed."""
        latencies, self.latencies = self.latencies, []
        return 1000 * sorted(latencies)[len(latencies) * 99 // 100] if latencies else None

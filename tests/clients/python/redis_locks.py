"""Locks and deduplication, while the test kills the node that leads the strings. The program prints `leader=ID` once
its clients work, and takes any line as the news of the kill. It prints `ok` if no client has seen an error, each key
has had one winner, and the keys have kept their deadlines.

Needs FLOTILLA_REDIS. The arguments are the nodes' admin addresses, in the order of their ids.
"""

import itertools
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

from plan import eventually, expect
from redis_py import PATIENCE_S, Client, connect, unique
from testbed import request_json

SEEN, HELD, BRIEF = unique("seen"), unique("held"), unique("brief")
BATCH = 20

stop = threading.Event()


def leads(admin: str) -> bool:
    rows = request_json(f"{admin}/v1/partitions", timeout_s=PATIENCE_S)
    return any((row["topic"], row["role"]) == ("redis:strings", "leader") for row in rows)


def deduplicate(client: Client, name: str, wins: list[bool]) -> None:
    """Both clients try the same keys, in pipelines that are under way at the kill."""
    for first in itertools.count(step=BATCH):
        pipeline = client.pipeline(transaction=False)
        for number in range(first, first + BATCH):
            pipeline.set(f"{SEEN}:{number}", name, nx=True, ex=600)
        wins += map(bool, pipeline.execute())
        if stop.is_set():
            return


def work_on(wins: dict[str, list[bool]]) -> None:
    wanted = max(map(len, wins.values())) + 5 * BATCH
    eventually("the clients work", lambda: min(map(len, wins.values())) >= wanted, True, PATIENCE_S)


def main() -> None:
    expect("taken", connect().set(HELD, "ann", nx=True, ex=600), True)
    doomed = [leads(admin) for admin in sys.argv[1:]].index(True)
    clients = {"ann": connect(doomed + 1), "bob": connect(doomed + 2)}
    ann, bob = clients.values()
    deadline = ann.pexpiretime(HELD)

    wins: dict[str, list[bool]] = {name: [] for name in clients}
    with ThreadPoolExecutor() as pool:
        running = [pool.submit(deduplicate, client, name, wins[name]) for name, client in clients.items()]
        try:
            work_on(wins)
            ann.set(BRIEF, "ann", px=1_000)
            print(f"leader={doomed + 1}", flush=True)
            sys.stdin.readline()
            work_on(wins)
        finally:
            stop.set()
            for client in running:
                client.result()

    expect("winners of each key", {sum(both) for both in zip(*wins.values())}, {1})
    expect("the lock", (bob.set(HELD, "bob", nx=True), bob.get(HELD), bob.pexpiretime(HELD)), (None, "ann", deadline))
    expect("released", ann.delex(HELD, ifeq="ann"), 1)
    eventually("the new leader ends the old one's key", lambda: bob.exists(BRIEF), 0, PATIENCE_S)
    print("ok", flush=True)
    sys.stdin.read()


if __name__ == "__main__":
    main()

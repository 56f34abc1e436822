"""Writers and readers of a stream, while the test kills the node that leads it. The program prints `leader=ID` once all
of them work, and takes any line as the news of the kill. It prints `ok` if the stream and every reader have each entry
once, and no client has seen an error. Only the count of an XACK may be lost.

Needs FLOTILLA_REDIS and FLOTILLA_BOOTSTRAP, with the nodes in the order of their ids.
"""

import itertools
import os
import sys
import threading
import time
import traceback
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor

import redis
from confluent_kafka.admin import AdminClient

from plan import BOOTSTRAP, eventually, expect
from redis_py import NODES, PATIENCE_S, Client, connect, connect_cluster, entries, fill, ids, unique

KEY = unique("failover")
# Each client does this many rounds before the kill, and again after it.
ROUNDS = 5

stop = threading.Event()
# By client, the ids that it has been given, and the number of its rounds.
given: dict[str, list[str]] = defaultdict(list)
rounds: dict[str, int] = defaultdict(int)


def repeat(name: str, one_round: Callable[[], list[str]]) -> None:
    while not stop.is_set():
        some = one_round()
        given[name] += some
        rounds[name] += bool(some)


def add_once(client: Client, key: str, number: int) -> str:
    return client.execute_command("XADD", key, "IDMP", "resender", number, "*", "number", number)


def resender(key: str, clients: list[Client]) -> Callable[[], list[str]]:
    """Sends an entry again when the connection is lost, through the next client if there is one."""
    numbers = itertools.count()

    def one_round() -> list[str]:
        number, deadline = next(numbers), time.monotonic() + PATIENCE_S
        while True:
            try:
                return [add_once(clients[0], key, number)]
            except redis.ConnectionError:
                if time.monotonic() > deadline:
                    raise
                del clients[:-1]

    return one_round


def work(client: Client, name: str) -> list[str]:
    taken = ids(entries(client.xreadgroup("workers", name, {KEY: ">"}, count=20, block=100)))
    try:
        if taken:
            expect("the acknowledged entries", client.xack(KEY, "workers", *taken), len(taken))
    except redis.ResponseError as error:
        if "the outcome is unknown" not in str(error):
            raise
        expect("the pending entries after a lost count", client.xpending_range(KEY, "workers", "-", "+", 1, name), [])
    return taken


def follow(client: Client) -> list[str]:
    return ids(entries(client.xread({KEY: (given["reader"] or ["0"])[-1]}, block=100)))


def await_rounds(running: dict[str, Future[None]]) -> None:
    before, deadline = dict(rounds), time.monotonic() + PATIENCE_S
    while waiting := [name for name in running if rounds[name] < before.get(name, 0) + ROUNDS]:
        for client in running.values():
            if client.done():
                client.result()
        assert time.monotonic() < deadline, f"{waiting} stand still"
        time.sleep(0.02)


def key_at(cluster: redis.RedisCluster, node: int) -> str:
    """A key that a client in cluster mode sends to this node."""
    keys = (unique("slot") for _ in range(1_000))
    return next(key for key in keys if cluster.get_node_from_key(key).name == NODES[node])


def main() -> None:
    connect().xgroup_create(KEY, "workers", "0", mkstream=True)
    admin = AdminClient({"bootstrap.servers": BOOTSTRAP, "log_level": 0})
    leaders = lambda: [one.leader for one in admin.list_topics(timeout=PATIENCE_S).topics[KEY].partitions.values()]
    eventually("a leader", lambda: leaders()[0] > 0, True, PATIENCE_S)
    doomed = leaders()[0] - 1
    near, far, cluster = connect(doomed + 1), connect(doomed + 2, protocol=3), connect_cluster(doomed + 1)
    slot_key = key_at(cluster, doomed)

    clients = {
        "single": lambda: [near.xadd(KEY, {"a": "1"})],
        "pipeline": lambda: fill(far, KEY, 10),
        "resender": resender(KEY, [connect(doomed), near]),
        "cluster": resender(slot_key, [cluster]),
        "ann": lambda: work(near, "ann"),
        "bob": lambda: work(far, "bob"),
        "reader": lambda: follow(far),
    }
    pool = ThreadPoolExecutor(len(clients))
    running = {name: pool.submit(repeat, name, one_round) for name, one_round in clients.items()}
    await_rounds(running)
    # The old leader has answered this one for certain.
    resent = add_once(near, KEY, -1)
    print(f"leader={doomed + 1}", flush=True)

    sys.stdin.readline()
    expect("the id of a resent entry", add_once(far, KEY, -1), resent)
    await_rounds(running)
    stop.set()
    for client in running.values():
        client.result()
    while some := work(near, "ann"):
        given["ann"] += some
    while some := follow(far):
        given["reader"] += some

    stored = ids(near.xrange(KEY))
    expect("stored", sorted(stored), sorted([resent, *given["single"], *given["pipeline"], *given["resender"]]))
    expect("delivered to the group", sorted(given["ann"] + given["bob"]), sorted(stored))
    expect("pending", near.xpending(KEY, "workers")["pending"], 0)
    expect("read", given["reader"], stored)
    expect("stored in cluster mode", ids(cluster.xrange(slot_key)), given["cluster"])
    print("ok", flush=True)
    sys.stdin.read()


if __name__ == "__main__":
    try:
        main()
    except Exception:
        traceback.print_exc()
        # The clients may be in the middle of library calls.
        os._exit(1)

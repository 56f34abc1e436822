"""Measures what one operation costs the nodes' processors at two sizes, ten times apart, each on a new cluster.
Work that grows with its size costs the same for one operation at both; work that grows with the square costs ten times as much.
Fails where a cost grows clearly, or a case does not finish."""

import argparse
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from functools import partial

import archives
import backups
import idle
import manifests
import queues
import shares
import streams
import strings
import subjects
import topics
import transactions
from cluster import GROWTH_MAX, Cluster, Cost, started

# A busy host can double a cost, so the larger size is measured up to so often before its case fails.
ATTEMPTS = 3
ROW = "{:<17}{:<13}{:>8}{:>9}{:>9}{:>8}{:>10}{}"


@dataclass
class Case:
    run: Callable[[Cluster, int], None]
    larger_size: int
    nodes: int = 1
    # Earlier releases have no Redis or NATS port, and can run the other cases.
    doors: tuple[str, ...] = ()
    start: Callable[..., AbstractContextManager[Cluster]] = started
    # A tenth of the larger size, unless it is given.
    smaller_size: int | None = None
    # Whether --scale applies.
    is_scaled: bool = True


CASES = {
    "bindings-direct": Case(partial(queues.bindings, "direct"), 20_000),
    "bindings-topic": Case(partial(queues.bindings, "topic"), 20_000),
    "bindings-fanout": Case(partial(queues.bindings, "fanout"), 20_000),
    "bindings-headers": Case(partial(queues.bindings, "headers"), 20_000),
    "bindings-hash": Case(partial(queues.bindings, "x-consistent-hash"), 20_000),
    "definitions": Case(partial(queues.definitions, 1_000), 50_000),
    "apply": Case(manifests.apply, 1_000, start=partial(started, settings=(f"admin.token={manifests.TOKEN}",))),
    "declare": Case(queues.declare, 5_000),
    "unacknowledged": Case(queues.unacknowledged, 100_000),
    "stream-groups": Case(streams.groups, 1_000, doors=("redis",)),
    "stream-pending": Case(streams.pending, 100_000, doors=("redis",)),
    "expiring-keys": Case(strings.expiring, 1_000_000, doors=("redis",)),
    "subscriptions": Case(subjects.subscriptions, 100_000, nodes=3, doors=("nats",)),
    "bucket-keys": Case(subjects.bucket_keys, 100_000, doors=("nats",)),
    "watchers": Case(subjects.watchers, 10_000, doors=("nats",)),
    "look-ups": Case(subjects.look_ups, 1_000_000, doors=("nats",)),
    "idle-pull": Case(idle.jetstream, 800, doors=("nats",), smaller_size=1),
    "idle-push": Case(partial(idle.jetstream, pushes=True), 800, doors=("nats",), smaller_size=1),
    "idle-interest": Case(partial(idle.jetstream, retention="interest"), 800, doors=("nats",), smaller_size=1),
    "idle-work-queue": Case(partial(idle.jetstream, retention="workqueue"), 800, doors=("nats",), smaller_size=1),
    "idle-watchers": Case(idle.watchers, 800, doors=("nats",), smaller_size=1),
    "idle-redis": Case(idle.redis, 800, doors=("redis",), smaller_size=1),
    "idle-amqp": Case(idle.amqp, 800, smaller_size=1),
    "idle-shares": Case(idle.shares, 50, smaller_size=1),
    "account-info": Case(idle.account_info, 10_000, doors=("nats",)),
    "one-group": Case(topics.one_group, 100_000),
    "members": Case(topics.members, 2_000),
    "share-workers": Case(shares.workers, 5, nodes=3, smaller_size=3, is_scaled=False),
    "delete-records": Case(topics.delete_records, 10_000),
    "transaction-ids": Case(transactions.short_lived_ids, 1_000_000),
    "three-nodes": Case(partial(queues.definitions, 10), 50_000, nodes=3),
    "backup": Case(backups.backup, 2_000),
    "archive": Case(archives.points, archives.GIBIBYTE_MEGABYTES, start=archives.started_with_place),
}


def measure(case: Case, size: int, options: argparse.Namespace) -> dict[str, Cost]:
    with case.start(options.binary, options.port, case.nodes, case.doors) as cluster:
        case.run(cluster, size)
        return cluster.costs


def growing(small: dict[str, Cost], large: dict[str, Cost]) -> list[str]:
    """The operations whose cost has grown too much."""
    return [operation for operation, cost in large.items() if cost.amount > small[operation].amount * cost.growth_max]


def passes(name: str, options: argparse.Namespace) -> bool:
    """Runs a case and prints its rows."""
    case = CASES[name]
    size = max(1, round(case.larger_size * options.scale / 10))
    larger = 10 * size if case.is_scaled else case.larger_size
    try:
        small, large = measure(case, case.smaller_size or size, options), measure(case, larger, options)
        for _ in range(ATTEMPTS - 1):
            if not growing(small, large):
                break
            large = {operation: min(cost, large[operation]) for operation, cost in measure(case, larger, options).items()}
    except Exception as error:
        print(f"{name:<17}FAIL {error!r}", flush=True)
        return False
    failed = growing(small, large)
    for operation, cost in large.items():
        before, after, wall = (f"{each:.3f}" for each in [small[operation].amount, cost.amount, cost.wall_ms])
        growth = cost.amount / small[operation].amount
        verdict = " FAIL" if operation in failed else ""
        print(ROW.format(name, operation, f"{larger:,}", before, after, f"{growth:.2f}", wall, verdict), flush=True)
    return not failed


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("cases", nargs="*", metavar="CASE", help=f"names or their beginnings; all if none: {', '.join(CASES)}")
    parser.add_argument("--binary", required=True, help="path of the flotilla to measure")
    parser.add_argument("--port", type=int, default=19600, help="first of 25 free ports (%(default)s)")
    parser.add_argument("--scale", type=float, default=1.0, help="factor for all sizes, such as 0.1")
    options = parser.parse_args()
    for wanted in options.cases:
        if not any(name.startswith(wanted) for name in CASES):
            parser.error(f"no case begins with '{wanted}'")
    chosen = [name for name in CASES if name.startswith(tuple(options.cases or CASES))]
    print(f"CPU milliseconds for one operation, unless it names a unit. Growth above {GROWTH_MAX} fails;")
    print(f"of memory or a point, above {backups.MEMORY_GROWTH_MAX}; of a look-up or a watched put, above {subjects.LOOK_UP_GROWTH_MAX}.")
    print(f"In the idle cases, 1x is one idle consumer. They and account-info fail above {idle.GROWTH_MAX}.")
    print(f"share-workers compares five workers with three, and fails above {shares.TIME_MAX}.")
    print(f"apply compares the elapsed milliseconds for one entry, and fails above {manifests.GROWTH_MAX}.")
    print(ROW.format("case", "operation", "size 10x", "at 1x", "at 10x", "growth", "wall 10x", ""), flush=True)
    failed = [name for name in chosen if not passes(name, options)]
    print(f"Failed: {', '.join(failed)}." if failed else "Nothing grows faster than its size.")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())

"""Fills a node at FLOTILLA_REDIS, whose `limits.cursors_max` is 1,030, to the bounds of groups and pending entries.
Each bound must be refused in words, and what is full must be a warning at FLOTILLA_ADMIN, and drain."""

import json
import os
from http.client import HTTPConnection

import redis

from plan import Mismatch, Report, expect
from redis_py import connect, entries, fill, ids, refused, unique

GROUPS_MAX = 1_024
CURSORS_MAX = 1_030
# More than one group may have pending.
ENTRIES = 250_000
PAGE = 1_000
REDIS = connect()


def take(key: str, group: str) -> list[str]:
    return ids(entries(REDIS.xreadgroup(group, "ann", {key: ">"}, count=PAGE)))


def take_until_refused(key: str, group: str, words: str) -> list[str]:
    taken: list[str] = []
    try:
        while some := take(key, group):
            taken += some
    except redis.ResponseError as error:
        if words not in str(error):
            raise
        return taken
    raise Mismatch(f"{group} took all {len(taken)} entries")


def has_warning(group: str) -> bool:
    admin = HTTPConnection(os.environ["FLOTILLA_ADMIN"].removeprefix("http://"), timeout=60)
    admin.request("GET", "/v1/health")
    findings = json.load(admin.getresponse())["findings"]
    return any(one["kind"] == "bound_reached" and one["what"].startswith(f"cursor {group} of") for one in findings)


def pending_entries() -> int:
    key = unique("full")
    written = [id for _ in range(ENTRIES // PAGE) for id in fill(REDIS, key, PAGE)]
    for group in ("first", "second", "third"):
        REDIS.xgroup_create(key, group, "0")
    taken = take_until_refused(key, "first", "the consumer group has reached its limit of pending")
    take_until_refused(key, "second", "XACK first")
    take_until_refused(key, "third", "the stream has reached its limit of pending")
    expect("warnings", [has_warning(group) for group in ("first", "second", "third")], [True] * 3)
    written.append(REDIS.xadd(key, {"a": "1"}))

    # A new consumer takes over from the one that has filled the group.
    drained: list[str] = []
    while some := REDIS.xautoclaim(key, "first", "bob", 0, count=PAGE, justid=True):
        expect("acknowledged", REDIS.xack(key, "first", *some), len(some))
        drained += some
    expect("claimed", drained, taken)
    expect("a warning of the drained group", has_warning("first"), False)
    while some := take(key, "first"):
        REDIS.xack(key, "first", *some)
        drained += some
    expect("drained", drained, written)

    for group in ("first", "second", "third"):
        REDIS.xgroup_destroy(key, group)
    return len(taken)


def groups() -> int:
    key, other = unique("groups"), unique("other")
    for number in range(GROUPS_MAX):
        REDIS.xgroup_create(key, str(number), mkstream=True)
    refused(f"limit of {GROUPS_MAX} cursors", REDIS.xgroup_create, key, "more")

    for number in range(CURSORS_MAX - GROUPS_MAX):
        REDIS.xgroup_create(other, str(number), mkstream=True)
    refused("limits.cursors_max", REDIS.xgroup_create, other, "more")

    REDIS.xgroup_destroy(key, "0")
    REDIS.xgroup_create(key, "more")
    return CURSORS_MAX


if __name__ == "__main__":
    report = Report("redis-bounds", redis.__version__, timeout_s=900)
    for check in (pending_entries, groups):
        report.check(check.__name__, check)
    report.finish()

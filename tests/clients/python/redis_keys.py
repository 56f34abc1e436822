"""Strings and expiry by redis-py, against FLOTILLA_REDIS. Successive commands go to different nodes.
All checks but `differences` also pass against Redis 8.8."""

import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import redis

from plan import Report, eventually, expect
from redis_py import PATIENCE_S, connect, refused, unique

CLIENTS = [connect(node) for node in range(3)]

# A command, and the beginning of its error or its whole reply. K and L are new keys, and S is a stream.
STRINGS = """
GET K -> None; SET K a XX -> None; SET K a IFEQ a -> None; DEL K -> 0; GETDEL K -> None; DELEX K IFNE a -> 0
SET K a NX -> OK; SET K b nx -> None; SETNX K b -> 0; SET K b NX GET -> a; GET K -> a; TYPE K -> string
SET K b XX GET -> a; SET K c IFEQ a -> None; SET K c IFEQ b -> OK; SET K d IFNE c GET -> c; SET K d IFNE a -> OK
EXISTS K L K S -> 3; DELEX K IFEQ a -> 0; DELEX K IFNE d -> 0; DELEX K IFEQ d -> 1; SET K e IFNE a GET -> None
GETDEL K -> e; SETNX K f -> 1; DELEX K -> 1; SET K g -> OK; SET L g -> OK; UNLINK K L K -> 2; TYPE K -> none
SET K a NX XX -> !syntax; SET K a XX IFEQ a -> !syntax; SET K a EX 9 KEEPTTL -> !syntax; SET K a EX -> !syntax
SET K a EX 0 -> !invalid expire time in 'set' command; SETEX K -1 a -> !invalid expire time in 'setex' command
SET K a PX 9223372036854775807 -> !invalid expire time; PSETEX K a a -> !value is not an integer
DELEX K IFEQ -> !wrong number of arguments for 'delex'; SET K a -> OK; DELEX K IF a -> !Invalid condition
"""
TYPES = """
SET K a -> OK; SET S a NX -> None; SETNX S a -> 0; SET S a NX GET -> !WRONGTYPE; SET S a IFNE a -> !WRONGTYPE
GET S -> !WRONGTYPE; GETDEL S -> !WRONGTYPE; DELEX S IFEQ a -> !Key should be of string type; XLEN S -> 1
XADD K * a 1 -> !WRONGTYPE; XLEN K -> !WRONGTYPE; XRANGE K - + -> !WRONGTYPE; XACK K g 1-1 -> !WRONGTYPE
XREAD BLOCK 0 STREAMS L K $ $ -> !WRONGTYPE; XGROUP CREATE K g 0 MKSTREAM -> !WRONGTYPE; GET K -> a; DELEX S -> 1
"""
# These run for a string and for a stream.
DEADLINES = """
TTL K -> -1; PEXPIRETIME K -> -1; PERSIST K -> 0; EXPIRE K 5000 XX -> 0; EXPIRE K 5000 GT -> 0; EXPIRE K 5000 LT -> 1
TTL K -> ~5000; EXPIRE K 9000 NX -> 0; EXPIRE K 9000 LT -> 0; PEXPIRE K 9000000 XX GT -> 1; PTTL K -> ~9000000
PEXPIREAT K 9000000000000 -> 1; PEXPIRETIME K -> ~9000000000000; EXPIRETIME K -> ~9000000000
EXPIREAT K 8000000000 GT -> 0; PERSIST K -> 1; TTL K -> -1; EXPIRE K -1 GT -> 0; EXPIREAT K 1 -> 1; EXISTS K -> 0
TTL K -> -2; EXPIRETIME K -> -2; EXPIRE K 9 -> 0; PERSIST K -> 0; EXPIRE K 9 NX GT -> !NX and XX, GT or LT options
EXPIRE K 9 GT LT -> !GT and LT options; EXPIRE K 9 SOON -> !Unsupported option SOON
"""
SET_WITH_TTL = """
SETEX K 5000 a -> OK; SET K b KEEPTTL -> OK; TTL K -> ~5000; SET K c -> OK; TTL K -> -1; PSETEX K 5000000 d -> OK
SET K d IFEQ d EX 9000 -> OK; TTL K -> ~9000; SET K e EXAT 9000000000 -> OK; EXPIRETIME K -> ~9000000000
SET K f PXAT 1 NX -> None; SET K f PXAT 1 GET -> e; EXISTS K -> 0; SET K g EXAT 1 -> OK; GET K -> None
"""
DIFFERENCES = """
SET S a -> !WRONGTYPE; SET S a XX -> !WRONGTYPE; XLEN S -> 1; SET K a IFDEQ 0 -> !IFDEQ and IFDNE are not supported
DELEX K IFDNE 0 -> !IFDEQ and IFDNE are not supported; EVAL return 0 -> !unknown command 'EVAL'
"""


def converse(script: str, first: str = "PING -> PONG") -> int:
    """A reply with `~` is a time, which may be a little off."""
    names = {name: unique(name) for name in "KLS"}
    clients = [connect(node, protocol=2 + node % 2) for node in range(3)]
    for client in clients:
        client.response_callbacks.clear()
    if " S " in script:
        clients[0].xadd(names["S"], {"a": "1"})
        # A node may learn of a new stream a moment after its creator.
        for client in clients:
            eventually("the stream", partial(client.exists, names["S"]), 1)

    steps = [step.split(" -> ") for line in [first, *script.strip().splitlines()] for step in line.split("; ")]
    for turn, (command, wanted) in enumerate(steps):
        # A node may also know a stream for a moment after its deletion.
        client = clients[0 if first.startswith("XADD") else turn % 3]
        send = partial(client.execute_command, *(names.get(word, word) for word in command.split()))
        if wanted.startswith("!"):
            refused(wanted[1:], send)
        elif wanted.startswith("~"):
            expect(command, 0.98 < send() / int(wanted[1:]) < 1.01, True)
        else:
            expect(command, str(send()), wanted)
    return len(steps)


def expiry() -> int:
    """The renewed keys outlast those that began with the same time."""
    ann, bob, _ = CLIENTS
    string, stream, kept_string, kept_stream = keys = [unique("expiry") for _ in range(4)]
    for key in (stream, kept_stream):
        ann.xadd(key, {"a": "1"})
    began = time.monotonic()
    ann.pipeline().set(kept_string, "a", px=1_500).pexpire(kept_stream, 1_500).execute()
    expect("renewed", ann.pipeline().expire(kept_string, 5_000).persist(kept_stream).execute(), [True, True])
    ann.pipeline().set(string, "a", px=1_500).pexpire(stream, 1_500).execute()

    eventually("a key has expired", lambda: ann.exists(string, stream) < 2, True, PATIENCE_S)
    expect("expired early", time.monotonic() - began < 1.5, False)
    eventually("the keys", lambda: [ann.exists(key) for key in keys], [0, 0, 1, 1], PATIENCE_S)
    expect("the lock is free", bob.set(string, "b", nx=True), True)
    ann.xadd(stream, {"b": "2"})
    expect("the new stream", (ann.xlen(stream), ann.ttl(stream)), (1, -1))
    return len(keys)


def ending() -> int:
    """Without a pause, some of these commands meet a stream that has expired and is not deleted yet."""
    ann, entries, groups = CLIENTS[0], unique("ending"), unique("ending")
    deadline = time.monotonic() + PATIENCE_S
    sent = [ann.xadd(entries, {"a": "1"})]
    ann.pexpire(entries, 100)
    while ann.ttl(entries) != -1 and time.monotonic() < deadline:
        sent += [ann.xadd(entries, {"a": "1"}) for _ in range(20)]
    sent.append(ann.xadd(entries, {"a": "1"}))
    kept = [entry for entry, _ in ann.xrange(entries)]
    expect("the new stream has the last entries", (kept, len(kept) < len(sent)), (sent[-len(kept) :], True))

    ann.xgroup_create(groups, "first", mkstream=True)
    ann.pexpire(groups, 100)
    while ann.ttl(groups) != -1 and time.monotonic() < deadline:
        for _ in range(20):
            ann.xgroup_create(groups, unique("later"), mkstream=True)
    expect("the first group stays", "first" in [group["name"] for group in ann.xinfo_groups(groups)], False)
    return len(sent)


def races() -> int:
    keys = [unique("race") for _ in range(200)]

    def take(client: redis.Redis) -> list[bool]:
        pipeline = client.pipeline(transaction=False)
        for key in keys:
            pipeline.set(key, "0", nx=True, ex=5_000)
        return [bool(won) for won in pipeline.execute()]

    def count(client: redis.Redis) -> None:
        for _ in range(20):
            while not client.execute_command("SET", keys[0], int(seen := client.get(keys[0])) + 1, "IFEQ", seen):
                pass

    with ThreadPoolExecutor() as pool:
        expect("winners of each key", {sum(wins) for wins in zip(*pool.map(take, CLIENTS))}, {1})
        list(pool.map(count, CLIENTS))
        taken = pool.map(lambda client: client.getdel(keys[0]), CLIENTS)
        expect("the one reader of the count", [value for value in taken if value], ["60"])
        expect("deleted", sum(pool.map(lambda client: client.delete(*keys), CLIENTS)), len(keys) - 1)
    return len(keys)


def listing() -> int:
    ann, bob, _ = CLIENTS
    prefix, before = unique("listed"), ann.dbsize()
    strings, stream = [f"{prefix}:{number}" for number in range(2_500)], f"{prefix}:stream"
    pipeline = ann.pipeline(transaction=False).xadd(stream, {"a": "1"})
    for key in strings:
        pipeline.set(key, "a")
    pipeline.execute()

    expect("DBSIZE", ann.dbsize(), before + len(strings) + 1)
    expect("INFO", ann.info("keyspace")["db0"]["keys"], before + len(strings) + 1)
    expect("KEYS", sorted(ann.keys(f"{prefix}:*")), sorted([*strings, stream]))
    expect("streams", list(ann.scan_iter(f"{prefix}:*", _type="stream")), [stream])
    # A key that is overwritten during a scan is still found.
    cursor, found = bob.scan(0, f"{prefix}:*", count=500, _type="string")
    ann.set(strings[-1], "b")
    while cursor:
        cursor, more = bob.scan(cursor, f"{prefix}:*", count=500, _type="string")
        found += more
    expect("strings", set(found), set(strings))
    expect("deleted", ann.delete(*strings, stream), len(strings) + 1)
    return len(strings)


def differences() -> int:
    ann, key = CLIENTS[0], unique("large")
    refused("key must be at most 1024 bytes", ann.set, "k" * 1_025, "a")
    refused("its value at most 524288", ann.set, key, "x" * (512 * 1024 + 1))
    ann.set(key, "x" * 512 * 1024, ex=60)
    expect("the largest value", len(CLIENTS[1].getdel(key)), 512 * 1024)

    # A lock of redis-py is taken, but only expires.
    lock = ann.lock(unique("lua"), timeout=60)
    expect("taken", lock.acquire(blocking=False), True)
    refused("DELEX", lock.release)
    return 4 + converse(DIFFERENCES)


def main() -> None:
    report = Report("redis-keys", redis.__version__)
    report.check("strings", partial(converse, STRINGS))
    report.check("types", partial(converse, TYPES))
    report.check("set-with-ttl", partial(converse, SET_WITH_TTL))
    report.check("deadlines-of-strings", partial(converse, DEADLINES, "SET K a -> OK"))
    report.check("deadlines-of-streams", partial(converse, DEADLINES, "XADD K 1-1 a 1 -> 1-1"))
    # The count of all keys comes before the checks whose keys expire.
    for check in (listing, expiry, ending, races, differences):
        report.check(check.__name__, check)
    report.finish()


if __name__ == "__main__":
    main()

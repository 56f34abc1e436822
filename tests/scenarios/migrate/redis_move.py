"""Moves applications between a real Redis and a cluster of three nodes, with TLS and passwords on both sides."""

import json
import signal

from redis_sides import PASSWORD, Application, Sides, login, values
from testbed import Flotilla, attempt, run_scenarios, scenario, session, until


@scenario
def two_applications_move_under_load_and_one_returns(flotilla: Flotilla) -> None:
    sides = Sides(flotilla)
    old, new = sides.old, sides.new
    orders, mails = Application("orders", old), Application("mails", old)
    with mails.running(old):
        with orders.running(old):
            orders.produce(old, 10_000)
            sides.migrate("cutover --stream orders --timeout 1s", "still in use", status=1)
        for turn in range(4):
            sides.interrupt("cutover --stream orders", new, "orders", kills_leader=turn == 3)
        sides.migrate("cutover --stream orders")
        sides.assert_equal("orders")

    with orders.running(new):
        mails.produce(old, 10_000)
        for turn in range(3):
            sides.interrupt("cutover --stream mails", new, "mails", kills_leader=turn == 2)
        sides.migrate("cutover --stream mails")
        sides.assert_equal("mails")
        with mails.running(new):
            sides.migrate("cutover --stream mails", "already moved")
            sides.migrate("verify", user="reader")
            mails.produce(new, 1_000)

        # A paused Redis holds the rollback at its first write, so each run copies exactly one page.
        for _ in range(3):
            old.client_pause(600_000, all=False)
            command = flotilla.spawn(*sides.words("rollback --stream mails"), env=login("mover"))
            until("the rollback writes", lambda: old.info("clients")["blocked_clients"])
            command.send(signal.SIGSTOP)
            length = old.xlen("mails")
            old.client_unpause()
            until("Redis has more entries", lambda length=length: old.xlen("mails") > length)
            command.kill()
        sides.migrate("rollback --stream mails")
        sides.assert_equal("mails")
        with mails.running(old):
            sides.migrate("rollback --stream mails", "already moved")

    assert sides.active() == {"orders": "flotilla", "mails": "source"}
    sides.migrate("verify", user="reader")
    sides.migrate("finish")
    orders.assert_complete(new)
    mails.assert_complete(old)
    flotilla.assert_not_stored_or_printed(PASSWORD)


@scenario
def every_detail_moves_in_both_directions(flotilla: Flotilla) -> None:
    sides = Sides(flotilla, "--append-only=false")
    old, new = sides.old, sides.new
    for number in range(1, 1_301):
        old.execute_command("XADD", "d:big", f"7-{number}", "a", b"\xff\r\n\0", "a", number, b"\xfe", "")
    old.xgroup_create("d:big", "slow", 0)
    old.xgroup_create("d:big", "late", "$")
    old.xreadgroup("slow", "ann", {"d:big": ">"}, count=1_100)
    old.xclaim("d:big", "slow", "bob", 0, ["7-3"], idle=3_600_000, retrycount=5)
    old.xgroup_createconsumer("d:big", "slow", "idle")
    old.xdel("d:big", "7-1200", "7-1300")
    old.xgroup_create("d:never", "first", 0, mkstream=True)
    old.xadd("d:trimmed", {"v": 1}, "99999999999999-5", maxlen=0, approximate=False)
    for key in ("d:holes", "d:released", "d:emptied"):
        old.xadd(key, {"v": 1}, "1-1")
        old.xgroup_create(key, "workers", 0)
        old.xreadgroup("workers", "ann", {key: ">"})
    old.xdel("d:holes", "1-1")
    old.execute_command("XNACK", "d:released", "workers", "FAIL", "IDS", 1, "1-1")
    old.expire("d:big", 3_600)
    old.set("lock:held", "ann", ex=3_600)
    old.set("lock:freed", "ann")
    old.set("cache", 1)

    moving = "--stream d:* --strings lock:*"
    changes = old.info()["rdb_changes_since_last_save"]
    sides.migrate(f"cutover {moving}", "pending ids of deleted entries not copied: 1")
    assert old.info()["rdb_changes_since_last_save"] == changes
    sides.assert_equal("d:big", "d:never", "d:trimmed")
    assert new.xinfo_stream("d:big")["max-deleted-entry-id"] == b"7-1300"
    assert new.xautoclaim("d:big", "slow", "bob", 3_000_000, count=1, justid=True) == [b"7-3"]
    assert new.xautoclaim("d:released", "workers", "bob", 3_000_000, justid=True) == [b"1-1"]
    assert 3_000 < new.ttl("d:big") <= 3_600 and 3_000 < new.ttl("lock:held") <= 3_600
    assert (new.get("lock:held"), new.ttl("lock:freed"), new.get("cache")) == (b"ann", -1, None)

    new.xack("d:big", "slow", "7-1", "7-2", "7-9")
    new.xtrim("d:big", minid="7-3", approximate=False)
    new.xdel("d:big", "7-9")
    new.persist("d:big")
    new.xack("d:emptied", "workers", "1-1")
    new.xtrim("d:emptied", 0, approximate=False)
    for key in ("d:big", "d:new"):
        new.xadd(key, {"v": 2})
    new.delete("d:never", "lock:freed")
    new.set("lock:held", "bob", ex=3_600)
    sides.migrate(f"cutover {moving}", "already moved")
    sides.migrate(f"rollback {moving}", "d:never: not copied")
    sides.assert_equal("d:big", "d:new", "d:trimmed", "d:emptied")
    assert (old.ttl("d:big"), old.get("lock:held"), old.get("lock:freed")) == (-1, b"bob", None)

    old.xadd("d:big", {"v": 3})
    old.xtrim("d:new", 0, approximate=False)
    old.set("lock:held", "cem")
    sides.migrate(f"cutover {moving}")
    sides.assert_equal("d:big", "d:new", "d:never")
    assert new.get("lock:held") == b"cem"


@scenario
def newer_data_is_never_overwritten(flotilla: Flotilla) -> None:
    sides = Sides(flotilla, "--append-only=false")
    old, new = sides.old, sides.new
    for key in ("taken", "forgotten", "split", "read"):
        old.xadd(key, {"v": "first"}, "1-1")
    old.xgroup_create("read", "workers", 0)
    old.set("lease", "first")
    new.xadd("taken", {"v": "another program"}, "1-1")
    sides.migrate("cutover --stream taken", "Flotilla already has records in the Redis stream taken", status=1)
    assert values(new, "taken") == ["another program"]
    old.delete("taken")
    sides.migrate("cutover --stream forgotten --stream split --stream read --strings lease")

    for client, name in ((new, "new"), (old, "old")):
        client.xadd("forgotten", {"v": name})
        client.xadd("split", {"v": name})
        client.set("lease", name)
    sides.migrate("verify", "Redis has the entry", status=1)
    until("health names the stream", lambda: "stream forgotten" in flotilla.attempt("cluster", "health").stdout)
    sides.migrate("finish", "--force", status=1)
    for verb in ("cutover", "rollback"):
        sides.migrate(f"{verb} --stream forgotten", "--late", status=1)
    for _ in range(2):
        sides.migrate("cutover --stream forgotten --late")
    sides.migrate("rollback --stream split --late")
    assert values(old, "split") == ["first", "old", "new"]
    sides.migrate("verify")
    sides.migrate("rollback --stream forgotten")
    assert values(old, "forgotten") == values(new, "forgotten") == ["first", "new", "old"]

    old.xreadgroup("workers", "ann", {"read": ">"})
    sides.migrate("rollback --stream read", "has read further in Redis", status=1)
    sides.migrate("rollback --strings lease", "--keep-strings", status=1)
    assert (old.xpending("read", "workers")["pending"], old.get("lease")) == (1, b"old")
    sides.migrate("rollback --stream read --keep-positions flotilla --strings lease --keep-strings flotilla")
    assert (old.xpending("read", "workers")["pending"], old.get("lease")) == (0, b"new")


@scenario
def late_entries_arrive_once_and_no_group_is_lost(flotilla: Flotilla) -> None:
    sides = Sides(flotilla, "--append-only=false")
    old, new = sides.old, sides.new
    for client, name in ((old, "old"), (new, "new")):
        client.xadd("early", {"v": name})
        client.set("owner", name)
    old.xgroup_create("early", "workers", 0)
    sides.migrate("cutover --stream early --late --strings owner", "--keep-strings", status=1)
    sides.migrate("cutover --stream early --late")
    [[_, entries]] = new.xreadgroup("workers", "ann", {"early": ">"})
    assert [fields[b"v"] for _, fields in entries] == [b"new", b"old"]

    # An entry below the last id of Redis can arrive there only if the stream is replaced.
    old.xadd("early", {"v": "last"}, "99999999999999-0")
    old.xgroup_create("early", "forgotten", 0)
    sides.migrate("cutover --stream early --late")
    sides.migrate("rollback --stream early", "the group forgotten exists only in Redis", status=1)
    new.xgroup_create("early", "forgotten", 0)
    sides.migrate("rollback --stream early")
    sides.assert_equal("early")


@scenario
def a_reading_user_suffices_and_a_changed_byte_fails_verify(flotilla: Flotilla) -> None:
    sides = Sides(flotilla)
    sides.old.xadd("audit", {"v": "a"}, "1-1")
    sides.migrate("cutover --stream audit", "--no-rollback", status=1, user="reader")
    sides.migrate("cutover --stream audit", "rejected the login", status=1, user="nobody")
    sides.migrate("cutover --stream absent", "no stream matches absent", status=1)
    assert not sides.new.exists("audit")
    sides.migrate("cutover --stream audit --no-rollback", user="reader")
    sides.migrate("verify", "equal entries 1", user="reader")
    sides.migrate("abort", "audit", status=1)
    for env in ({}, login("nobody")):
        assert "cannot verify the streams" in flotilla.cli(*sides.words("finish"), status=1, env=env)

    other_database = sides.old.pipeline().select(2).xadd("second", {"v": "c"}).select(0)
    other_database.execute()
    flotilla.cli("migrate", "cutover", "--stream", "second", "--source", f"{sides.url}/2", env=login("mover"))
    assert values(sides.new, "second") == ["c"] and sides.active() == {"audit": "flotilla"}

    sides.old.delete("audit")
    sides.old.xadd("audit", {"v": "b"}, "1-1")
    sides.migrate("verify", "the entry 1-1 differs", status=1, user="reader")


@scenario
def the_dry_run_needs_no_cluster(flotilla: Flotilla) -> None:
    def verdicts(user: str, status: int) -> dict[str, str]:
        result = attempt("migrate", "run", sides.url, "--dry-run", "-o", "json", env=login(user))
        assert result.returncode == status, result.stdout + result.stderr
        return {item["name"]: item["verdict"] for item in json.loads(result.stdout)["items"]}

    sides = Sides(flotilla)
    sides.old.xadd("jobs", {"v": 1})
    assert verdicts("reader", 0).items() >= {"jobs": "fits", "commands": "unknown"}.items()
    assert "unknown" not in verdicts("assessor", 0).values()

    sides.old.lpush("list", 1)
    sides.old.eval("for n = 1, 1000000 do redis.call('XADD', KEYS[1], '*', 'v', n) end", 1, "long")
    found = verdicts("assessor", 1)
    assert {name for name, verdict in found.items() if verdict == "blocks"} == {"EVAL", "LPUSH", "list", "long"}, found
    assert found["XADD"] == "fits"


with session():
    run_scenarios(Flotilla(nodes=3, secure=True))

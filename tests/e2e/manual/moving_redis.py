"""Follows docs/develop/from-redis.md beside a real Redis, and then copies streams that are harder."""

import subprocess

from redis import Redis

from moving import NODES, PORT, Script, follow, old_system

SOURCE, TARGET = f"redis://reader:any@127.0.0.1:{PORT}", f"redis://{NODES[0]['redis']}"
old, new = Redis(host="127.0.0.1", port=PORT, protocol=2), Redis.from_url(TARGET, protocol=2)
copy = Script("from_redis.py", SOURCE, TARGET)


def state(client, key):
    stream = client.xinfo_stream(key)
    groups = {
        group["name"]: (
            group["last-delivered-id"],
            sorted((consumer["name"], consumer["pending"]) for consumer in client.xinfo_consumers(key, group["name"])),
            [(one["message_id"], one["consumer"], one["times_delivered"])
             for one in client.xpending_range(key, group["name"], "-", "+", 10_000)],
        )
        for group in client.xinfo_groups(key)
    }
    raw = Redis(connection_pool=client.connection_pool)
    raw.response_callbacks.clear()
    return raw.xrange(key), stream["last-generated-id"], stream["entries-added"], groups


def the_guide_is_true():
    old.set("counter", 1)
    for id in ("1798288717000-0", "1798288717412-0", "1798288717958-0"):
        old.xadd("jobs", {"task": "resize"}, id)
    old.xgroup_create("jobs", "workers", 0)
    old.xreadgroup("workers", "ann", {"jobs": ">"}, count=2)
    old.xack("jobs", "workers", "1798288717000-0")
    follow("from-redis.md", "old:6379")
    new.delete("jobs")
    copy.says("jobs: copied: entries 3, groups 1, pending 1",
              "1 of 1 streams copied; keys of other types, not copied: 1")


def an_interrupted_copy_ends_the_same_as_its_source():
    pipeline = old.pipeline()
    for number in range(1, 2_001):
        pipeline.execute_command("XADD", "big:eu", f"7-{number}", "a", b"\xff\r\n\0", "a", number, b"\xfe", "")
    pipeline.execute()
    old.xgroup_create("big:eu", "slow", 0)
    old.xgroup_create("big:eu", "late", "$")
    old.xreadgroup("slow", "ann", {"big:eu": ">"}, count=600)
    old.xclaim("big:eu", "slow", "bob", 0, ["7-3"], idle=3_600_000, retrycount=5)
    old.xgroup_createconsumer("big:eu", "slow", "idle")
    old.xack("big:eu", "slow", "7-2")
    old.xdel("big:eu", "7-1000", "7-2000")
    old.xgroup_create("never", "first", 0, mkstream=True)
    old.xadd("trimmed", {"a": 1}, "99999999999999-5", maxlen=0, approximate=False)

    copy.kill_once(lambda: new.xlen("big:eu"))
    # The node may still be storing the killed run's pipeline, which fails this run and harms nothing.
    subprocess.run(copy.command)
    copy.says("big:eu: copied: entries 1998, groups 2, pending 599", "4 of 4 streams")
    for key in ("jobs", "big:eu", "never", "trimmed"):
        assert state(new, key) == state(old, key), key
    assert new.xautoclaim("big:eu", "slow", "bob", 3_000_000, justid=True) == [b"7-3"]


def a_further_run_follows_the_source():
    old.xadd("jobs", {"task": "crop"})
    old.xack("jobs", "workers", "1798288717412-0")
    old.xreadgroup("workers", "bob", {"jobs": ">"}, count=1)
    copy.says("jobs: copied: entries 4, groups 1, pending 1")
    assert state(new, "jobs") == state(old, "jobs")


def what_is_not_kept_is_named():
    old.xadd("holes", {"a": 1}, "1-1")
    old.xadd("holes", {"a": 2}, "1-2")
    old.xgroup_create("holes", "workers", 0)
    old.xreadgroup("workers", "ann", {"holes": ">"})
    old.xdel("holes", "1-1")
    old.expire("holes", 3_600)
    old.xdel("jobs", "1798288717000-0")
    copy.says("holes: not kept: 1 pending ids", "holes: not kept: the key's time", "jobs: differs: Flotilla has 1 ")


def the_work_of_moved_clients_is_not_undone():
    assert new.xreadgroup("workers", "ann", {"jobs": ">"})[0][1][0][1] == {b"task": b"crop"}
    new.xadd("holes", {"a": 3})
    old.xadd("taken", {"from": "redis"}, "1-1")
    new.xadd("taken", {"from": "another program"}, "1-1")
    before = [state(new, key) for key in ("jobs", "holes", "taken")]
    copy.says("jobs: failed: the group workers", "holes: failed: Flotilla has newer", "taken: failed", status=1)
    assert before == [state(new, key) for key in ("jobs", "holes", "taken")]
    Script("from_redis.py", TARGET, f"redis://127.0.0.1:{PORT}").says("the target is not Flotilla", status=1)


with old_system("redis-server", "--bind", "127.0.0.1", "--port", str(PORT), "--save", "", "--loglevel", "warning"):
    # This user shows that the script changes nothing in Redis.
    old.execute_command("ACL", "SETUSER", "reader", "on", "nopass", "~*", "+@read", "+@connection")
    the_guide_is_true()
    an_interrupted_copy_ends_the_same_as_its_source()
    a_further_run_follows_the_source()
    what_is_not_kept_is_named()
    the_work_of_moved_clients_is_not_undone()

"""Works on with what is stored: appends to every topic, goes on as the producers, members and publishers that there were, and ends what was not finished.
Returns once all of it has happened."""

import asyncio
from typing import Any

from kafka.protocol.consumer import HeartbeatRequest

import jetstream
import level4
import level5
import level6
from cluster import Metadata, amqp, ask, batch, coordinator, eventually, good, holds, http, storage_version
from fill import finished
from fill_groups import commit, in_shard
from fill_level3 import IN_LOG, IN_SNAPSHOT
from fill_queues import await_standing, publish, queue, standing, take
from fill_topics import append, create, some
from read import LATEST, end, fetched, groups, listed, producers, reassignments


def write(topic: str, partition: int) -> None:
    """Appends behind the last record of before, and reads it."""
    before = end(topic, partition, LATEST)
    records = some(2, 5_000, 3, "written on")
    assert append(topic, partition, batch(records)) == before, f"{topic}/{partition} does not go on at {before}"
    found = eventually(lambda: fetched(topic, partition, before))
    assert [row["offset"] for row in found] == [before, before + 1], found


def produce_on() -> None:
    """As each idempotent producer: its last batch once more, which changes nothing, and the next one."""
    stop = end("idempotent", 0, LATEST)
    for known, (epoch, last, _) in producers("idempotent", 0).items():
        again = batch(some(3, 0, 0, f"producer {known} again"), producer=(int(known), epoch, last - 2))
        assert append("idempotent", 0, again) < stop, "a batch that came before was taken again"
        assert append("idempotent", 0, batch(some(1), producer=(int(known), epoch, last + 1))) == stop
        stop += 1


def member_on(name: str, told: dict[str, Any]) -> None:
    """A member that had its share is known."""
    ((member, shown),) = told["members"].items()

    def beat() -> None:
        request = HeartbeatRequest(
            version=3, group_id=name, generation_id=1, member_id=member, group_instance_id=shown["instance"]
        )
        good(ask(coordinator(name), request).error_code, f"heartbeat of {name}")

    eventually(beat)


def consume_on() -> None:
    """Groups commit, and members are heard of."""
    found = groups()
    for shard in (0, 1):
        commit(in_shard("offsets", shard), 9, "committed on")
        name = in_shard("stable", shard)
        member_on(name, found[name])


def queue_on() -> None:
    """Old queues take, refuse, route and give; one is new."""
    connection = eventually(amqp)
    channel = connection.channel()
    channel.confirm_delivery()
    before = {name: standing(name)["ready"] for name in ("orders", "once", "bound", "graves")}
    publish(channel, "", "once", "known", message_id="a")
    publish(channel, "", "once", "not known", message_id="c")
    publish(channel, "by-fanout", "ships.blue", "routed on")
    publish(channel, "by-headers", "", "routed on", headers={"size": 7})
    for name in ("orders", "dying"):
        publish(channel, "", name, "published on")
        for tag in take(channel, name, 1):
            channel.basic_reject(tag, requeue=False)
    await_standing("once", ready=before["once"] + 1)
    await_standing("bound", ready=before["bound"] + 2)
    await_standing("orders", ready=before["orders"])
    await_standing("graves", ready=before["graves"] + 1)
    # Declared once more as it was: other arguments would be refused.
    queue(channel, "ranked", max_priority=9)
    queue(channel, "new")
    publish(channel, "", "new", "the first")
    connection.close()


def finalize() -> None:
    """Raises the storage level to the highest of this build."""
    newest = storage_version()["max"]
    http("POST", "/v1/features", {"set": {"storage.version": newest}})
    assert storage_version()["level"] == newest


def declare_on() -> None:
    """An old queue is declared again with arguments that it has not kept, before and after the upgrade is final."""

    def shown(path: str, name: str) -> Any:
        return next(row for row in http("GET", path) if (row["vhost"], row["name"]) == ("/", name))

    def declare(new: str) -> tuple[Any, int, int]:
        """What a new queue has kept; how many queues a policy for classic queues has, and would gain if it were set again."""
        queue(channel, "ranked", max_priority=9, queue_mode="lazy", my_team=new)
        assert shown("/v1/queues", "ranked")["arguments"] == {"x-max-priority": 9}
        queue(channel, new, my_team="shop")
        report = shown("/v1/policies", "typed")
        return shown("/v1/queues", new)["arguments"], report["queues"], report["queues_changed_if_set_again"]

    connection = eventually(amqp)
    channel = connection.channel()
    policy = {"name": "typed", "pattern": "^ranked$", "apply-to": "classic_queues", "definition": {"max-length": 1000}}
    if storage_version()["level"] < 3:
        http("POST", "/v1/policies", policy)
        assert declare("early") == ({}, 0, 1)
        finalize()
        assert declare("late") == ({"x-my-team": "shop"}, 0, 1)
    http("POST", "/v1/policies", policy)
    assert declare("late") == ({"x-my-team": "shop"}, 1, 0)
    connection.close()


def finish() -> None:
    """Replicas may catch up again, an operator lets a move go on, and node 2 may lead."""
    http("POST", "/v1/configs", {"unset": ["leader.replication.throttled.rate"]})
    for number, operation in listed("/v1/operations", "id", ("state",)).items():
        if operation["state"] == "paused":
            http("POST", f"/v1/operations/{number}/resume", {})
            finished(int(number))

    def check() -> None:
        left = reassignments()
        holds(not left, left)

    eventually(check, 60)
    http("POST", "/v1/nodes/2/undrain", {})


def use_features(stored_level: int, name: str) -> None:
    """Continues to use the objects called `name` that only the higher storage levels have."""
    if stored_level >= 4:
        level4.go_on(name)
    if stored_level >= 5:
        level5.go_on(name)
    if stored_level >= 6:
        level6.go_on(name)


if __name__ == "__main__":
    stored_level = storage_version()["level"]
    finish()
    queues = {row["topic"] for row in http("GET", "/v1/queues")}
    for name, topic in eventually(Metadata).topics.items():
        for part in topic.partitions:
            if name not in queues and not name.startswith(level6.READ_ONLY):
                write(name, part.partition_index)
    produce_on()
    consume_on()
    queue_on()
    create("new-topic", 1)
    write("new-topic", 0)
    declare_on()
    use_features(stored_level, IN_SNAPSHOT)
    overfull = asyncio.run(jetstream.overfill()) if storage_version()["level"] == 4 else None
    finalize()
    use_features(stored_level, IN_LOG)
    if overfull:
        asyncio.run(jetstream.check_overfull(overfull))

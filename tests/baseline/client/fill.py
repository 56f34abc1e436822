"""Fills the cluster that the environment names, one step a call: fill.py STEP. The maker of the folders starts and stops nodes between the steps."""

import asyncio
import sys
from concurrent.futures import ThreadPoolExecutor

import jetstream
import level4
import level5
import level6
import redis_streams
import share_groups
import transactions
from cluster import Metadata, amqp, eventually, holds, http, storage_version
from fill_groups import LONGEST_MS, Member, groups, in_shard
from fill_level3 import IN_LOG, IN_SNAPSHOT, level3
from fill_queues import await_standing, publish, queue, queues, standing, take
from fill_topics import add_partitions, alter, append, batch, create, delete, move, moved, new_producer, replace_configs, some, topics
from read import reassignments

# The controller takes a snapshot after every 1,000 entries, and keeps 1,000 behind it. With the earlier entries, these
# must pass the second snapshot, and all later entries must stay below the third. storage/tests/rocks/baseline.rs checks it.
COMMANDS = 1_800
# So little that a new replica does not catch up.
TRICKLE = "1"


def set_settings(node: int | None = None, **settings: str) -> None:
    values = {key.replace("_", "."): value for key, value in settings.items()}
    http("POST", "/v1/configs", {"node": node, "set": values})


def set_features() -> None:
    http("POST", "/v1/features", {"set": {"group.version": 1}})


def commands() -> None:
    """What the controller is asked for, each once."""
    create("changed", 1, retention_ms="-1")
    add_partitions("changed", 2)
    alter("changed", "retention.ms", "86400000")
    replace_configs("changed", retention_bytes="1000000")
    move("changed", 0, [2, 1])
    moved("changed", 0, [2, 1])
    delete("changed")
    set_features()
    http("POST", "/v1/features", {"set": {"storage.version": storage_version()["max"]}})


def for_ever() -> None:
    """Nothing that is stored ends by its age."""
    set_settings(
        group_initial_rebalance_delay_ms="0",
        group_min_session_timeout_ms="100",
        group_max_session_timeout_ms=str(LONGEST_MS),
        group_consumer_session_timeout_ms=str(LONGEST_MS),
        log_retention_ms="-1",
        offsets_retention_minutes=str(2**31 - 1),
        offsets_retention_check_interval_ms="1000",
        transaction_max_timeout_ms=str(LONGEST_MS),
        transactional_id_expiration_ms=str(LONGEST_MS),
    )


def begin() -> None:
    """Settings, everything that clients make, and a controller that has a snapshot behind it."""
    for_ever()
    set_settings(2, message_max_bytes="2000000")
    commands()
    topics()
    queues()
    create("failed", 1)
    level3(IN_SNAPSHOT)
    level4.fill(IN_SNAPSHOT)
    level5.fill(IN_SNAPSHOT)
    level6.fill(IN_SNAPSHOT)
    groups()
    with ThreadPoolExecutor(16) as threads:
        list(threads.map(lambda _: eventually(set_features), range(COMMANDS)))
    level3(IN_LOG)
    level4.fill(IN_LOG)
    level5.fill(IN_LOG)
    level6.fill(IN_LOG)


def finished(operation: int | None) -> None:
    """Waits for the end of an operation."""

    def check() -> None:
        found = http("GET", f"/v1/operations/{operation}")
        holds(found["state"] == "finished", found)

    if operation:
        eventually(check, 90)


def leave() -> None:
    """Everything goes from node 4, which came to the cluster later."""
    commands()
    new_producer(3)
    finished(http("POST", "/v1/rebalance", {})["operation"])
    finished(http("POST", "/v1/nodes/4/decommission", {})["operation"])


def remove() -> None:
    """Node 4 is stopped: the cluster forgets it."""
    eventually(lambda: http("DELETE", "/v1/nodes/4", {}))


def pause() -> None:
    """Node 2 is drained, which holds the only replica of nothing. Two partitions are on their way to node 3 and do not arrive; an operator holds one of them up."""
    move("moved", 0, [3])
    moved("moved", 0, [3])
    eventually(lambda: holds(http("GET", "/v1/nodes/2/can-stop")["safe"], "node 2 cannot be drained"))
    finished(http("POST", "/v1/nodes/2/drain", {})["operation"])
    for name in ("learning", "parked"):
        create(name, 1, [1])
        for number in range(20):
            append(name, 0, batch(some(1, 100_000, 0, f"{name} {number}")))
    set_settings(leader_replication_throttled_rate=TRICKLE)
    move("learning", 0, [1, 3])
    operation = http("POST", "/v1/topics/parked/partitions/0/replicas", {"nodes": [3]})["operation"]
    eventually(lambda: holds("parked/0" in reassignments(), "the move has not begun"))
    http("POST", f"/v1/operations/{operation}/pause", {})

    connection = eventually(amqp)
    channel = connection.channel()
    channel.confirm_delivery()
    create("faraway", 1, [3])
    queue(channel, "faraway")
    queue(channel, "near", dead_letter_exchange="", dead_letter_routing_key="faraway")
    for number in range(4):
        publish(channel, "", "near", f"letter {number}")
    connection.close()
    transactions.write_to_node_3()


def last() -> None:
    """Node 3 is gone: dead letters and commit markers wait for it, a member joins, and share groups hold records."""
    eventually(lambda: Metadata().leader("near", 0))
    connection = eventually(amqp)
    channel = connection.channel()
    for tag in take(channel, "near", 3):
        channel.basic_reject(tag, requeue=False)
    await_standing("near", ready=1, dead_pending=3)
    print(standing("near"))
    connection.close()
    append("plain", 0, batch(some(5, 0, 0, "without node 3")))
    Member(in_shard("latest", 3)).join().sync()
    transactions.commit_without_node_3()
    for name in (IN_SNAPSHOT, IN_LOG):
        share_groups.hold(name)


def unfinalized() -> None:
    """On the folders of the previous release: what clients add while the cluster stays at its storage level."""
    create("added", 2)
    append("added", 1, batch(some(5, 0, 2, "before the upgrade is final")))
    with eventually(amqp) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        publish(channel, "", queue(channel, "added-stream", queue_type="stream"), "before the upgrade is final")
    redis_streams.fill_unfinalized()
    asyncio.run(jetstream.fill("added"))
    version = storage_version()
    assert version["level"] < version["max"], version


if __name__ == "__main__":
    {step.__name__: step for step in (begin, leave, remove, pause, last, unfinalized)}[sys.argv[1]]()

"""Checks name clashes and --rename. The source is another Flotilla node, so these scenarios need no other broker."""

import json
from typing import Any

from kafka_sides import Side
from nats_sides import Side as NatsSide
from redis_sides import plain_client, values
from testbed import Flotilla, attempt, run_scenarios, scenario, session, until


def blockers(flotilla: Flotilla, *words: str) -> dict[str, str]:
    """The reasons of the dry run's name clashes, by log."""
    report = flotilla.json("migrate", "run", *words, "--dry-run")
    assert report["clashes_checked"], report["clash_check"]
    blocking = [item for item in report["items"] if item["verdict"] == "blocks"]
    return {item["name"]: item["reason"] for item in blocking if item["reason"].startswith("Name clash")}


def states(flotilla: Flotilla, url: str) -> dict[str, Any]:
    migrations = flotilla.json("migrate", "status", "--source", url)["migrations"]
    return {log["name"]: log["state"] for migration in migrations for log in migration["logs"]}


@scenario
def a_topic_with_a_taken_name_stays_until_it_is_renamed(source: Flotilla, flotilla: Flotilla) -> None:
    old, new = Side(source.kafka_config), Side(flotilla.kafka_config)
    for topic in ("k-used", "k-empty", "k-queue", "k-a.b"):
        old.create(topic, configs={"retention.ms": "360000000"})
        old.write(topic, range(5))
    old.commit("billing", "k-used", 2)
    for topic in ("k-used", "k-empty", "k-a_b"):
        new.create(topic)
    new.write("k-used", [100])
    flotilla.cli("queue", "declare", "k-queue")
    url = f"kafka://{source.bootstrap}"
    selection = (url, "--only", "k-*")

    found = blockers(flotilla, *selection)
    assert found.keys() == {"k-used", "k-queue", "k-a.b"} and "k-a_b" in found["k-a.b"], found
    for rename, error in (("k-typo=x", "no topic k-typo"), ("k-used=k-empty", "one name"), ("k-used=a b", "invalid")):
        assert error in flotilla.cli("migrate", "run", *selection, "--rename", rename, status=1)
    assert not flotilla.json("migrate", "status", "--source", url)["migrations"]

    run = flotilla.spawn("migrate", "run", *selection)
    expected = {"k-empty": "mirror", "k-used": "clash", "k-queue": "clash", "k-a.b": "clash"}
    until("only the empty topic is a mirror", lambda: states(flotilla, url) == expected)
    run.kill()
    assert states(flotilla, url) == expected
    for line in ("verify", "cutover --topic k-used", "cutover --topic k-*"):
        assert "name clash" in flotilla.cli("migrate", *line.split(), "--source", url, status=1)

    run = flotilla.spawn("migrate", "run", url, "--only", "k-used", "--rename", "k-used=renamed")
    until("the renamed topic is copied", lambda: new.numbers("renamed") == list(range(5)))
    run.kill()
    assert not blockers(flotilla, url, "--only", "k-used", "--only", "k-empty")
    for line in (f"run {url}", f"verify --source {url}"):
        assert "conflicts" in flotilla.cli("migrate", *line.split(), "--rename", "k-used=other", status=1)

    moving = ("--topic", "k-used", "--group", "billing", "--source", url)
    flotilla.cli("migrate", "cutover", *moving)
    assert (new.position("billing", "renamed"), new.get_config("renamed", "retention.ms")) == (2, "360000000")
    new.write("renamed", [5])
    new.commit("billing", "renamed", 6)
    flotilla.cli("migrate", "verify", "--topic", "k-used", "--source", url)
    flotilla.cli("migrate", "rollback", *moving)
    assert (old.numbers("k-used"), old.position("billing", "k-used")) == (list(range(6)), 6)
    assert new.numbers("k-used") == [100] and not old.partitions("renamed")


@scenario
def a_redis_stream_moves_under_another_name_and_back(source: Flotilla, flotilla: Flotilla) -> None:
    old, new = (plain_client(side.nodes[0]["redis"]) for side in (source, flotilla))
    for key in ("r:jobs", "r:free"):
        old.xadd(key, {"v": "old"})
    old.xgroup_create("r:jobs", "workers", 0)
    old.xreadgroup("workers", "ann", {"r:jobs": ">"})
    new.xadd("r:jobs", {"v": "another application"})
    url = f"redis://{source.nodes[0]['redis']}"

    def migrate(line: str, status: int = 0) -> str:
        return flotilla.cli("migrate", *line.split(), "--source", url, status=status)

    report = json.loads(attempt("migrate", "run", url, "--only", "r:*", "--dry-run", "-o", "json").stdout)
    assert not report["clashes_checked"] and "No clashes were checked" in report["clash_check"], report
    assert blockers(flotilla, url, "--only", "r:*").keys() == {"r:jobs"}
    cutover = "cutover --stream r:* --no-rollback"
    for line in (f"run {url} --only r:*", cutover, f"{cutover} --late", "verify", "finish"):
        assert "name clash" in migrate(line, status=1)
    assert states(flotilla, url) == {"r:free": "writable", "r:jobs": "clash"}

    migrate(f"run {url} --rename r:jobs=r:renamed")
    migrate("cutover --stream r:jobs --no-rollback")
    assert new.xpending("r:renamed", "workers")["pending"] == 1 and not blockers(flotilla, url, "--only", "r:*")
    assert "r:jobs (r:renamed in Flotilla)" in migrate("status")
    new.xadd("r:renamed", {"v": "new"})
    migrate("verify")
    migrate("rollback --stream r:*")
    assert values(old, "r:jobs") == ["old", "new"] and not old.exists("r:renamed")
    assert values(new, "r:jobs") == ["another application"]


@scenario
def a_nats_stream_keeps_its_subjects_and_consumers_under_another_name(source: Flotilla, flotilla: Flotilla) -> None:
    old, new = (NatsSide([side.nodes[0]["nats"]]) for side in (source, flotilla))
    for stream in ("n-orders", "n-audit"):
        old.stream(stream, 3)
    old.receives("n-orders", "workers", [1])
    new.do("STREAM.CREATE.other", name="other", subjects=["n-audit.odd"])
    flotilla.cli("queue", "declare", "n-orders")
    url = f"nats://{source.nodes[0]['nats']}"

    found = blockers(flotilla, url)
    assert "the queue n-orders" in found["n-orders"] and "overlaps" in found["n-audit"], found
    flotilla.spawn("migrate", "run", url, "--rename", "n-orders=n-renamed")
    until("only the overlap remains", lambda: states(flotilla, url) == {"n-orders": "mirror", "n-audit": "clash"})
    flotilla.cli("migrate", "cutover", "--stream", "n-orders", "--no-rollback", "--source", url)
    flotilla.cli("migrate", "verify", "--stream", "n-orders", "--source", url)
    new.fill("n-orders", [4])
    new.receives("n-renamed", "workers", [2, 3, 4])


with session():
    run_scenarios(Flotilla(), Flotilla())

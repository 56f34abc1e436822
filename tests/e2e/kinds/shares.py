"""A share group in the operator's tools, beside the consumers of other doors, and through both kinds of restore.

The argument is the first of six free ports.
"""

import json
from collections.abc import Callable
from contextlib import closing
from typing import Any

from confluent_kafka import TopicPartition
from node import ADDRESSES, Clients, Refused, flotilla, http, result, started
from sharing import ACCEPT, REJECT, RELEASE, Member
from testbed import WORK, get, until

BACKUP = str(WORK / "backup")


def refusal(call: Callable[[], object]) -> str:
    try:
        call()
    except Refused as refused:
        return str(refused)
    raise AssertionError("it was served")


def page(path: str) -> str:
    return get(f"http://{ADDRESSES['admin']}{path}") or ""


def shows(what: str, look: Callable[[], Any], expected: Any) -> None:
    try:
        until(what, lambda: look() == expected, interval_s=0.05)
    except BaseException:
        print(f"{what}: {look()}, not {expected}")
        raise


def has_row(topic: str, *figures: int) -> None:
    """The topic's only consumer is a share group with these members, and waiting, pending and dead records."""
    keys = ("kind", "members", "waiting", "in_flight", "dead")

    def rows() -> list[list[Any]]:
        return [[row[key] for key in keys] for row in http("GET", f"/v1/consumers?log={topic}")]

    shows(f"the consumers of {topic}", rows, [["share_group", *figures]])


def starts(group: str, topic: str) -> list[int]:
    return [row["committed"] for row in http("GET", f"/v1/groups/{group}")["partitions"] if row["topic"] == topic]


def produce(topic: str, partition: int, count: int) -> None:
    for _ in range(count):
        flotilla("topic", "produce", topic, "-p", str(partition))


def work() -> Member:
    """In each partition, the member accepts offset 1 and rejects 2, holds 3, and has not fetched 4."""
    flotilla("topic", "create", "jobs", "-p", "2")
    member = Member("workers", "jobs")
    for partition in (0, 1):
        produce("jobs", partition, 4)
    member.start_at(1, 1)
    member.beat(0)
    for partition in (0, 1):
        assert member.take(partition) == [1, 2, 3]
        member.acknowledge(ACCEPT, 1, 1, partition)
        member.acknowledge(REJECT, 2, 2, partition)
    for partition in (0, 1):
        produce("jobs", partition, 1)
    return member


def check_shown() -> None:
    has_row("jobs", 1, 2, 2, 2)
    assert http("GET", "/v1/consumers?log=jobs")[0]["lag_seconds"] > 0
    assert " ".join(flotilla("consumer", "ls").stdout.split()).count("workers share_group jobs topic / 1 2 2 ") == 1

    lines = [line.split() for line in flotilla("group", "describe", "workers").stdout.splitlines()]
    assert " ".join(lines[0]) == "workers: Stable, share protocol, 1 member, lag 4", lines
    assert lines[3][:4] + lines[3][-3:] == ["jobs-1", "3", "5", "2", "1", "1", "0"], lines
    row = json.loads(flotilla("group", "describe", "workers", "-o", "json").stdout)["partitions"][1]
    assert (row["pending"], row["dead"], row["lost"]) == (1, 1, 0), row
    assert lines[1][-1] == "LOST" and ["flotilla.pins", "false"] in lines, lines
    assert any(line[:2] == ["dead-letter", "topic:"] for line in lines), lines
    peeked = json.loads(flotilla("cursor", "peek", "jobs", "workers", "-o", "json").stdout)
    assert [message["state"] for message in peeked] == ["dead", "pending", "unread"] * 2, peeked

    backlogs = [line for line in page("/metrics").splitlines() if line.startswith("flotilla_consumer_backlog")]
    [(series, figure)] = map(str.split, backlogs)
    assert 'kind="share_group",consumer="workers",topic="jobs"' in series and float(figure) == 4, backlogs
    assert page("/console/consumers").count(">workers<") == 1
    group_page = page("/console/group?group=workers")
    for text in [">jobs-1<", "Share group", "Lost", "Dead-letter topic", "flotilla.pins"]:
        assert text in group_page, text


def check_operated(member: Member) -> None:
    reset = ("group", "reset", "workers", "--topic", "jobs", "--to")
    assert "has 1 member" in refusal(lambda: flotilla(*reset, "earliest"))
    assert "has 1 member" in refusal(lambda: flotilla("group", "rm", "workers"))
    assert "change its settings" in refusal(lambda: flotilla("cursor", "set", "jobs", "workers", "-p", "0", "pins=true"))
    assert refusal(lambda: flotilla("cursor", "rm", "jobs", "workers", "-p", "0")).count("is a share group") == 1

    assert flotilla("cursor", "redrive", "jobs", "workers", "--limit", "1").stdout.startswith("1 unread again\n1 not redriven")
    assert flotilla("cursor", "redrive", "jobs", "workers").stdout == "1 unread again\n"
    has_row("jobs", 1, 4, 2, 2)

    member.beat(-1)
    flotilla(*reset, "earliest")
    has_row("jobs", 0, 9, 0, 2)
    http("POST", "/v1/groups/workers/reset", {"position": "4", "partitions": [1]})
    assert starts("workers", "jobs") == [1, 4]

    flotilla("group", "rm", "workers")
    shows("the cursors", lambda: http("GET", "/v1/cursors?stream=jobs"), [])


def check_due_records_wait() -> None:
    def shown(waiting: int, held: int) -> None:
        has_row("tries", 0, waiting, held, 0)
        [cursor] = http("GET", "/v1/cursors?stream=tries")
        assert (cursor["figures"]["unread"], cursor["figures"]["pending"]) == (waiting, held), cursor

    flotilla("topic", "create", "tries", "-p", "1")
    produce("tries", 0, 2)
    with closing(Member("triers", "tries")) as member:
        member.start_at(0)
        assert member.take() == [0, 1]
        member.acknowledge(RELEASE, 0, 0)
        shown(1, 1)
    shown(2, 0)

    flotilla("group", "alter", "triers", "--set", "share.record.lock.duration.ms=1000")
    with closing(Member("triers", "tries")) as slow:
        slow.topic_id = member.topic_id
        assert slow.take() == [0, 1]
        shown(2, 0)


def check_other_doors(clients: Clients) -> Member:
    """The stream has room for one consumer. Afterwards the group has finished one of its three records."""
    clients.api("STREAM.CREATE.TASKS", {"name": "TASKS", "subjects": ["task"], "max_consumers": 1})
    for _ in range(3):
        clients.request("task", "job")
    member = Member("readers", "TASKS")
    member.start_at(0)
    assert member.take() == [0, 1, 2]
    member.acknowledge(ACCEPT, 0, 0)

    for words in ("XGROUP CREATE TASKS readers 0", "XGROUP SETID TASKS readers $", "XGROUP DESTROY TASKS readers"):
        assert "share group" in refusal(lambda: clients.command(*words.split()))
    assert "share group" in refusal(lambda: clients.command(*"XREADGROUP GROUP readers bob STREAMS TASKS >".split()))
    assert clients.command("XINFO", "GROUPS", "TASKS") == []

    def create(name: str) -> None:
        config = {"durable_name": name, "ack_policy": "explicit"}
        clients.api(f"CONSUMER.CREATE.TASKS.{name}", {"stream_name": "TASKS", "config": config})

    assert "already in use" in refusal(lambda: create("readers"))
    for verb in ("INFO", "DELETE", "MSG.NEXT"):
        refusal(lambda: clients.api(f"CONSUMER.{verb}.TASKS.readers"))
    refusal(lambda: clients.api("CONSUMER.PAUSE.TASKS.readers", {"pause_until": "2999-01-01T00:00:00Z"}))
    refusal(lambda: clients.request("$JS.ACK.TASKS.readers.1.2.2.0.0", "+ACK"))
    has_row("TASKS", 0, 0, 2, 0)

    create("own")
    assert clients.api("CONSUMER.NAMES.TASKS")["consumers"] == ["own"]
    assert clients.api("STREAM.INFO.TASKS")["state"]["consumer_count"] == 1
    return member


def check_no_interest(clients: Clients) -> None:
    clients.api("STREAM.CREATE.NEWS", {"name": "NEWS", "subjects": ["news"], "retention": "interest"})
    with closing(Member("listeners", "NEWS")) as member:
        member.start_at(0)
    clients.request("news", "job")
    assert clients.api("STREAM.INFO.NEWS")["state"]["messages"] == 0


def check_blocked(clients: Clients) -> None:
    def findings() -> list[str]:
        return [it["reached"]["cursor"] for it in http("GET", "/v1/findings") if it["kind"] == "share_group_blocked"]

    clients.command("XADD", "feed", "*", "task", "job")
    with closing(Member("taken", "feed")) as member:
        member.start_at(0)
        member.delete_offsets()
        clients.command("XGROUP", "CREATE", "feed", "taken", "0")
        assert member.fetch() == []
        shows("the findings", findings, ["taken"])
        assert 'kind="share_group_blocked",severity="warning"} 1' in page("/metrics")
        assert clients.command("XPENDING", "feed", "taken")[0] == 0

        clients.command("XGROUP", "DESTROY", "feed", "taken")
        assert findings() == []


def check_stuck_letters() -> None:
    def bounds() -> list[str]:
        return [it["reached"]["bound"] for it in http("GET", "/v1/findings") if it["kind"] == "bound_reached"]

    flotilla("topic", "create", "mail", "-p", "1")
    produce("mail", 0, 1)
    flotilla("group", "alter", "senders", "--set", "errors.deadletterqueue.topic.name=dlq.mail")
    with closing(Member("senders", "mail")) as member:
        member.start_at(0)
        assert member.take() == [0] and bounds() == []
        member.acknowledge(REJECT, 0, 0)
    shows("the bounds", bounds, ["letters"])

    flotilla("topic", "create", "dlq.mail", "-p", "1")
    assert bounds() == ["letters"]
    flotilla("topic", "alter", "dlq.mail", "--set", "errors.deadletterqueue.group.enable=true")
    shows("the bounds", bounds, [])


def main() -> None:
    with started(WORK / "cluster") as clients:
        # Their members hold records for as long as a slow machine takes.
        for group in ("workers", "readers"):
            flotilla("group", "alter", group, "--set", "share.record.lock.duration.ms=600000")
        with closing(work()) as member:
            check_shown()
            # The copy of the topic then has other offsets.
            result(clients.admin.delete_records([TopicPartition("jobs", 0, 1)]))
            with closing(check_other_doors(clients)) as reader:
                flotilla("backup", BACKUP)
            member.beat(0)
            assert "cannot restore the offsets of share group workers" in flotilla("restore", BACKUP, "--topic=jobs", "--as=a").stderr
            check_operated(member)
        check_no_interest(clients)
        check_blocked(clients)
        check_stuck_letters()
        check_due_records_wait()

        flotilla("group", "rm", "readers")
        flotilla("restore", BACKUP, "--topic", "jobs", "--as", "copy")
        flotilla("restore", BACKUP, "--topic", "TASKS", "--as", "COPY2")
        assert (starts("workers", "copy"), starts("readers", "COPY2")) == ([2, 3], [1])

    flotilla("restore", BACKUP, str(WORK / "restored"))
    with started(WORK / "restored"), closing(Member("readers", "TASKS")) as member:
        member.topic_id = reader.topic_id
        assert member.take() == [1, 2]
        shows("the starts", lambda: starts("workers", "jobs"), [3, 3])
        assert flotilla("cursor", "redrive", "jobs", "workers").stdout == "2 unread again\n"


if __name__ == "__main__":
    main()

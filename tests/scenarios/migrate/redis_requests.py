"""Records every command that a migration sends to Redis, and checks that the way back and the advice are safe."""

import json
import re
import socket
import threading
from contextlib import suppress
from typing import Any
from urllib.parse import quote

import redis

from redis_sides import Application, Migration, plain_client, plain_server, state, values
from testbed import request, request_json, run_scenarios, scenario, session, until

READS = {"AUTH", "HELLO", "SCAN", "EXISTS", "TYPE", "GET", "PTTL", "XINFO", "XLEN", "XRANGE", "XPENDING"}
ASSESSMENTS = {"INFO", "CONFIG GET", "PUBSUB"}
ADDITIONS = {"XADD", "XSETID", "XACK", "XCLAIM", "XGROUP CREATE", "XGROUP CREATECONSUMER", "XGROUP SETID", "PERSIST",
             "PEXPIRE", "SET"}
SHORTER_TTL = "shorter TTL"
ORIGINALS = [str(number) for number in range(1, 11)]
# The streams that a client changes in Redis after the cutover, and whose removals are therefore left out.
UNPROVED = {"cut", "reused", "clashing"}


class Recorder:
    """A proxy in front of a new Redis server. It records the commands that run, so not those that DISCARD drops."""

    def __init__(self) -> None:
        self.server = plain_server()
        self.client = plain_client(self.server.address)
        self.commands: list[tuple[str, str]] = []
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"redis://127.0.0.1:{self.listener.getsockname()[1]}"
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        while True:
            client, _ = self.listener.accept()
            server = socket.create_connection(("127.0.0.1", self.server.port))
            for direction in (self.forward_commands, self.forward_replies):
                threading.Thread(target=direction, args=(client, server), daemon=True).start()

    def forward_replies(self, client: socket.socket, server: socket.socket) -> None:
        with suppress(OSError):
            while data := server.recv(65_536):
                client.sendall(data)

    def forward_commands(self, client: socket.socket, server: socket.socket) -> None:
        destination = self.commands
        with suppress(OSError), client.makefile("rb") as reader:
            while header := reader.readline():
                words = [reader.read(int(reader.readline()[1:]) + 2)[:-2] for _ in range(int(header[1:]))]
                if words[0] == b"MULTI":
                    destination = []
                elif words[0] in (b"EXEC", b"DISCARD"):
                    self.commands += destination if words[0] == b"EXEC" else []
                    destination = self.commands
                else:
                    destination.append(self.classify([word.decode() for word in words]))
                server.sendall(header + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words))
            server.shutdown(socket.SHUT_RDWR)

    def classify(self, words: list[str]) -> tuple[str, str]:
        """The verb and the key. A command that is an addition only with other arguments gets another verb."""
        if words[0] in ("XGROUP", "CONFIG"):
            words = [" ".join(words[:2]), *words[2:]]
        verb, key, *arguments = [*words, ""]
        if verb == "XADD" and not re.fullmatch(r"\*|\d+-\d+", arguments[0]):
            return "XADD with options", key
        if verb == "PEXPIRE" or verb == "SET" and arguments[1] not in ("", "NX", "KEEPTTL"):
            current_ms = self.client.pttl(key)
            if current_ms == -1 or int(arguments[0 if verb == "PEXPIRE" else 2]) < current_ms:
                return SHORTER_TTL, key
        return verb, key

    def beyond(self, allowed: set[str]) -> set[tuple[str, str]]:
        return {command for command in self.commands if command[0] not in allowed}


def start(options: str = "") -> tuple[Recorder, Migration]:
    recorder = Recorder()
    move = Migration(recorder.url)
    move.migrate(f"run {options}")
    return recorder, move


def streams(*keys: str) -> str:
    return " ".join(f"--stream {key}" for key in keys)


def make_mistakes(old: redis.Redis, new: redis.Redis) -> None:
    """What clients do on both sides after the cutover."""
    new.xtrim("trimmed", minid="4-1", approximate=False)
    new.xdel("holes", "5-1")
    new.expire("brief", 600)
    new.delete("deleted", "recreated", "lock:freed")
    new.expire("lock:brief", 600)
    new.set("lock:changed", "bob", ex=600)

    old.xtrim("cut", minid="3-1", approximate=False)
    old.delete("replaced", "reused", "clashing")
    old.xadd("replaced", {"v": "other"})
    old.xadd("reused", {"v": "other"}, "1-1")
    old.xadd("clashing", {"v": "other"}, "8-1")
    old.xgroup_setid("regrouped", "workers", "1-1")
    for key in ("cut", "replaced", "reused", "clashing"):
        new.xtrim(key, minid="6-1", approximate=False)
        new.expire(key, 600)
    for key in ("trimmed", "holes", "recreated", "cut", "replaced", "reused"):
        new.xadd(key, {"v": "new"})
    for key in ("early", "regrouped"):
        new.xreadgroup("workers", "ann", {key: ">"}, noack=True)


def migrate_with_mistakes(options: str) -> tuple[Recorder, dict[str, Any]]:
    """Checks what holds with and without --append-only=false. Returns the last status too."""
    recorder, move = start(options)
    old, new = recorder.client, move.new
    plain = ("trimmed", "holes", "brief", "deleted", "cut", "reused", "early")
    conflicts = {"recreated": "rollback --late", "replaced": "--late", "clashing": "replaced",
                 "regrouped": "has moved"}
    for key in (*plain, *conflicts, "unmoved"):
        for value in ORIGINALS:
            old.xadd(key, {"v": value}, f"{value}-1")
        old.xgroup_create(key, "workers", "2-1")
    for key in ("lock:freed", "lock:brief", "lock:changed", "cache"):
        old.set(key, "ann", ex=7_200)
    new.xadd("early", {"v": "early"})

    for line in ("run --dry-run", "run", "cutover --stream early"):
        move.migrate(line, "--late", status=1)
    move.migrate(f"cutover {streams(*plain, *conflicts)} --strings lock:* --late")
    move.migrate("verify")
    make_mistakes(old, new)
    move.migrate("verify", "--late", status=1)
    for key, says in conflicts.items():
        move.migrate(f"rollback --stream {key}", says, status=1)
    move.migrate("rollback --stream recreated --late --dry-run", "would append")
    assert not recorder.beyond(READS | ASSESSMENTS), recorder.beyond(READS | ASSESSMENTS)

    recorder.commands.clear()
    move.migrate(f"rollback {streams('recreated', 'replaced')} --late")
    assert {verb for verb, _ in recorder.beyond(READS)} <= {"XADD", "XGROUP CREATE"}, recorder.beyond(READS)
    move.migrate(f"rollback {streams(*plain, 'regrouped')} --strings lock:* --keep-positions flotilla")
    status = move.status()
    text = move.migrate("status")
    assert all(line in text for line in status["left_out"]), text
    move.migrate("finish --force")

    found = {key: values(old, key) for key in ("deleted", "recreated", "cut", "replaced", "reused", "clashing")}
    assert found == {"deleted": ORIGINALS, "recreated": [*ORIGINALS, "new"], "cut": [*ORIGINALS[2:], "new"],
                     "replaced": ["other", "new"], "reused": ["other", *ORIGINALS[5:], "new"],
                     "clashing": ["other"]}, found
    assert state(old, "regrouped") == state(new, "regrouped") and old.get("lock:changed") == b"bob"
    assert not {"unmoved", "cache"} & {key for _, key in recorder.beyond(READS)}
    return recorder, status


def left_out(status: dict[str, Any]) -> set[str]:
    return {line.partition(": ")[0] for line in status["left_out"]}


@scenario
def only_what_is_proved_unchanged_is_deleted() -> None:
    recorder, status = migrate_with_mistakes("--append-only=false")
    removals = recorder.beyond(READS | ADDITIONS)
    assert removals == {("XTRIM", "trimmed"), ("XDEL", "holes"), (SHORTER_TTL, "brief"), ("XTRIM", "early"),
                        ("DEL", "lock:freed"), (SHORTER_TTL, "lock:changed")}, removals
    assert left_out(status) == UNPROVED and not status["append_only"], status
    assert values(recorder.client, "trimmed") == [*ORIGINALS[3:], "new"]
    assert values(recorder.client, "early") == ["early", *ORIGINALS]


@scenario
def the_default_deletes_and_shortens_nothing() -> None:
    recorder, status = migrate_with_mistakes("")
    old = recorder.client
    assert not recorder.beyond(READS | ADDITIONS), recorder.beyond(READS | ADDITIONS)
    assert left_out(status) == UNPROVED | {"trimmed", "holes", "brief", "early", "lock:*"}, status
    assert status["append_only"]
    assert values(old, "trimmed") == values(old, "holes") == [*ORIGINALS, "new"]
    assert old.ttl("brief") == -1 and all(old.ttl(f"lock:{name}") > 6_000 for name in ("freed", "brief", "changed"))


@scenario
def late_prints_its_ranges_and_appends_them_once() -> None:
    recorder, move = start()
    old, new = recorder.client, move.new
    for key in ("cutover", "rollback"):
        old.xadd(key, {"v": "same"})
    move.migrate("cutover --stream *")

    for verb, origin, destination in (("cutover", old, new), ("rollback", new, old)):
        line = f"{verb} --stream {verb} --late"
        move.migrate(f"{line} --dry-run", "there are no late records")
        destination.xadd(verb, {"v": "same"})
        first, _, last = (origin.xadd(verb, {"v": "same"}).decode() for _ in range(3))
        records = f"the records {first} to {last} of {verb} from "

        before = state(old, verb), state(new, verb), move.status()
        assert move.migrate(f"{line} --dry-run", f"would append {records}").count("the records") == 1
        late = json.loads(move.migrate(f"{line} --dry-run -o json"))["late"]
        assert late == [{"log": verb, "first": first, "last": last}], late
        assert (state(old, verb), state(new, verb), move.status()) == before and not recorder.beyond(READS)

        assert move.migrate(line, f"appending {records}").count("the records") == 1
        assert "the records" not in move.migrate(line) + move.migrate(f"{line} --dry-run")
        assert values(destination, verb) == ["same"] * 5 and values(origin, verb) == ["same"] * 4
    move.migrate("verify")


@scenario
def late_entries_do_not_return_to_their_own_side() -> None:
    recorder, move = start()
    old, new = recorder.client, move.new
    old.xadd("jobs", {"v": "first"})
    move.migrate("cutover --stream jobs")
    new.xadd("jobs", {"v": "new"})
    old.xadd("jobs", {"v": "late"})
    move.migrate("cutover --stream jobs --late")
    old.xadd("jobs", {"v": "later"})
    move.migrate("rollback --stream jobs --late")
    assert values(old, "jobs") == ["first", "late", "later", "new"], values(old, "jobs")


@scenario
def a_producer_in_redis_is_noticed_after_a_deletion_in_flotilla() -> None:
    recorder, move = start()
    recorder.client.xadd("jobs", {"v": "first"})
    move.migrate("cutover --stream jobs")
    move.new.delete("jobs")
    recorder.client.xadd("jobs", {"v": "late"})
    move.migrate("cutover --stream jobs", "--late", status=1)
    assert not recorder.beyond(READS)


def interrupt_and_continue(move: Migration, line: str, application: Application, active: redis.Redis,
                           passive: redis.Redis) -> None:
    """Kills the command during its copy. The application then finishes and removes entries that were copied."""
    key = application.key
    application.produce(active, 3_000)
    length = passive.xlen(key)
    command = move.spawn(line)
    until(f"a part of {key} is copied", lambda: passive.xlen(key) > length + 50)
    command.kill()
    assert passive.xlen(key) < active.xlen(key), "the copy was complete"

    application.work(active, ">", 2_500, lambda _: True)
    finished = sorted(application.acknowledged, key=lambda id: tuple(map(int, id.split(b"-"))))
    # The stream `holes` keeps its first entry, so that the deleted entries are in its middle.
    removed = finished[1:] if key == "holes" else finished
    if key == "holes":
        active.xdel(key, *removed)
    else:
        active.xtrim(key, active.xlen(key) - len(removed), approximate=False)
    for id in removed:
        del application.confirmed[id]
    application.produce(active, 10)


@scenario
def an_interrupted_cutover_is_not_mistaken_for_another_writer() -> None:
    recorder, move = start()
    old, new = recorder.client, move.new
    applications = [Application(key, old) for key in ("trimmed", "holes")]
    for one in applications:
        interrupt_and_continue(move, f"cutover --stream {one.key} --rate 50KiB", one, old, new)

    move.migrate("cutover --stream * --late --dry-run", "there are no late records")
    move.migrate("cutover --stream *")
    move.migrate("verify")
    for application in applications:
        assert state(old, application.key) == state(new, application.key)
        application.assert_complete(new)


@scenario
def a_stream_that_appears_during_a_copy_or_after_it_is_not_left_behind() -> None:
    recorder, move = start()
    old, new = recorder.client, move.new
    jobs = Application("jobs:big", old)
    for verb, rate, origin, destination in (("cutover", "20KiB", old, new), ("rollback", "8KiB", new, old)):
        line = f"{verb} --stream jobs:*"
        jobs.produce(origin, 400)
        length = destination.xlen(jobs.key)
        command = move.spawn(f"{line} --rate {rate}")
        until("the copy has begun", lambda: destination.xlen(jobs.key) > length)
        origin.xadd(f"jobs:during-{verb}", {"v": "during"})
        assert command.wait() == 1 and f"jobs:during-{verb} was created" in command.output(), command.output()
        move.migrate(line)
        destination.xadd(f"jobs:own-{verb}", {"v": "own"})
        move.migrate("verify")

        origin.xadd(f"jobs:after-{verb}", {"v": "after"})
        move.migrate("verify", f"stream jobs:after-{verb}: it has not moved", status=1)
        move.migrate(line)
        move.migrate("verify")
        for moment in ("during", "after"):
            assert values(destination, f"jobs:{moment}-{verb}") == [moment]


@scenario
def a_stream_that_has_returned_is_not_left_behind() -> None:
    recorder, move = start()
    for key in ("jobs:ann", "jobs:bob"):
        recorder.client.xadd(key, {"v": "first"})
    move.migrate("cutover --stream jobs:*")
    url = f"{move.flotilla.nodes[0]['admin']}/v1/migrations"
    [record] = request_json(url)["migrations"]
    move.migrate("rollback --stream jobs:ann")

    # A rollback with the command of release 0.5.0 does not record its pattern.
    note = {"key": "redis-patterns", "value": record["notes"]["redis-patterns"], "compares": False, "expected": None}
    request(f"{url}/{quote(record['name'], '')}/progress", {"notes": [note]})
    move.migrate("verify")


@scenario
def finish_finds_a_forgotten_producer() -> None:
    recorder, move = start()
    recorder.client.xadd("jobs", {"v": "first"})
    move.migrate("cutover --stream jobs")
    recorder.client.xadd("jobs", {"v": "late"})
    move.migrate("finish", "--late", status=1)
    move.migrate("cutover --stream jobs --late")
    move.migrate("finish")
    assert values(move.new, "jobs") == ["first", "late"] and not recorder.beyond(READS)


@scenario
def abort_names_the_part_that_a_cutover_has_left() -> None:
    recorder, move = start()
    jobs = Application("jobs", recorder.client)
    interrupt_and_continue(move, "cutover --stream jobs --rate 50KiB", jobs, recorder.client, move.new)
    move.migrate("abort", "a part of jobs in Flotilla: delete it with DEL")
    move.new.delete("jobs")
    move.migrate("run")
    move.migrate("cutover --stream jobs")
    assert state(recorder.client, "jobs") == state(move.new, "jobs") and not recorder.beyond(READS)
    jobs.assert_complete(move.new)


@scenario
def an_interrupted_rollback_is_not_mistaken_for_another_writer() -> None:
    recorder, move = start()
    old, new = recorder.client, move.new
    applications = [Application(key, old) for key in ("trimmed", "holes")]
    for application in applications:
        application.produce(old, 10)
    move.migrate("cutover --stream *")
    for one in applications:
        interrupt_and_continue(move, f"rollback --stream {one.key} --rate 4KiB", one, new, old)

    move.migrate("verify")
    move.migrate("cutover --stream *", "already moved")
    assert "the records" not in move.migrate("cutover --stream * --late")
    move.migrate("rollback --stream * --late --dry-run", "there are no late records")
    move.migrate("rollback --stream *")
    move.migrate("verify")
    for application in applications:
        assert len(set(values(old, application.key))) == old.xlen(application.key)
        application.assert_complete(old)


with session():
    run_scenarios()

"""Tries every row of table.txt on a log of every kind, and fails where a log then differs from what its cell says.

The argument is the first of six free ports.
"""

import itertools
import re
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from subprocess import CompletedProcess
from typing import Any

from logs import COLUMNS, MESSAGES, Log, State, Topic
from node import RETENTION_CHECK_MS, Clients, Refused, flotilla, http, started
from strings import check_hidden, check_restore_without_log
from table import KINDS, SECTIONS, STRINGS, lacking
from testbed import WORK
from verbs import SENDERS

# How long a log may take to become what its cell says.
TIMEOUT_S = 20
# These verbs act after their response, so a log that stays as it was is looked at again after the others have changed.
ACTS_LATER = re.compile(r"retention|policy set|\$JS\.ACK")
# These verbs change a log in ways that a `State` does not show.
LEAVES_TRACES = re.compile(r"retention|policy set|bind|cursor set|group reset|OffsetCommit|EndTxn|Share|LOG \d+-")
LOOKS = re.compile(r"\w+ (ls|describe|peek|consume)\b")
BACKUP = WORK / "backup"

POOL = ThreadPoolExecutor(len(COLUMNS))
NUMBERS = itertools.count(100)
MISTAKES: list[str] = []


@dataclass
class Trial:
    """A log, and what a verb has done to it."""

    column: str
    log: Log
    before: State
    response: Any = None
    refusal: Refused | None = None
    is_wrong: bool = False

    def send(self, verb: Callable[[], object]) -> None:
        self.response, self.refusal = None, None
        try:
            self.response = verb()
        except Refused as refusal:
            self.refusal = refusal


def each(work: Callable[[Any], Any], items: Any) -> list[Any]:
    return list(POOL.map(work, items))


def ready(column: str, log: Log, messages: int) -> Trial:
    deadline = time.monotonic() + TIMEOUT_S
    while not (state := log.state()) or len(state.messages) != messages:
        assert time.monotonic() < deadline, f"a {column} of {messages} messages is {log.look()}"
    return Trial(column, log, state)


def new_trial(clients: Clients, column: str) -> Trial:
    log = COLUMNS[column](clients, f"log{next(NUMBERS)}")
    log.fill()
    return ready(column, log, MESSAGES)


def next_trial(verb: str, cell: str, trial: Trial) -> Trial:
    """The same log where that is safe, since a new log costs more than a verb."""
    log = trial.log
    if cell in ("refused", "shown", "named", "hidden") and not trial.is_wrong:
        return trial
    if cell in ("kept", "appended") and not trial.is_wrong and not LEAVES_TRACES.search(verb):
        # `judge` has appended to a log that was kept.
        return ready(trial.column, log, len(trial.before.messages) + log.is_writable)

    log.clients.admin.delete_topics([log.name])
    return new_trial(log.clients, trial.column)


def changes(before: State, after: State) -> Iterator[str]:
    if len(after.messages) > len(before.messages):
        yield "appended"
    elif after.messages != before.messages:
        yield "trimmed" if after.messages else "emptied"

    if before.subjects and not after.subjects:
        yield "unbound"
    if after.config != before.config or (after.subjects and after.subjects != before.subjects):
        yield "altered"

    if after.committed != before.committed:
        yield "group moved" if after.committed else "group removed"

    if after.consumers is None:
        return
    if before.consumers.keys() - after.consumers.keys():
        yield "removed"
    elif after.consumers.keys() - before.consumers.keys():
        yield "added"
    # What a consumer holds may go with the messages.
    elif after.consumers != before.consumers and len(after.messages) >= len(before.messages):
        yield "moved"


def kind_of(column: str) -> str:
    return "jetstream_stream" if column == "sealed" else column


def names_kind(text: str, column: str) -> bool:
    """The words topic and queue stand in the output about every kind, and so tell nothing."""
    key = kind_of(column)
    is_consumer = key in ("jetstream_stream", "bucket") and "JetStream consumer" in text
    return key not in ("topic", "queue") and (KINDS[key] in text or is_consumer)


def outcome(verb: str, trial: Trial) -> str:
    after = trial.log.state()
    words = list(changes(trial.before, after)) if after else ["deleted"]
    if trial.refusal:
        return ", ".join(["BUSYGROUP" if "BUSYGROUP" in str(trial.refusal) else "refused", *words])
    if not isinstance(trial.response, CompletedProcess):
        return ", ".join(words) or "kept"

    if LOOKS.match(verb) and not words:
        return shown(verb, trial)
    return (", ".join(words) or "kept") + ("!" if names_kind(trial.response.stderr, trial.column) else "")


def shown(verb: str, trial: Trial) -> str:
    # The first line may be only a heading.
    lines = trial.response.stdout.splitlines()
    if " ls" in verb:
        lines[1:] = [line for line in lines[1:] if trial.log.name in line]
    if len(lines) < 2:
        return "hidden"
    return "named" if names_kind(" ".join(lines), trial.column) else "shown"


def restored(original: Trial, copy: Log) -> str:
    after = copy.state()
    plain = Topic(copy.clients, copy.name).state()
    if plain and not copy.is_queue() and not plain.consumers and len(plain.messages) == MESSAGES:
        return "as topic"
    if not after:
        return "as another kind" if plain else "absent"
    return ", ".join(["restored", *changes(original.before, after)])


def is_writable(log: Log) -> bool:
    try:
        log.append()
    except Refused:
        return False
    return True


def settled(expected: str, observe: Callable[[], str]) -> str:
    # A run that has failed only collects further hints, and must end.
    deadline = time.monotonic() + (1 if MISTAKES else TIMEOUT_S)
    while (observed := observe()) != expected and time.monotonic() < deadline:
        time.sleep(0.05)
    return observed


def judge(verb: str, expected: str, trial: Trial, observe: Callable[[], str], log: Log) -> None:
    observed = settled(expected, observe)
    is_usable = re.fullmatch(r"(kept|restored|declared)(, altered)?!?", observed)
    if is_usable and is_writable(log) != log.is_writable:
        observed += ", blocked" if log.is_writable else ", unsealed"
    if observed != expected:
        trial.is_wrong = True
        MISTAKES.append(f"{verb} | {trial.column}: {observed}, but the table says {expected} ({trial.refusal})")


def try_row(title: str, verb: str, trials: list[Trial]) -> None:
    send = SENDERS[title]
    if title in ("Kafka", "AMQP", "NATS") or re.search("LOG|WORKERS", verb):
        each(lambda trial: trial.send(lambda: send(verb, trial.log)), trials)
    else:
        first = trials[0]
        first.send(lambda: send(verb, first.log))
        for trial in trials:
            trial.response, trial.refusal = first.response, first.refusal

    cells = SECTIONS[title].rows[verb]
    if ACTS_LATER.search(verb):
        each(lambda trial: settled(cells[trial.column], lambda: outcome(verb, trial)), trials)
        time.sleep(2 * RETENTION_CHECK_MS / 1000)
    each(lambda trial: judge(verb, cells[trial.column], trial, lambda: outcome(verb, trial), trial.log), trials)


def try_verbs(clients: Clients) -> None:
    trials = each(lambda column: new_trial(clients, column), COLUMNS)
    for title in SENDERS:
        for verb, cells in SECTIONS[title].rows.items():
            try_row(title, verb, trials)
            trials = each(lambda trial: next_trial(verb, cells[trial.column], trial), trials)


def restore_topic(verb: str, original: Trial) -> None:
    log = original.log
    copy = type(log)(log.clients, f"copy{next(NUMBERS)}") if "COPY" in verb else log
    if "GONE" in verb:
        log.delete()

    names = {"BACKUP": str(BACKUP), "LOG": log.name, "GONE": log.name, "COPY": copy.name}
    original.send(lambda: flotilla(*(names.get(word, word) for word in verb.split())))

    def observe() -> str:
        return outcome(verb, original) if original.refusal else restored(original, copy)

    judge(verb, SECTIONS["Restore"].rows[verb][original.column], original, observe, copy)


def try_in_new_cluster(verb: str, originals: list[Trial], definitions: object) -> None:
    folder = WORK / f"cluster{next(NUMBERS)}"
    cells = SECTIONS["Restore"].rows[verb]
    is_import = not verb.startswith("restore")
    if not is_import:
        flotilla(*({"BACKUP": str(BACKUP), "INTO": str(folder)}.get(word, word) for word in verb.split()))

    with started(folder) as clients:
        if is_import:
            flotilla("cluster", "streams", "on")
            http("POST", "/api/definitions", definitions)

        def check(original: Trial) -> None:
            copy = type(original.log)(clients, original.log.stem)
            observe = imported if is_import else restored
            judge(verb, cells[original.column], original, lambda: observe(original, copy), copy)

        each(check, originals)
        if is_import:
            check_restore_without_log(clients, BACKUP, next(it.log.stem for it in originals if it.column == STRINGS))


def imported(original: Trial, copy: Log) -> str:
    # Redis' clients cannot tell their own empty stream from one of RabbitMQ.
    kinds = [queue.get("log_kind") for queue in http("GET", "/v1/queues") if queue["name"] == copy.name]
    if not kinds:
        return "absent"
    after = copy.state()
    if not after or kinds != [kind_of(original.column)]:
        return "as another kind"
    is_same = (after.config, after.subjects) == (original.before.config, original.before.subjects)
    return "declared" if is_same else "declared, altered"


def redis_commands(clients: Clients) -> list[str]:
    rows = clients.command("COMMAND")
    return [leaf[0].upper().replace("|", " ") for row in rows for leaf in row[9] or [row]]


def main() -> None:
    restores = SECTIONS["Restore"].rows
    with started(WORK / "cluster") as clients:
        MISTAKES.extend(lacking(redis_commands(clients)))
        flotilla("cluster", "streams", "on")
        flotilla("queue", "declare", "spare")

        originals = each(lambda column: new_trial(clients, column), COLUMNS)
        check_hidden(clients)
        flotilla("backup", str(BACKUP))
        definitions = http("GET", "/api/definitions")
        for verb in (verb for verb in restores if "--topic" in verb):
            each(lambda original: restore_topic(verb, original), originals)

        try_verbs(clients)

    for verb in (verb for verb in restores if "--topic" not in verb):
        try_in_new_cluster(verb, originals, definitions)
    sys.exit("\n".join(MISTAKES) or None)


if __name__ == "__main__":
    main()

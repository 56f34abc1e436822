"""Puts into words what a verb has done to a log, and collects the results that break a rule.

| word | meaning |
| --- | --- |
| refused, BUSYGROUP | The client got an error. |
| kept | The client got no error, and nothing has changed. |
| appended, trimmed, emptied, deleted | The log has more, fewer or no messages, or is gone. |
| altered, unbound | The log has other settings, or has lost its subjects. |
| became a queue, a stream, a topic | A queue or stream was declared on the topic, or was deleted without the topic. |
| string set | A Redis string has the name of the log. |
| added, moved, removed | The log has a new consumer, WORKERS has changed, or WORKERS is gone. |
| group moved, group removed | The same for the Kafka consumer group. |
| shown, hidden | A command displays or omits the log. |
| naming the kind | A command says which kind of stream it has reached. |
| blocked, unsealed | The log's own protocol cannot append any more, or can append to a sealed stream. |
"""

import itertools
import re
import sys
import time
import traceback
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from subprocess import CompletedProcess
from typing import Any

from logs import LOGS, Log, State, Topic
from node import Clients, Refused
from terms import Actor, Expectation, Kind

# How long a log may take to become what the rules say. A run that has failed only collects further hints, and must end.
TIMEOUT_S = 20
TIMEOUT_AFTER_MISTAKE_S = 3
LOOKS = re.compile(r"\w+ (ls|describe|peek|consume)\b")
STREAM_NAMES = {
    "rabbitmq_stream": "RabbitMQ stream",
    "redis_stream": "Redis stream",
    "jetstream_stream": "JetStream stream",
    "bucket": "bucket",
    "redis_strings": "Redis strings",
}

POOL = ThreadPoolExecutor(len(LOGS))
NUMBERS = itertools.count(100)
MISTAKES: list[str] = []


@dataclass
class Trial:
    """A log, and what a verb has done to it."""

    log: Log
    before: State
    response: Any = None
    refusal: Refused | None = None
    observed: str = ""
    is_wrong: bool = False

    def send(self, verb: Callable[[], object]) -> None:
        self.response, self.refusal = None, None
        try:
            self.response = verb()
        except Refused as refusal:
            self.refusal = refusal

    def blame(self, verb: str, mistake: str) -> None:
        self.is_wrong = True
        report(f"{verb} | {self.log.kind.name}: {mistake}")

    @contextmanager
    def surviving(self, verb: str) -> Iterator[None]:
        """Records an exception, such as a client's timeout, as a mistake, so that the other trials continue."""
        try:
            yield
        except Refused as refusal:
            self.blame(verb, f"a request that must succeed was refused: {refusal}")
        except Exception:
            self.blame(verb, traceback.format_exc())


def report(mistake: str) -> None:
    MISTAKES.append(mistake)
    sys.stderr.write(f"{mistake}\n")


def each(work: Callable[[Any], Any], items: Iterable[Any]) -> list[Any]:
    return list(POOL.map(work, items))


def settled(observe: Callable[[], Any], is_right: Callable[[Any], bool]) -> Any:
    deadline = time.monotonic() + (TIMEOUT_AFTER_MISTAKE_S if MISTAKES else TIMEOUT_S)
    delay_s = 0.02
    while not is_right(observed := observe()) and time.monotonic() < deadline:
        time.sleep(delay_s)
        delay_s = min(2 * delay_s, 0.3)
    return observed


def ready(log: Log, messages: int) -> Trial:
    deadline = time.monotonic() + TIMEOUT_S
    while not (state := log.state()) or len(state.messages) != messages:
        assert time.monotonic() < deadline, f"a {log.kind.name} of {messages} messages is {log.look()}"
    return Trial(log, state)


def new_trial(clients: Clients, log_type: type[Log]) -> Trial:
    log = log_type(clients, f"log{next(NUMBERS)}")
    log.fill()
    return ready(log, log.kind.messages)


def changes(before: State, after: State) -> Iterator[str]:
    if len(after.messages) > len(before.messages):
        yield "appended"
    elif after.messages != before.messages:
        yield "trimmed" if after.messages else "emptied"

    if after.declared != before.declared:
        yield f"became a {after.declared}"
    if before.subjects and not after.subjects:
        yield "unbound"
    has_other_subjects = after.subjects and after.subjects != before.subjects
    if (after.config, after.retention) != (before.config, before.retention) or has_other_subjects:
        yield "altered"
    if after.string != before.string:
        yield "string set"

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


def naming(text: str, kind: Kind) -> str:
    """The words topic and queue stand in the output about every kind, and so tell nothing."""
    is_consumer = kind.creator is Actor.NATS and "JetStream consumer" in text
    return ", naming the kind" if is_consumer or (kind.key in STREAM_NAMES and STREAM_NAMES[kind.key] in text) else ""


def outcome(verb: str, trial: Trial) -> str:
    log = trial.log
    if after := log.state():
        words = list(changes(trial.before, after))
    else:
        words = ["became a topic" if log.kind.is_on_topic and Topic(log.clients, log.stem).state() else "deleted"]

    if trial.refusal:
        return ", ".join(["BUSYGROUP" if "BUSYGROUP" in str(trial.refusal) else "refused", *words])
    if not isinstance(trial.response, CompletedProcess):
        return ", ".join(words) or "kept"
    if LOOKS.match(verb) and not words:
        return shown(verb, trial)
    return (", ".join(words) or "kept") + naming(trial.response.stderr, log.kind)


def shown(verb: str, trial: Trial) -> str:
    # The first line may be only a heading.
    lines = trial.response.stdout.splitlines()
    if " ls" in verb:
        lines[1:] = [line for line in lines[1:] if trial.log.name in line]
    return "hidden" if len(lines) < 2 else "shown" + naming(" ".join(lines), trial.log.kind)


def is_writable(log: Log) -> bool:
    try:
        log.append()
    except Refused:
        return False
    return True


def awaited(expectation: Expectation, trial: Trial, observe: Callable[[], str]) -> str:
    """Waits for the expected result, unless the response already rules it out."""
    refusals = [result in ("refused", "BUSYGROUP") for result in expectation.result.split(" | ")]
    return settled(observe, expectation.allows) if bool(trial.refusal) in refusals else observe()


def judge(verb: str, expectation: Expectation, trial: Trial, observe: Callable[[], str], log: Log) -> None:
    """`log` is the trial's log, or its copy. If it seems unharmed, its own protocol appends a message."""
    observed = awaited(expectation, trial, observe)
    is_usable = re.fullmatch(r"(kept|restored|declared)(, altered)?(, naming the kind)?", observed)
    if is_usable and is_writable(log) != log.kind.is_writable:
        observed += ", blocked" if log.kind.is_writable else ", unsealed"
    trial.observed = observed

    error = f" The error is: {str(trial.refusal).strip()}" if trial.refusal else ""
    if not expectation.allows(observed):
        trial.blame(verb, f"{observed}, instead of {expectation.result}. {expectation.rule}.{error}")
    elif omitted := [pattern for pattern in expectation.error_has if not re.search(pattern, error)]:
        trial.blame(verb, f"the error does not mention {omitted}. {expectation.rule}.{error}")

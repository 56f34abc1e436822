"""Sends every verb to a log of every kind, and fails where a log then differs from what `rules.py` computes.

A mistake does not end the run: each is printed with the rule that it breaks. The argument is the first of six free
ports.
"""

import re
import sys
import time

from inventory import lacking
from logs import LOGS, MarkedTopic
from node import RETENTION_CHECK_MS, Clients, flotilla, http, started
from outcomes import MISTAKES, Trial, awaited, each, judge, new_trial, outcome, ready, report
from readers import check_readers
from restores import BACKUP, import_definitions, restore_clusters, restore_each_log
from rules import expected
from senders import SENDERS
from strings import check_hidden, check_own_keys
from terms import MESSAGES, REMOVING, Effect, Kind, Verb
from testbed import WORK
from verbs import SECTIONS

# These verbs act after their response, so a log that stays as it was is looked at again after the others have changed.
ACTS_LATER = re.compile(r"retention\.ms|max.age=1s|\$JS\.ACK")
# These verbs change a log in ways that a `State` does not show.
LEAVES_TRACES = re.compile(r"policy set|bind|cursor set|group reset|OffsetCommit|EndTxn|Share|LOG \d+-")
DECLARING = (Effect.TAKE_OVER, Effect.DECLARE_STREAM)


def is_tried(effect: Effect, kind: Kind) -> bool:
    """Every kind gets every verb. The further states of a kind get the verbs whose result can depend on the state."""
    if kind.name == "unused topic":
        return effect in (*DECLARING, Effect.CREATE, Effect.APPEND, Effect.DELETE, Effect.STRING)
    if not kind.messages:
        return effect in DECLARING
    is_further_state = kind.is_marked or kind.is_on_topic or kind.denies_purge
    return not is_further_state or effect not in (Effect.READ, Effect.MANAGE)


def next_trial(verb: Verb, trial: Trial) -> Trial:
    """The same log where that is safe, since a new log costs more than a verb."""
    log = trial.log
    result = "wrong" if trial.is_wrong else trial.observed.removesuffix(", naming the kind")
    if result == "string set":
        log.clients.command("GETDEL", log.name)
    if result in ("refused", "BUSYGROUP", "shown", "hidden", "string set"):
        return trial
    if result in ("kept", "appended") and log.kind.messages and not LEAVES_TRACES.search(verb.text):
        # `judge` has appended to a log that was kept.
        return ready(log, len(trial.before.messages) + log.kind.is_writable)

    log.clients.admin.delete_topics([log.name])
    return new_trial(log.clients, type(log))


def send(title: str, verb: Verb, trials: list[Trial]) -> None:
    def send_to(trial: Trial) -> None:
        with trial.surviving(verb.text):
            trial.send(lambda: SENDERS[title](verb.text, trial.log))

    if title not in ("Redis", "Commands") or re.search("LOG|WORKERS", verb.text):
        each(send_to, trials)
        return

    # The verb names no log, so one request reaches all of them.
    first = trials[0]
    send_to(first)
    for trial in trials:
        trial.response, trial.refusal = first.response, first.refusal


def readable(verb: Verb, trial: Trial) -> int | None:
    """How many messages every protocol must read, or `None` if the verb has removed nothing from a log."""
    log = trial.log
    if trial.is_wrong or log.kind.key == "redis_strings" or verb.effect not in (*REMOVING, Effect.SETTLE):
        return None
    if trial.observed.startswith("deleted"):
        return 0

    # A queue's own limits discard messages as a consumer does.
    is_history = verb.effect is Effect.SETTLE or (log.kind.key == "queue" and verb.is_bulk)
    if trial.observed.startswith(("trimmed", "emptied")):
        return len((trial.before if is_history else log.look()).messages)
    return len(trial.before.messages) if trial.observed.startswith("became a topic") else None


def try_verb(title: str, verb: Verb, trials: list[Trial]) -> None:
    actor = SECTIONS[title].actor

    def wait_for(trial: Trial) -> None:
        with trial.surviving(verb.text):
            awaited(expected(actor, verb, trial.log.kind), trial, lambda: outcome(verb.text, trial))

    def check(trial: Trial) -> None:
        with trial.surviving(verb.text):
            judge(verb.text, expected(actor, verb, trial.log.kind), trial, lambda: outcome(verb.text, trial), trial.log)
            if (count := readable(verb, trial)) is not None:
                check_readers(verb.text, trial, count)

    send(title, verb, trials)
    if ACTS_LATER.search(verb.text):
        each(wait_for, trials)
        time.sleep(2 * RETENTION_CHECK_MS / 1000)
    each(check, trials)


def try_verbs(clients: Clients) -> None:
    trials = {trial.log.kind: trial for trial in each(lambda log_type: new_trial(clients, log_type), LOGS)}
    for title, section in SECTIONS.items():
        for verb in section.verbs:
            tried = [trial for kind, trial in trials.items() if is_tried(verb.effect, kind)]
            try_verb(title, verb, tried)
            trials |= {trial.log.kind: trial for trial in each(lambda trial: next_trial(verb, trial), tried)}


def check_readable(original: Trial) -> None:
    """Any protocol may read a log."""
    if original.log.kind.key != "redis_strings":
        with original.surviving("reading"):
            check_readers("reading", original, MESSAGES)


def main() -> None:
    with started(WORK / "cluster") as clients:
        for mistake in lacking(clients):
            report(mistake)
        flotilla("queue", "declare", "spare")

        restorable = [log_type for log_type in LOGS if log_type.kind.messages and log_type is not MarkedTopic]
        originals = each(lambda log_type: new_trial(clients, log_type), restorable)
        check_hidden(clients)
        flotilla("backup", str(BACKUP))
        definitions = http("GET", "/api/definitions")

        each(check_readable, originals)
        check_own_keys(clients, originals)
        restore_each_log(originals)
        try_verbs(clients)

    restore_clusters(originals)
    import_definitions(originals, definitions)
    sys.exit(f"{len(MISTAKES)} results break the rules" if MISTAKES else None)


if __name__ == "__main__":
    main()

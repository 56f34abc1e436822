"""Restores a backup of every kind of log in every way, and imports their definitions into a new cluster."""

from logs import Log, Topic
from node import Clients, flotilla, http, started
from outcomes import NUMBERS, Trial, changes, each, judge, outcome, report
from readers import check_readers
from strings import check_restore_without_log
from terms import MESSAGES, Actor, Expectation, Kind
from testbed import WORK

BACKUP = WORK / "backup"
# COPY is a new name. GONE is the name of the log, which is deleted first.
OF_ONE_LOG = [
    "restore BACKUP --topic LOG",
    "restore BACKUP --topic LOG --as COPY --dry-run",
    "restore BACKUP --topic LOG --as COPY",
    "restore BACKUP --topic LOG --as COPY --vhost /",
    "restore BACKUP --topic LOG --as COPY --keep-expired",
    "restore BACKUP --topic LOG --as COPY --drop-expired",
    "restore BACKUP --topic LOG --as COPY --as-topic",
    "restore BACKUP --topic GONE",
]
OF_CLUSTER = [
    "restore BACKUP INTO",
    "restore BACKUP INTO --keep-expired",
    "restore BACKUP INTO --nodes 1 --node-id 1 --cluster-id other --open",
]
WITH_GAPS = "restore BACKUP INTO --skip-offsets"
IMPORT = "GET /api/definitions; POST /api/definitions"


def loses_age_limit(verb: str, kind: Kind) -> bool:
    """A sealed stream has no limit of age, and a RabbitMQ stream keeps its arguments and gets a policy."""
    has_age_limit = kind.has_retention or (kind.creator is Actor.NATS and not kind.is_sealed)
    return "--keep-expired" in verb and has_age_limit


def expected_of_one_log(verb: str, kind: Kind) -> Expectation:
    if "LOG" in verb and "COPY" not in verb:
        return Expectation("refused", "A restore never overwrites a log")
    if kind.key == "redis_strings" and "COPY" in verb:
        return Expectation("refused", "A cluster has one log of strings")
    if "--dry-run" in verb:
        return Expectation("absent", "A dry run creates nothing")
    if "--as-topic" in verb or kind.key == "topic" or (kind.key == "rabbitmq_stream" and kind.is_on_topic):
        return Expectation("as topic", "A topic, a stream on a topic and every log with --as-topic return as a topic")

    words, rules = ["restored"], ["A log returns as its kind"]
    if kind.creator is Actor.NATS and "COPY" in verb:
        words.append("unbound")
        rules.append("the original keeps its subjects")
    if loses_age_limit(verb, kind):
        words.append("altered")
        rules.append("--keep-expired removes its limit of age")
    if kind.key == "queue":
        words.append("removed")
        rules.append("a queue returns without the groups of other protocols")
    return Expectation(", ".join(words), ", and ".join(rules))


def expected_of_cluster(verb: str, kind: Kind) -> Expectation:
    if loses_age_limit(verb, kind) or ("--keep-expired" in verb and kind.key == "queue"):
        return Expectation("restored, altered", "--keep-expired removes the age limit of a log or a queue's history")
    return Expectation("restored", "A cluster returns whole")


def expected_of_import(kind: Kind) -> Expectation:
    if kind.key in ("topic", "redis_strings"):
        return Expectation("absent", "Definitions contain only queues and streams")
    if kind.has_retention:
        return Expectation("declared, altered", "Definitions contain no topic configs")
    return Expectation("declared", "Definitions contain every queue and stream, with its kind and settings")


def restored(original: Trial, copy: Log) -> str:
    after = copy.state()
    plain = Topic(copy.clients, copy.name).state()
    if plain and plain.declared == "topic" and not plain.consumers and len(plain.messages) == MESSAGES:
        return "as topic"
    if not after:
        return "as another kind" if plain else "absent"
    return ", ".join(["restored", *changes(original.before, after)])


def imported(original: Trial, copy: Log) -> str:
    # Redis' clients cannot tell their own empty stream from one of RabbitMQ.
    kinds = [queue.get("log_kind") for queue in http("GET", "/v1/queues") if queue["name"] == copy.name]
    if not kinds:
        return "absent"
    before, after = original.before, copy.state()
    if not after or kinds != [copy.kind.key]:
        return "as another kind"
    is_same = (after.config, after.retention, after.subjects) == (before.config, before.retention, before.subjects)
    return "declared" if is_same else "declared, altered"


def restore_one_log(verb: str, original: Trial) -> None:
    log = original.log
    copy = type(log)(log.clients, f"copy{next(NUMBERS)}") if "COPY" in verb else log
    names = {"BACKUP": str(BACKUP), "LOG": log.name, "GONE": log.name, "COPY": copy.name}

    def observe() -> str:
        return outcome(verb, original) if original.refusal else restored(original, copy)

    with original.surviving(verb):
        if "GONE" in verb:
            log.delete()
        original.send(lambda: flotilla(*(names.get(word, word) for word in verb.split())))
        judge(verb, expected_of_one_log(verb, log.kind), original, observe, copy)


def restore_each_log(originals: list[Trial]) -> None:
    for verb in OF_ONE_LOG:
        each(lambda original: restore_one_log(verb, original), originals)


def check_copy(verb: str, clients: Clients, original: Trial) -> None:
    copy = type(original.log)(clients, original.log.stem)
    original.refusal = None
    with original.surviving(verb):
        if verb == IMPORT:
            judge(verb, expected_of_import(copy.kind), original, lambda: imported(original, copy), copy)
        else:
            judge(verb, expected_of_cluster(verb, copy.kind), original, lambda: restored(original, copy), copy)


def check_gap(verb: str, clients: Clients, original: Trial) -> None:
    """Every protocol reads up to the gap in the log's offsets, and then across it."""
    copy = Trial(type(original.log)(clients, original.log.stem), original.before)
    if copy.log.kind.key == "redis_strings":
        check_copy(verb, clients, original)
        return

    with copy.surviving(verb):
        check_readers(verb, copy, MESSAGES)
        if copy.log.kind.is_writable:
            copy.log.append()
            check_readers(verb, copy, MESSAGES + 1)


def restore_clusters(originals: list[Trial]) -> None:
    for verb in [*OF_CLUSTER, WITH_GAPS]:
        check = check_gap if verb == WITH_GAPS else check_copy
        folder = WORK / f"cluster{next(NUMBERS)}"
        flotilla(*({"BACKUP": str(BACKUP), "INTO": str(folder)}.get(word, word) for word in verb.split()))
        with started(folder) as clients:
            each(lambda original: check(verb, clients, original), originals)


def import_definitions(originals: list[Trial], definitions: object) -> None:
    with started(WORK / "imported") as clients:
        if skipped := http("POST", "/api/definitions", definitions):
            report(f"{IMPORT}: the import is incomplete: {skipped}")
        each(lambda original: check_copy(IMPORT, clients, original), originals)
        [stem] = (original.log.stem for original in originals if original.log.kind.key == "redis_strings")
        check_restore_without_log(clients, BACKUP, stem)

"""Redis' own keys come first, other clients do not find the log of the strings, and operators see only its figures."""

from collections.abc import Callable
from pathlib import Path

from logs import Strings
from node import Clients, Refused, flotilla, http
from outcomes import Trial, each, outcome, report, settled
from terms import MESSAGES, Actor

RULE = "Redis' own keys come first"
# Each command is sent while a string with a TTL of 1000 s has the name of another protocol's log. It has this reply,
# and leaves this value.
BESIDE_A_LOG = {
    "TYPE LOG": ("string", "v"),
    "EXISTS LOG": (1, "v"),
    "EXPIRE LOG 5000": (1, "v"),
    "PERSIST LOG": (1, "v"),
    "EXPIRE LOG 0": (1, None),
    "DEL LOG": (1, None),
    "UNLINK LOG": (1, None),
    "DELEX LOG": (1, None),
    "DELEX LOG IFEQ v": (1, None),
}


def refusal(call: Callable[..., object], *arguments: object) -> str:
    try:
        call(*arguments)
    except Refused as refused:
        return str(refused)
    raise AssertionError(f"{arguments} was served")


def scan(clients: Clients, *options: str) -> list[str]:
    keys, cursor = [], "0"
    while True:
        cursor, page = clients.command("SCAN", cursor, *options)
        keys += page
        if cursor == "0":
            return keys


def check_listed(clients: Clients, strings: list[str], streams: list[str]) -> None:
    listings = {
        "KEYS *": (clients.command("KEYS", "*"), strings + streams),
        "SCAN": (scan(clients), strings + streams),
        "SCAN TYPE string": (scan(clients, "TYPE", "string"), strings),
        "SCAN TYPE stream": (scan(clients, "TYPE", "stream"), streams),
    }
    for verb, (listed, own) in listings.items():
        if set(listed) != set(own):
            report(f"{verb}: lists {sorted(listed)}, instead of {sorted(own)}. {RULE}.")


def check_string_beside(trial: Trial) -> None:
    """The commands for keys address the string, those for streams address the log, and the log stays as it was."""
    command, name = trial.log.clients.command, trial.log.name
    with trial.surviving("SET LOG v"):
        for verb, right in BESIDE_A_LOG.items():
            command("SET", name, "v", "EX", "1000")
            if not 0 < (ttl := command("TTL", name)) <= 1000 or command("XLEN", name) != MESSAGES:
                trial.blame("SET LOG v; TTL LOG; XLEN LOG", f"the TTL is {ttl}, or the log has another length. {RULE}.")
            observed = (command(*verb.replace("LOG", name).split()), command("GET", name))
            if observed != right:
                trial.blame(f"SET LOG v; {verb}; GET LOG", f"the replies are {observed}, instead of {right}. {RULE}.")

        if (result := settled(lambda: outcome("DEL LOG", trial), "kept".__eq__)) != "kept":
            trial.blame("SET LOG v; DEL LOG", f"the log is {result}, instead of kept. {RULE}.")


def check_own_keys(clients: Clients, trials: list[Trial]) -> None:
    """`trials` has all Redis keys of the cluster."""
    [strings] = (trial.before.messages for trial in trials if trial.log.kind.key == "redis_strings")
    streams = [trial.log.name for trial in trials if trial.log.kind.key == "redis_stream"]
    check_listed(clients, strings, streams)
    each(check_string_beside, [trial for trial in trials if trial.log.kind.owner is not Actor.REDIS])


def check_hidden(clients: Clients) -> None:
    name = Strings.NAME
    assert name not in clients.admin.list_topics(timeout=30).topics
    assert name not in clients.api("STREAM.NAMES")["streams"]
    for path in ("/api/queues", "/api/definitions", "/v1/queues"):
        assert name not in str(http("GET", path)), path

    for page in ("records", "tail", "partitions/0/records/0", "configs"):
        assert "there is no topic" in refusal(http, "GET", f"/v1/topics/{name}/{page}"), page
    assert "there is no topic" in refusal(http, "POST", f"/v1/topics/{name}/records", {"value": "x"})
    assert "there is no topic" in refusal(http, "DELETE", f"/v1/topics/{name}", {})
    for page in ("messages", "entries"):
        refusal(http, "GET", f"/v1/queues/{name}/{page}?vhost=")

    assert [topic["log_kind"] for topic in http("GET", "/v1/topics") if topic["name"] == name] == ["redis_strings"]
    assert http("GET", "/v1/strings")["keys"] == MESSAGES
    assert f"Redis strings  {MESSAGES} keys" in flotilla("cluster", "info").stdout
    assert f"{name}-0" in flotilla("partition", "describe", name).stdout


def check_restore_without_log(clients: Clients, backup: Path, stem: str) -> None:
    """For a cluster in which no string was ever set."""
    restore = ("restore", str(backup), "--topic", Strings.NAME)
    flotilla(*restore, "--dry-run")
    assert "omit --as" in refusal(flotilla, *restore, "--as", "copy")
    assert Strings.NAME not in str(http("GET", "/v1/topics"))

    flotilla(*restore)
    log = Strings(clients, stem)
    assert len(log.look().messages) == MESSAGES
    assert "already contains Redis strings" in refusal(flotilla, *restore)
    log.append()

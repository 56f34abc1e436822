"""What no row of the table shows of Redis' strings: clients do not find their log, and operators see only figures."""

from collections.abc import Callable
from pathlib import Path

from logs import MESSAGES, Strings
from node import Clients, Refused, flotilla, http


def refusal(call: Callable[..., object], *arguments: object) -> str:
    try:
        call(*arguments)
    except Refused as refused:
        return str(refused)
    raise AssertionError(f"{arguments} was served")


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

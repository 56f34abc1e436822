"""Finds the kinds and verbs of the product that the test lacks."""

import re
from collections.abc import Iterator

import reference
import restores
from logs import LOGS
from node import Clients
from testbed import BINARY, REPOSITORY, run
from verbs import SECTIONS

RESTORE_EXEMPT = "--bootstrap, --admin, --output, --help, --version"


def source(path: str, pattern: str) -> str:
    """The first passage of a source file that matches."""
    found = re.search(pattern, (REPOSITORY / path).read_text(), re.S)
    assert found, f"{path} has nothing like {pattern}"
    return found[0]


def kind_keys() -> set[str]:
    return set(re.findall(r'=> "(.*)"', source("model/src/controller/topology/kinds.rs", r"fn key\(.*?\n    \}")))


def amqp_methods() -> Iterator[str]:
    classes = source("wire/src/amqp/method.rs", r"\nclasses! \{.*?\n\}")
    for name, methods in re.findall(r"\n    \w+ (\w+) = \d+ \{(.*?)\n    \}", classes, re.S):
        yield from (f"{name}.{method}" for method in re.findall(r'"(.*?)"', methods) if not method.endswith("-ok"))


def redis_commands(clients: Clients) -> list[str]:
    rows = clients.command("COMMAND")
    return [leaf[0].upper().replace("|", " ") for row in rows for leaf in row[9] or [row]]


def nats_requests() -> Iterator[str]:
    for words in re.findall(r'\[("[A-Z].*?)\]', source("node/nats/src/api.rs", r"async fn dispatch.*?\n\}")):
        yield ".".join(re.findall(r'"(\w+)"', words))
    for file in (REPOSITORY / "node/nats/src").rglob("*.rs"):
        yield from re.findall(r'asked\.strip_prefix\("([A-Z.]+)\."\)', file.read_text())


def help_entries(title: str, *command: str) -> list[str]:
    return [name for name, _ in reference.entries(run(BINARY, *command, "-h") + "\n", title) if name != "help"]


def split(exempt: str) -> list[str]:
    return re.split(r",\s+", exempt)


def commands() -> Iterator[str]:
    for noun in set(help_entries("Commands")) - set(split(SECTIONS["Commands"].exempt)):
        yield from [f"{noun} {verb}" for verb in help_entries("Commands", noun)] or [noun]


def undeclared(names: list[str], declared: list[str], exempt: str) -> Iterator[str]:
    assert names, f"found none of the product's verbs, such as {declared[0]}"
    for name in names:
        is_declared = any(re.search(rf"(^| ){re.escape(name)}($|[ ;.])", text) for text in declared)
        if not is_declared and not any(re.match(rf"{prefix}($|[ .])", name) for prefix in split(exempt)):
            yield name


def lacking(clients: Clients) -> Iterator[str]:
    for key in kind_keys() ^ {log.kind.key for log in LOGS}:
        yield f"tests/e2e/kinds/logs.py and the product differ in the kind {key}"

    verbs = {
        # ApiVersions is answered from this list.
        "Kafka": re.findall(r"(\w+) += \d", source("wire/src/kafka/versions.rs", r"\napis! \{.*?\n\}")),
        "AMQP": list(amqp_methods()),
        "Redis": redis_commands(clients),
        "NATS": list(nats_requests()),
        "Commands": list(commands()),
    }
    for title, names in verbs.items():
        section = SECTIONS[title]
        for name in undeclared(names, [verb.text for verb in section.verbs], section.exempt):
            yield f"tests/e2e/kinds/verbs.py lacks {name} in the section {title}"

    options = re.findall(r"--[\w-]+", " ".join(help_entries("Options", "restore")))
    for option in undeclared(options, [*restores.OF_ONE_LOG, *restores.OF_CLUSTER, restores.WITH_GAPS], RESTORE_EXEMPT):
        yield f"tests/e2e/kinds/restores.py lacks {option}"

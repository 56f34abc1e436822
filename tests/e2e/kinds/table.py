"""Reads table.txt, and finds the kinds and verbs of the product that it lacks.
As a program, writes docs/reference/kinds.md."""

import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import reference
from testbed import BINARY, REPOSITORY, run


def source(path: str, pattern: str) -> str:
    """The first passage of a source file that matches."""
    found = re.search(pattern, (REPOSITORY / path).read_text(), re.S)
    assert found, f"{path} has nothing like {pattern}"
    return found[0]


def kind_words(function: str) -> list[str]:
    return re.findall(r'=> "(.*)"', source("model/src/controller/topology/kinds.rs", rf"{function}.*?\n    \}}"))


# The key of each `LogKind`, with its name in a sentence.
KINDS = dict(zip(kind_words(r"fn key\("), kind_words("Display for LogKind"), strict=True))
# Nearly every verb is refused for this kind, so the table lists only its other cells.
STRINGS = "redis_strings"


@dataclass
class Section:
    # By verb, then by column.
    rows: dict[str, dict[str, str]] = field(default_factory=dict)
    exempt: list[str] = field(default_factory=list)


def read() -> dict[str, Section]:
    lines = Path(__file__).with_name("table.txt").read_text().splitlines()
    head, *lines = [line for line in lines if line and not line.startswith("#")]
    end = lines.index(f"[{STRINGS}]")
    of_strings = {verb: cell for cell, *verbs in (line.split(" | ") for line in lines[end + 1 :]) for verb in verbs}
    columns = re.split(r" +\| ", head)[1:]
    assert {*columns, STRINGS} == {*KINDS, "sealed"}, f"table.txt has {columns}, but the kinds are {list(KINDS)}"

    sections: dict[str, Section] = {}
    for line in lines[:end]:
        if line.startswith("["):
            section = sections[line.strip("[]")] = Section()
        elif line.startswith("- "):
            section.exempt += line[2:].split(", ")
        else:
            verb, *cells = re.split(r" +\| ", line)
            section.rows[verb] = dict(zip(columns, cells, strict=True))
            section.rows[verb][STRINGS] = of_strings.pop(verb, "refused")
    assert not of_strings, f"[{STRINGS}] names verbs without a row: {list(of_strings)}"
    return sections


SECTIONS = read()


def amqp_methods() -> Iterator[str]:
    classes = source("wire/src/amqp/method.rs", r"\nclasses! \{.*?\n\}")
    for name, methods in re.findall(r"\n    \w+ (\w+) = \d+ \{(.*?)\n    \}", classes, re.S):
        yield from (f"{name}.{method}" for method in re.findall(r'"(.*?)"', methods) if not method.endswith("-ok"))


def nats_requests() -> Iterator[str]:
    for words in re.findall(r'\[("[A-Z].*?)\]', source("node/nats/src/api.rs", r"async fn dispatch.*?\n\}")):
        yield ".".join(re.findall(r'"(\w+)"', words))
    for file in (REPOSITORY / "node/nats/src").rglob("*.rs"):
        yield from re.findall(r'asked\.strip_prefix\("([A-Z.]+)\."\)', file.read_text())


def help_entries(title: str, *command: str) -> list[str]:
    return [name for name, _ in reference.entries(run(BINARY, *command, "-h") + "\n", title) if name != "help"]


def commands() -> Iterator[str]:
    for noun in set(help_entries("Commands")) - set(SECTIONS["Commands"].exempt):
        yield from [f"{noun} {verb}" for verb in help_entries("Commands", noun)] or [noun]


def lacking(redis_commands: list[str]) -> Iterator[str]:
    """The verbs that have no row and are not exempt. An exempt command or class stands for all verbs below it."""
    verbs = {
        # ApiVersions is answered from this list.
        "Kafka": re.findall(r"(\w+) += \d", source("wire/src/kafka/versions.rs", r"\napis! \{.*?\n\}")),
        "AMQP": list(amqp_methods()),
        "Redis": redis_commands,
        "NATS": list(nats_requests()),
        "Commands": list(commands()),
        "Restore": re.findall(r"--[\w-]+", " ".join(help_entries("Options", "restore"))),
    }
    for title, names in verbs.items():
        assert names, f"found no verbs of {title}"
        section = SECTIONS[title]
        for name in names:
            has_row = any(re.search(rf"(^| ){re.escape(name)}($|[ ;.])", verb) for verb in section.rows)
            if not has_row and not any(re.match(rf"{exempt}($|[ .])", name) for exempt in section.exempt):
                yield f"tests/e2e/kinds/table.txt lacks {name} in [{title}]"


def page() -> Iterator[str]:
    headings = ["Request", *(name[0].upper() + name[1:] for name in KINDS.values()), "If sealed"]
    for title, section in SECTIONS.items():
        rows = []
        for verb, cells in section.rows.items():
            sealed = "" if cells["sealed"] == cells["jetstream_stream"] else cells["sealed"]
            rows.append([reference.code(verb.split("; ")), *(cells[kind] for kind in KINDS), sealed])
        yield f"### {title}\n\n" + reference.table(headings, rows)


if __name__ == "__main__":
    sys.exit("\n".join(reference.stale("kinds", "\n".join(page()))) or None)

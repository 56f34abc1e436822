"""Writes the reference of commands, settings, metrics and alerts, and fails where the pages in docs/ differ.

Also checks that each command, option and make target that the manual names exists.
"""

import re
import sys
import textwrap
from collections.abc import Iterable, Iterator

import yaml
from dev import dev_terminal
from links import COLUMNS_MAX, anchor, pages
from session import REWRITE
from testbed import BINARY, REPOSITORY, run, until

# The introduction of a page is written by hand, and what follows this line is generated.
MARK = "<!-- The rest is written by `REWRITE=1 make test T=the_manual_has`. -->\n"
# docs/reference/commands.md explains these once.
COMMON_OPTIONS = re.compile(r"(-\w, )?--(help|version|output|bootstrap|vhost)( |$)|--admin <ADMIN>")
# `/metrics` lacks a metric with labels until its first event. These are the types and labels of the rare ones.
RARE_METRICS = {
    "archive_age_seconds": ("gauge", []),
    "automation_waiting": ("gauge", ["task", "guard"]),
    "connections_failed": ("counter", ["listener"]),
    "connections_refused": ("counter", ["listener"]),
    "consumer_group_lost_records": ("gauge", ["group", "topic"]),
    "long_transaction_seconds": ("gauge", ["transactional_id", "topic"]),
    "memory_holder_bytes": ("gauge", ["share", "kind", "holder"]),
    "migration_copy_back_lag": ("gauge", ["migration"]),
    "migration_copy_back_topics": ("gauge", ["migration"]),
    "migration_held_bytes": ("gauge", ["migration"]),
    "migration_lag": ("gauge", ["migration"]),
    "oldest_transaction_seconds": ("gauge", ["topic"]),
    "open_transactions": ("gauge", ["topic"]),
    "replicas_differ_at_index": ("gauge", ["group", "nodes"]),
    "request_errors": ("counter", ["protocol", "api"]),
    "unstable_records": ("gauge", ["topic"]),
}
# These commands cause the first event of all others.
USE = """flotilla quota set --vhost / max-disk-bytes=1GiB &&
    flotilla queue declare jobs && seq 2 | flotilla topic produce jobs &&
    flotilla topic consume jobs -e && flotilla group reset readers --topic jobs --to earliest &&
    flotilla cursor create jobs audit && flotilla tls init && curl -s 127.0.0.1:9640/v1/users"""


def table(headings: list[str], rows: Iterable[Iterable[str]]) -> str:
    lines = [headings, ["---"] * len(headings), *rows]
    return "".join("| " + " | ".join(cell.replace("|", "\\|") for cell in line) + " |\n" for line in lines)


def code(words: Iterable[str]) -> str:
    return ", ".join(f"`{word}`" for word in words)


def entries(help: str, title: str) -> list[tuple[str, str]]:
    """The names and descriptions under a title of a help text."""
    section = re.search(rf"^{title}:\n((?: .*\n)*)", help, re.M)
    return re.findall(r"^ +(\S+(?: \S+)*) *(.*)", section[1], re.M) if section else []


def helps(command: str = "flotilla") -> dict[str, str]:
    """The short help of a command and of all below it."""
    found = {command: run(BINARY, *command.split()[1:], "-h", env={}) + "\n"}
    for name, _ in entries(found[command], "Commands"):
        if name != "help":
            found |= helps(f"{command} {name}")
    return found


def command_section(command: str, help: str) -> str:
    text = f"\n{'##' if command.count(' ') == 1 else '###'} {command}\n"
    if entries(help, "Commands"):
        return text

    about, usage = re.match(r"(.*?)\n+Usage: ([^\n]*)", help, re.S).groups()
    options = [row for row in entries(help, "Options") if not COMMON_OPTIONS.match(row[0])]
    rows = [(f"`{name}`", meaning) for name, meaning in entries(help, "Arguments") + options]
    text += textwrap.fill(f"{about}.", COLUMNS_MAX) + "\n\n"
    text += textwrap.fill(f"`{usage}`", COLUMNS_MAX, break_on_hyphens=False) + "\n"
    if rows:
        text += "\n" + table(["Argument", "Description"], rows)
    for title, lines in re.findall(r"^(\w+):\n((?: .*\n)+)", help, re.M):
        if title not in ("Arguments", "Options"):
            text += f"\n```{'sh' if title == 'Examples' else 'text'}\n{re.sub(r'(?m)^  ', '', lines)}```\n"
    return text


def commands(all_helps: dict[str, str]) -> str:
    nouns = [(name, about) for name, about in entries(all_helps["flotilla"], "Commands") if name != "help"]
    index = table(["Command", "Use"], [(f"[`{name}`](#{anchor(f'flotilla {name}')})", about) for name, about in nouns])
    return index + "".join(command_section(*entry) for entry in all_helps.items() if entry[0] != "flotilla")


def settings() -> str:
    printed = run(BINARY, "server", "--print-config", env={})
    rows = re.findall(r"^# (.*)\n(\S+) = (.*?) +# default( \(automatic\))?$", printed, re.M)
    assert 2 * len(rows) == len(printed.splitlines()), printed
    cells = [(f"`{key}`", "Automatic" if automatic else f"`{value}`", text) for text, key, value, automatic in rows]
    return table(["Setting", "Default", "Description"], cells)


def metrics() -> str:
    files = [REPOSITORY / "node/base/src/metrics.rs", *REPOSITORY.glob("node/base/src/metrics/*.rs")]
    source = re.sub(r"\\\n\s*", "", "".join(file.read_text() for file in files))  # joins continued strings
    registered = set(re.findall(r'\.register(?:_with_unit)?\(\s*"(\w+)"', source))
    # By name: the type, the labels and the meaning.
    found = {}
    for name, (kind, labels) in RARE_METRICS.items():
        name_in_source = name.removeprefix("consumer_group_")  # a sub-registry adds this prefix
        found[f"flotilla_{name}"] = (kind, labels, re.search(rf'"{name_in_source}",\s*"(.*?)"', source)[1])

    with dev_terminal() as session:
        status, output = session.type(USE)
        assert status == 0, output

        def is_complete() -> bool:
            _, text = session.type("curl -s 127.0.0.1:9640/metrics 127.0.0.1:9641/metrics 127.0.0.1:9642/metrics")
            family = r"^# HELP (\w+) (.*)\n# TYPE \w+ (\w+)\n(?:# UNIT .*\n)?\w+(.*)"
            for name, meaning, kind, sample in re.findall(family, text, re.M):
                found.setdefault(name, (kind, re.findall(r'(\w+)="', sample), meaning))
            missing = [name for name in registered if not re.search(rf"_{name}(_bytes|_seconds)?\b", " ".join(found))]
            if missing:
                print(f"waiting for {missing}; a metric with labels needs a command in USE, or a row in RARE_METRICS")
            return not missing and {"flotilla_queue_consumers", "flotilla_cursor_lag_seconds"} <= found.keys()

        until("the nodes show every metric", is_complete, timeout_s=180, interval_s=1)

    rows = [
        (f"`{name}{'_total' if kind == 'counter' else ''}`", kind, code(labels), meaning.rstrip("."))
        for name, (kind, labels, meaning) in sorted(found.items())
    ]
    return table(["Metric", "Type", "Labels", "Description"], rows)


def alerts() -> str:
    [group] = yaml.safe_load((REPOSITORY / "deploy/alerts.yml").read_text())["groups"]
    rows = []
    for rule in (rule for rule in group["rules"] if "alert" in rule):
        summary = re.sub(r"\{\{ if .*?\}\}(.*?)\{\{ else \}\}.*?\{\{ end \}\}", r"\1", rule["annotations"]["summary"])
        summary = re.sub(r"\{\{ \$(?:labels\.)?(\w+) \}\}", lambda name: name[1].upper().replace("VALUE", "N"), summary)
        link = f"[{rule['alert']}](../{rule['annotations']['runbook'].removeprefix('docs/')})"
        rows.append((link, rule["labels"]["severity"], rule["for"], summary))
    return table(["Alert", "Severity", "Fires after", "Summary"], rows)


def stale(name: str, generated: str) -> Iterator[str]:
    path = REPOSITORY / "docs/reference" / f"{name}.md"
    current = path.read_text().split(MARK)[0] + MARK + "\n" + generated
    if REWRITE:
        path.write_text(current)
    elif path.read_text() != current:
        yield f"{path} is out of date: run REWRITE=1 make test T=the_manual_has"


def unknown_words(line: str, all_helps: dict[str, str]) -> Iterator[str]:
    """The verbs and long options of a command line that the binary lacks."""
    command, *words = line.split()
    while words and entries(all_helps[command], "Commands") and re.fullmatch(r"[a-z][a-z0-9-]*", words[0]):
        command += " " + words.pop(0)
        if command not in all_helps:
            yield command
            return
    for option in re.findall(r" (--[a-z-]+)", line):
        # Only the long help has the options of the login.
        is_named = re.compile(rf" {option}(?![\w-])").search
        if not is_named(all_helps[command]) and not is_named(run(BINARY, *command.split()[1:], "--help", env={})):
            yield f"{command} {option}"


def unknown_commands(all_helps: dict[str, str]) -> Iterator[str]:
    makefile = (REPOSITORY / "Makefile").read_text()
    targets = " ".join(re.findall(r"^([a-z][a-z -]*):", makefile, re.M)).split()
    for page in pages():
        text = page.read_text().replace("\\\n", "")
        for line in re.findall(r"(?:^|`|\$ |\| |&& )(flotilla [a-z][^`|&;#\n]*)", text, re.M):
            yield from (f"{page}: there is no `{words}`" for words in unknown_words(line, all_helps))
        for target in re.findall(r"(?:^|`|\$ )make ([a-z-]+)(?= [A-Z]| +#|`|$)", text, re.M):
            if target not in targets:
                yield f"{page}: there is no `make {target}`"


if __name__ == "__main__":
    all_helps = helps()
    generated = {"commands": commands(all_helps), "settings": settings(), "metrics": metrics(), "alerts": alerts()}
    mistakes = [mistake for name, text in generated.items() for mistake in stale(name, text)]
    sys.exit("\n".join([*mistakes, *unknown_commands(all_helps)]) or None)

"""Types the commands of a page into one shell, and compares what they print with what the page shows.

README.md has the rules.
"""

import os
import re
import select
import shlex
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from testbed import BINARY, REPOSITORY, WORK

REWRITE = "REWRITE" in os.environ
COMMAND_SECONDS_MAX = 300
# A command that only looks, or that gets a 503, is repeated for this long until it prints what the page shows.
REPEAT_SECONDS = 10 if REWRITE else 90
# Of a page with this heading, only that section runs on a dev cluster, and the rest on machines.
ON_ONE_MACHINE = "On one machine"
LOOKS = re.compile(r"flotilla \w+ (ls|describe|health|peek|plan)\b|migrate status|^curl (?!.*(--json|--data))")

PARTS = re.compile(
    r"^#+ (?P<heading>[^\n]*)|^<!-- test: (?P<hidden>.*?) -->|^```(?P<language>\w*)\n(?P<block>.*?)^```$", re.M | re.S
)
# A command, with its continued lines or its here-document, and then its output.
COMMAND = re.compile(r"^\$ (.*<< EOF\n(?s:.*?)\nEOF|(?:.*\\\n)*.*)\n((?:(?!\$ ).*\n)*)", re.M)

# A busy machine adds these lines to any output.
DELAYS = re.compile(r"^waiting: .*(\n  .*)*|.* stalls repeatedly.*", re.M)
IDS = re.compile(r"\b[0-9a-f]{16,}\b|\b\d{13}(?=-\d)|(?<!\S)[\w-]{22}(?![\w-])")
FIGURE = r"\d+(?:[.,]\d+)*(?: ?(?:[KMGT]i)?B\b| ?(?:ms|s|m|h)\b)?"
FIGURES = re.compile(rf"{FIGURE}(?:{FIGURE})*|\bnull\b|(?<!\S)[?-](?!\S)")
ROLES = re.compile(r"(?<=\d  )\s*(controller|member|leader|follower)\b")


@dataclass
class Step:
    command: str
    heading: str
    # The output that the page shows, and its offset in the page. A step that shows none only has to succeed.
    shown: str | None = None
    offset: int = 0


def steps(page: str) -> Iterator[Step]:
    heading = ""
    for part in PARTS.finditer(page):
        heading = part["heading"] or heading
        if part["hidden"]:
            yield Step(part["hidden"], heading)
        elif part["language"] == "python":
            yield Step(f"{sys.executable} -c {shlex.quote(part['block'])}", heading)
        elif part["language"] == "console":
            for found in COMMAND.finditer(part["block"]):
                # These would build the project again. reference.py checks that their targets exist.
                if not found[1].startswith("make "):
                    yield Step(found[1], heading, found[2], part.start("block") + found.start(2))


def shapes(command: str, output: str) -> Counter[str]:
    """The lines of an output, without what differs from run to run."""
    output = IDS.sub("ID", DELAYS.sub("", output))
    if re.search(r"\b(flotilla|curl) ", command.split("| ")[-1]):
        output = FIGURES.sub("#", ROLES.sub("ROLE", output))
    return Counter(" ".join(line.split()) for line in output.splitlines() if line.strip())


def fits(step: Step, status: int, output: str) -> bool:
    if step.shown is None:
        return status == 0
    shown, printed = shapes(step.command, step.shown), shapes(step.command, output)
    is_failure = re.search(r"^(error|problem|refused)\b", step.shown, re.M) is not None
    is_shortened = shown.pop("...", None)
    return (status != 0) == is_failure and (shown <= printed if is_shortened else shown == printed)


class Session:
    """A reader's terminal. `addresses` maps those in the pages to those of the test's cluster."""

    def __init__(self, shell: subprocess.Popen[str], addresses: dict[str, str]) -> None:
        self.shell, self.addresses = shell, addresses

    def type(self, command: str) -> tuple[int, str]:
        for documented, real in self.addresses.items():
            command = command.replace(documented, real)
        print(f"{{ {command}\n}} < /dev/null > {WORK}/output 2>&1; echo $?", file=self.shell.stdin, flush=True)
        has_ended = select.select([self.shell.stdout], [], [], COMMAND_SECONDS_MAX)[0]

        output = (WORK / "output").read_text()
        assert has_ended, f"$ {command}\n{output}\ndoes not end"
        for documented, real in self.addresses.items():
            output = output.replace(real, documented)
        return int(self.shell.stdout.readline()), "".join(f"{line.rstrip()}\n" for line in output.splitlines())

    def perform(self, step: Step) -> tuple[int, str]:
        deadline = time.monotonic() + REPEAT_SECONDS
        while True:
            status, output = self.type(step.command)
            may_repeat = LOOKS.search(step.command) or '"status":503' in output
            if fits(step, status, output) or not may_repeat or time.monotonic() > deadline:
                return status, output
            time.sleep(0.3)

    def own_steps(self, page: str) -> list[Step]:
        return [step for step in steps(page) if step.heading == ON_ONE_MACHINE] or list(steps(page))

    def follow(self, path: Path) -> None:
        page = path.read_text()
        rewritten: list[tuple[Step, str]] = []
        for step in self.own_steps(page):
            started = time.monotonic()
            status, output = self.perform(step)
            print(f"{path.name}: {time.monotonic() - started:.1f} s: {step.command.splitlines()[0]}", flush=True)
            if fits(step, status, output):
                continue

            report = f"{path}: $ {step.command}\nexits with {status} and prints\n{output}\nThe page shows\n{step.shown}"
            assert REWRITE and step.shown is not None, report
            print(report)
            rewritten.append((step, output))

        for step, output in reversed(rewritten):
            page = page[: step.offset] + output + page[step.offset + len(step.shown) :]
            path.write_text(page)


@contextmanager
def terminal(variables: dict[str, str], addresses: dict[str, str]) -> Iterator[Session]:
    """Opens a shell in a folder that has `docs` and nothing else, with the programs of `WORK/bin` on its path."""
    desk, programs = WORK / "desk", WORK / "bin"
    for link, target in ((desk / "docs", REPOSITORY / "docs"), (programs / "flotilla", BINARY)):
        link.parent.mkdir(exist_ok=True)
        link.symlink_to(target)

    inherited = {name: value for name, value in os.environ.items() if not name.startswith("FLOTILLA_")}
    own = {"PATH": f"{programs}:{os.environ['PATH']}", "FLOTILLA_CONTEXTS": f"{WORK}/contexts.toml"}
    shell = subprocess.Popen(
        ["bash"], cwd=desk, env=inherited | own | variables, text=True, start_new_session=True,
        stdin=subprocess.PIPE, stdout=subprocess.PIPE,
    )
    try:
        yield Session(shell, addresses)
    finally:
        os.killpg(shell.pid, signal.SIGKILL)
        shell.wait()

"""Follows pages from a desk that reaches four machines, each a network and a mount namespace with a small disk."""

import shlex
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

from session import ON_ONE_MACHINE, Session, Step, steps, terminal
from testbed import REPOSITORY, WORK, until
from testbed.network import add_host, isolate

MACHINE = Path(__file__).with_name("machine")


class Desk(Session):
    def own_steps(self, page: str) -> list[Step]:
        return [step for step in steps(page) if step.heading != ON_ONE_MACHINE]

    def perform(self, step: Step) -> tuple[int, str]:
        """Runs the commands under the heading "On each machine" on nodes 1 to 3, and all others at the desk."""
        if step.heading != "On each machine":
            return super().perform(step)
        commands = [f"ssh node{n} {shlex.quote(step.command.replace('node1', f'node{n}'))}" for n in (1, 2, 3)]
        return super().perform(replace(step, command=" && ".join(commands)))


def boot(number: int) -> None:
    home = WORK / f"node{number}"
    home.mkdir()
    subprocess.Popen(["ip", "netns", "exec", add_host(number), MACHINE], cwd=home)
    until(f"node {number} has booted", (home / "booted").exists, timeout_s=180, interval_s=0.05)


if __name__ == "__main__":
    isolate()
    for number in (1, 2, 3, 4):
        boot(number)
    with terminal({"MACHINES": str(WORK)}, {}) as session:
        for program in ("ssh", "scp"):
            (WORK / "bin" / program).symlink_to(MACHINE)
        desk = Desk(session.shell, session.addresses)
        try:
            for page in sys.argv[1:]:
                desk.follow(REPOSITORY / page)
        except AssertionError:
            subprocess.run(["tail", "--lines=20", *WORK.glob("node?/journal")])
            raise

"""What the tests of the guides for moving in share. Their argument is the first free port for the old system."""

import json
import os
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from dev import dev_terminal
from testbed import REPOSITORY, WORK, Process, session, until

PORT = int(sys.argv[1])
NODES = json.loads(os.environ["FLOTILLA_READY"])["nodes"]
TIMEOUT_S = 180


@contextmanager
def old_system(*command: str | Path) -> Iterator[None]:
    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", PORT)) == 0

    with session(TIMEOUT_S):
        Process("old-system", command)
        until(f"{command[0]} listens", listens, interval_s=0.05)
        yield


def follow(page: str, old_address: str) -> None:
    """Also leaves the binary on the path, where the scripts look for it."""
    os.environ["PATH"] = f"{WORK}/bin:{Path(sys.executable).parent}:{os.environ['PATH']}"
    with dev_terminal() as terminal:
        terminal.addresses[old_address] = f"127.0.0.1:{PORT}"
        terminal.follow(REPOSITORY / "docs/develop" / page)


class Script:
    def __init__(self, name: str, *arguments: str) -> None:
        self.command = [sys.executable, str(REPOSITORY / "docs/develop/move" / name), *arguments]

    def says(self, *lines: str, status: int = 0) -> None:
        done = subprocess.run(self.command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        assert done.returncode == status and all(line in done.stdout for line in lines), done.stdout

    def kill_once(self, has_begun: Callable[[], object]) -> None:
        process = Process("copy", self.command, os.environ, may_exit=True)
        until("the copy has begun", has_begun, interval_s=0.005)
        process.kill()

"""Runs a client to its end, and notes at each line of its output what the servers have used so far."""

import os
import re
import subprocess
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path


class Failed(Exception):
    """A server did not start, or a client did not finish its load."""


@dataclass(frozen=True)
class Line:
    text: str
    at: float
    cpu_seconds: float
    rss_mib: float


# Decides from a client's output so far whether to end the client.
IsDone = Callable[[list[Line]], bool]


def sample(text: str, pids: list[int]) -> Line:
    ticks = pages = 0
    for pid in pids:
        try:
            # proc_pid_stat(5), from the third field on.
            fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        except OSError as error:
            raise Failed(f"the server with process id {pid} has ended") from error
        ticks += int(fields[11]) + int(fields[12])
        pages += int(fields[21])
    return Line(text, time.monotonic(), ticks / os.sysconf("SC_CLK_TCK"), pages * os.sysconf("SC_PAGE_SIZE") / 2**20)


def watch(command: list[str], pids: list[int], timeout: int, environment: dict[str, str],
          is_done: IsDone | None = None) -> list[Line]:
    lines = []
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                          env=os.environ | environment, text=True, errors="replace") as client:
        timer = threading.Timer(timeout, client.kill)
        timer.start()
        try:
            for text in client.stdout:
                lines.append(sample(text.rstrip(), pids))
                if is_done and is_done(lines):
                    return lines
            status = client.wait()
        finally:
            timer.cancel()
            client.kill()

    if status != 0:
        raise Failed(f"{os.path.basename(command[0])} ended with status {status}: {tail(lines)}")
    return lines


def matching(lines: list[Line], pattern: str, at_least: int = 1) -> list[Line]:
    found = [line for line in lines if re.search(pattern, line.text)]
    if len(found) < at_least:
        raise Failed(f"the client printed too few results: {tail(lines)}")
    return found


def tail(lines: list[Line]) -> str:
    return " ".join(line.text for line in lines)[-600:]

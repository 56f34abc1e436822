"""Commands, supervised processes, and a wait that fails as soon as one of those processes exits."""

import ctypes
import os
import re
import signal
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from .environment import ENVIRONMENT, REPOSITORY, WORK, current, new_path, report

PR_SET_PDEATHSIG = 1
PRCTL = ctypes.CDLL(None).prctl


def run(*command: str | Path, **options: Any) -> str:
    """The standard output of a command that must succeed. Its standard error is that of the script."""
    return subprocess.check_output(command, text=True, **options).strip()


def output(*command: Any, **options: Any) -> str:
    """Like `run`, but with the session's timeout. Shows the standard error only after a failure."""
    result = subprocess.run(list(map(str, command)), capture_output=True, text=True, timeout=current.timeout_s,
                            **options)
    assert result.returncode == 0, f"{command}: {result.stdout}{result.stderr}"
    return result.stdout.strip()


def succeeds(*command: str | Path, **options: Any) -> bool:
    return subprocess.run(command, capture_output=True, **options).returncode == 0


def kafka_program(main: str | Path, *options: str) -> list[str]:
    """The command of a class or a source file that uses Kafka's jars. The default JVM options favor a quick start."""
    options = options or ("-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")
    jars = run(REPOSITORY / "tests/clients/peer/lib")
    return ["java", *options, "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", f"{jars}/*", str(main)]


def memory_mib(pid: int, field: str = "RssAnon") -> float:
    """A field of /proc/PID/status. The default excludes the pages of files. 0 for a process that has ended."""
    found = re.search(rf"{field}:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())
    return int(found[1]) / 1024 if found else 0


class Process:
    """A process group that logs to a file. Start it in the main thread: it gets SIGTERM when its thread ends.

    `until` fails once the process exits by itself, unless `may_exit` is set.
    """

    running: list["Process"] = []
    # Ends the process when its scope ends.
    close_signal = signal.SIGKILL

    def __init__(self, name: str, command: Sequence[Any], env: Mapping[str, str] | None = None,
                 may_exit: bool = False) -> None:
        self.log = new_path(f"{name}.log")
        self.command = [str(word) for word in command]
        self.env = {**ENVIRONMENT, **(env or {})}
        self.may_exit = may_exit
        self.log.touch()
        self.start()

    def start(self) -> None:
        self.log_start = self.log.stat().st_size
        self.is_stopped = False
        # A session of its own would change the share of the CPU that Linux gives the process (sched(7), autogroup).
        with self.log.open("a") as log:
            self.child = subprocess.Popen(
                self.command, cwd=WORK, env=self.env, stdin=subprocess.PIPE, stdout=log, stderr=log, text=True,
                process_group=0, preexec_fn=lambda: PRCTL(PR_SET_PDEATHSIG, signal.SIGTERM),
            )
        if self not in Process.running:
            Process.running.append(self)

    def output(self) -> str:
        """What the process has printed since its last start."""
        return self.log.read_bytes()[self.log_start:].decode(errors="replace")

    def find(self, pattern: str) -> list[str]:
        return re.findall(pattern, self.output())

    def await_output(self, pattern: str) -> str:
        return until(f"{self.log.stem} prints {pattern}", lambda: self.find(pattern))[0]

    def send(self, number: int) -> None:
        if self.child.poll() is None:
            os.killpg(self.child.pid, number)

    def wait(self) -> int:
        self.is_stopped = True
        return self.child.wait(current.timeout_s)

    def kill(self) -> None:
        self.send(signal.SIGKILL)
        self.wait()

    def stop(self, number: int = signal.SIGTERM) -> int:
        self.child.send_signal(number)
        return self.wait()

    def kill_and_restart(self) -> None:
        self.check()
        self.kill()
        self.start()

    def check(self) -> None:
        is_expected = self.may_exit or self.is_stopped
        assert is_expected or self.child.poll() is None, f"{self.log.stem} exited with code {self.child.returncode}"

    def close(self) -> None:
        if self.close_signal == signal.SIGKILL:
            self.kill()
        else:
            self.stop(self.close_signal)


def until(what: str, holds: Callable[[], Any], timeout_s: float | None = None, interval_s: float = 0.25) -> Any:
    """Returns the first true result of `holds`."""
    timeout_s = current.timeout_s if timeout_s is None else timeout_s
    deadline = time.monotonic() + timeout_s
    while not (result := holds()):
        for process in Process.running:
            process.check()
        assert time.monotonic() < deadline, f"waited {timeout_s} s until {what}"
        time.sleep(interval_s)
    report(what)
    return result

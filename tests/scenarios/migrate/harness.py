"""What the tests of `flotilla migrate` share: supervised processes, a Flotilla cluster, and the choice of scenarios.

A script marks its functions with `@scenario`, and ends like this:

    with session():
        run_scenarios(Redis(), Flotilla(nodes=3))

A scenario waits for conditions, never for a fixed time. The processes that it starts end with it.
"""

import ctypes
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Any

BINARY = os.environ["FLOTILLA_BIN"]
REPOSITORY = Path(__file__).resolve().parents[3]
WORK = Path(tempfile.mkdtemp(prefix="flotilla-migrate-"))
TIMEOUT_S = int(os.environ.get("FLOTILLA_TIMEOUT_S", 120))
# Without the developer's own addresses, credentials and contexts.
ENVIRONMENT = {name: value for name, value in os.environ.items()
               if not name.startswith("FLOTILLA_") or name == "FLOTILLA_CACHE"} | {"XDG_CONFIG_HOME": str(WORK)}
PR_SET_PDEATHSIG = 1
PRCTL = ctypes.CDLL(None).prctl
STARTED = time.monotonic()

serial_numbers = count(1)
port_locks: list[socket.socket] = []
unused_ports: list[int] = []
scenarios: list[Callable[..., None]] = []


def report(text: str) -> None:
    print(f"{time.monotonic() - STARTED:4.0f} s  {text}", flush=True)


def new_path(name: str) -> Path:
    return WORK / f"{next(serial_numbers):03}-{name}"


def new_file(name: str, text: str) -> Path:
    path = new_path(name)
    path.touch(0o600)
    path.write_text(text)
    return path


def is_free(port: int) -> bool:
    with socket.socket() as probe, suppress(OSError):
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        probe.bind(("127.0.0.1", port))
        return True
    return False


def free_ports(number: int = 1) -> int:
    """The first of `number` consecutive ports. A UDP port locks each block of 100, as in tests/harness/ports.rs."""
    blocks = iter(range(20_000, 31_000, 100))
    while len(unused_ports) < number:
        first = next(blocks)
        lock = socket.socket(type=socket.SOCK_DGRAM)
        with suppress(OSError):
            lock.bind(("127.0.0.1", first))
            port_locks.append(lock)
            if all(map(is_free, range(first, first + 100))):
                unused_ports[:] = range(first, first + 100)
    first = unused_ports[0]
    del unused_ports[:number]
    return first


class Process:
    """A process group that logs to a file. Start it in the main thread: it gets SIGTERM when its thread ends.

    `until` fails once the process exits by itself, unless `may_exit` is set.
    """

    running: list["Process"] = []

    def __init__(self, name: str, command: list[Any], env: dict[str, str] | None = None,
                 may_exit: bool = False) -> None:
        self.log = new_path(f"{name}.log")
        self.command = [str(word) for word in command]
        self.env = ENVIRONMENT | (env or {})
        self.may_exit = may_exit
        self.log.touch()
        Process.running.append(self)
        self.start()

    def start(self) -> None:
        self.log_start = self.log.stat().st_size
        self.is_stopped = False
        with self.log.open("a") as log:
            self.child = subprocess.Popen(
                self.command, cwd=WORK, env=self.env, stdin=subprocess.PIPE, stdout=log, stderr=log, text=True,
                start_new_session=True, preexec_fn=lambda: PRCTL(PR_SET_PDEATHSIG, signal.SIGTERM),
            )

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
        return self.child.wait(TIMEOUT_S)

    def kill(self) -> None:
        self.send(signal.SIGKILL)
        self.wait()

    def stop(self) -> int:
        self.child.terminate()
        return self.wait()

    def kill_and_restart(self) -> None:
        self.check()
        self.kill()
        self.start()

    def check(self) -> None:
        is_expected = self.may_exit or self.is_stopped
        assert is_expected or self.child.poll() is None, f"{self.log.stem} exited with code {self.child.returncode}"

    def close(self) -> None:
        self.kill()


def until(what: str, holds: Callable[[], Any], timeout_s: float = TIMEOUT_S) -> Any:
    """Returns the first true result of `holds`."""
    deadline = time.monotonic() + timeout_s
    while not (result := holds()):
        for process in Process.running:
            process.check()
        assert time.monotonic() < deadline, f"waited {timeout_s} s until {what}"
        time.sleep(0.25)
    report(what)
    return result


class Flotilla(Process):
    """`flotilla dev` with all protocols. Each of `nodes` has an `id`, and the address of each of `LISTENERS`.

    With `secure`, clients need `user`, `password` and `ca`. The commands of this class use them.
    """

    LISTENERS = ("kafka", "amqp", "redis", "nats", "admin", "peer")

    def __init__(self, nodes: int = 1, secure: bool = False, settings: tuple[str, ...] = (),
                 data: Path | None = None) -> None:
        self.data = data or new_path("flotilla")
        options = [f"--{name}-port={free_ports(nodes)}" for name in self.LISTENERS]
        options += [f"--set={setting}" for setting in settings] + ["--secure"] * secure
        super().__init__("flotilla", [BINARY, "dev", "--plain", "--nodes", nodes, "--data", self.data, *options])
        self.cli("cluster", "config", "set", "group.initial.rebalance.delay.ms=0")

    def start(self) -> None:
        super().start()
        ready = until("Flotilla is ready", lambda: self.events("ready"))[0]
        self.nodes = ready["nodes"]
        self.bootstrap = ",".join(node["kafka"] for node in self.nodes)
        self.client_env = {"FLOTILLA_BOOTSTRAP": self.bootstrap,
                           "FLOTILLA_ADMIN": ",".join(node["admin"].partition("//")[2] for node in self.nodes)}
        # The settings of confluent-kafka.
        self.kafka_config = {"bootstrap.servers": self.bootstrap, "log_level": 0}
        if login := ready.get("credentials"):
            self.user = login["user"]
            self.ca = login["ca"]
            self.password = Path(login["password_file"]).read_text().strip()
            self.client_env |= {"FLOTILLA_USER": self.user, "FLOTILLA_PASSWORD_FILE": login["password_file"],
                                "FLOTILLA_CA": self.ca}
            self.kafka_config |= kafka_login(self.user, self.password, self.ca)

    def events(self, name: str) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.find(rf'\{{"event":"{name}".*\n')]

    def check(self) -> None:
        super().check()
        assert not self.events("exited"), f"a node crashed: {self.events('exited')}"

    def close(self) -> None:
        self.stop()

    def attempt(self, *words: Any, env: dict[str, str] | None = None) -> subprocess.CompletedProcess[str]:
        return attempt(*words, env=self.client_env | (env or {}))

    def cli(self, *words: Any, status: int = 0, env: dict[str, str] | None = None) -> str:
        return cli(*words, status=status, env=self.client_env | (env or {}))

    def json(self, *words: Any) -> Any:
        """The JSON that a command prints, whatever its exit code is. None if it prints nothing."""
        return json.loads(self.attempt(*words, "-o", "json").stdout or "null")

    def spawn(self, *words: Any, may_exit: bool = False, env: dict[str, str] | None = None) -> Process:
        """Starts a command that keeps running, such as `migrate run`."""
        return Process("-".join(words[:2]), [BINARY, *words], self.client_env | (env or {}), may_exit)

    def control(self, verb: str, *nodes: int) -> None:
        """Kills or restarts the given nodes, or all nodes."""
        nodes = nodes or tuple(node["id"] for node in self.nodes)
        event = {"kill": "killed", "restart": "restarted"}[verb]
        expected = len(self.events(event)) + len(nodes)
        for node in nodes:
            print(verb, node, file=self.child.stdin, flush=True)
        until(f"the nodes {list(nodes)} are {event}", lambda: len(self.events(event)) >= expected)

    def leader(self, topic: str) -> int:
        """The leader of the topic's first partition, or 0."""
        described = self.json("topic", "describe", topic)
        return max(0, described["partitions"][0]["leader"] or 0) if described else 0

    def kill_leader(self, topic: str) -> None:
        """Kills the leader of the topic's first partition, and restarts that node once another one leads."""
        leader = until(f"{topic} has a leader", lambda: self.leader(topic))
        self.control("kill", leader)
        if len(self.nodes) > 1:
            until(f"{topic} has another leader", lambda: self.leader(topic) not in (0, leader))
        self.control("restart", leader)

    def assert_not_stored_or_printed(self, password: str) -> None:
        """Searches the nodes' files, and the output of all commands so far."""
        for path in [*self.data.rglob("*"), *WORK.glob("*.log")]:
            with suppress(FileNotFoundError):
                assert not path.is_file() or password.encode() not in path.read_bytes(), f"{path} has a password"


def kafka_login(user: str, password: str, ca: str | Path) -> dict[str, str]:
    return {"security.protocol": "SASL_SSL", "sasl.mechanism": "SCRAM-SHA-512", "sasl.username": user,
            "sasl.password": password, "ssl.ca.location": str(ca)}


def attempt(*words: Any, env: dict[str, str] | None = None) -> subprocess.CompletedProcess[str]:
    """Runs `flotilla WORDS`, and appends its output to commands.log."""
    result = subprocess.run([BINARY, *map(str, words)], env=ENVIRONMENT | (env or {}), cwd=WORK, text=True,
                            stdin=subprocess.DEVNULL, capture_output=True, timeout=TIMEOUT_S)
    with (WORK / "commands.log").open("a") as log:
        print("$", *words[:2], f"\n{result.stdout}{result.stderr}", file=log)
    return result


def cli(*words: Any, status: int = 0, env: dict[str, str] | None = None) -> str:
    """Runs `flotilla WORDS`, which must exit with `status`. Returns its standard output and standard error."""
    result = attempt(*words, env=env)
    output = result.stdout + result.stderr
    assert result.returncode == status, f"flotilla {' '.join(map(str, words))}: code {result.returncode}\n{output}"
    return output


@contextmanager
def scope() -> Iterator[None]:
    """Ends the processes that the block has started. After a failure, prints the ends of their logs."""
    earlier = len(Process.running)
    try:
        yield
        for process in Process.running:
            process.check()
    except Exception:
        for process in Process.running[earlier:]:
            print(f"== {process.log}", *process.find(".+")[-12:], sep="\n")
        raise
    finally:
        while len(Process.running) > earlier:
            Process.running.pop().close()


@contextmanager
def session() -> Iterator[None]:
    report(f"the logs are in {WORK}")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    with scope():
        yield
    if "FLOTILLA_KEEP" not in os.environ:
        shutil.rmtree(WORK)


def scenario(function: Callable[..., None]) -> Callable[..., None]:
    scenarios.append(function)
    return function


def run_scenarios(*shared: Any) -> None:
    """Calls each scenario that the command line selects with `shared`, even after one has failed."""
    words = sys.argv[1:] or [""]
    selected = [function for function in scenarios if any(word in function.__name__ for word in words)]
    assert selected, f"no scenario matches {words}: {[function.__name__ for function in scenarios]}"
    failed = []
    for function in selected:
        try:
            with scope():
                function(*shared)
            report(f"ok {function.__name__}")
        except Exception:
            traceback.print_exc(file=sys.stdout)
            report(f"FAIL {function.__name__}")
            failed.append(function.__name__)
    if failed:
        sys.exit(f"failed: {', '.join(failed)}; the logs are in {WORK}")

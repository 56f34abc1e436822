"""What the tests of deploy/ share: commands, waiting, a private network and clients. main.rs sets the variables."""

import ctypes
import os
import socket
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

REPOSITORY = Path(__file__).resolve().parents[3]
DEPLOY = REPOSITORY / "deploy"
BINARY = Path(os.environ["FLOTILLA_BIN"])
WORK = Path(os.environ["FLOTILLA_WORK"])
BRIDGE = "10.77.0.254"
# The bridge's address in a second network. No route leads from one network to the other.
GATEWAY = "10.78.0.254"
CLONE_NEWNET = 0x40000000


def run(*command: str | Path, **options: Any) -> str:
    return subprocess.check_output(command, text=True, **options).strip()


def succeeds(*command: str | Path, **options: Any) -> bool:
    return subprocess.run(command, capture_output=True, **options).returncode == 0


def version() -> str:
    return run(BINARY, "--version").split()[1]


def until(holds: Callable[[], object], what: str, period: float = 0.5) -> None:
    deadline = time.monotonic() + 180
    while not holds():
        assert time.monotonic() < deadline, f"waited in vain until {what}"
        time.sleep(period)


def get(url: str, timeout: float = 30) -> str | None:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        return opener.open(url, timeout=timeout).read().decode()
    except OSError:
        return None


def forward(listener: socket.socket, target: tuple[str, int]) -> None:
    """Maps the listener's port to `target`, as a container engine does."""

    def copy(source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(65536):
                sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)

    def serve() -> None:
        while True:
            ends = listener.accept()[0], socket.create_connection(target)
            for direction in (ends, ends[::-1]):
                threading.Thread(target=copy, args=direction, daemon=True).start()

    threading.Thread(target=serve, daemon=True).start()


def isolate() -> None:
    """Leaves the machine's network and /run. Afterwards this process reaches only the hosts that it adds."""
    assert os.getpid() == 1, "the test needs namespaces of its own"
    assert ctypes.CDLL(None).unshare(CLONE_NEWNET) == 0
    run("mount", "-t", "tmpfs", "run", "/run")
    run("ip", "-batch", "-", input=f"""link set lo up
        link add hub up address 02:00:00:00:00:01 type bridge
        address add {BRIDGE}/24 dev hub""")


def add_host(number: int, beside: str = BRIDGE) -> str:
    """Adds a network namespace in the network of `beside`, named after its address."""
    address = f"{beside.rpartition('.')[0]}.{number}"
    run("ip", "address", "replace", f"{beside}/24", "dev", "hub")
    run("ip", "netns", "add", address)
    run("ip", "link", "add", f"port{number}", "up", "master", "hub", "type", "veth", "peer", "eth0", "netns", address)
    run("ip", "-n", address, "-batch", "-", input=f"link set lo up\nlink set eth0 up\naddress add {address}/24 dev eth0")
    return address


@contextmanager
def entered(namespace: str) -> Iterator[None]:
    """Threads and processes that start meanwhile stay in the namespace, and so do a client's sockets."""
    with open("/proc/thread-self/ns/net") as home, open(f"/run/netns/{namespace}") as there:
        assert ctypes.CDLL(None).setns(there.fileno(), CLONE_NEWNET) == 0
        try:
            yield
        finally:
            assert ctypes.CDLL(None).setns(home.fileno(), CLONE_NEWNET) == 0


@contextmanager
def load(hosts: list[str]) -> Iterator[None]:
    """Kafka and AMQP clients work meanwhile. Fails if a message is lost, or a client meets an error that it does not handle."""
    addresses = {
        "FLOTILLA_BOOTSTRAP": ",".join(f"{host}:9092" for host in hosts),
        "FLOTILLA_AMQP": ",".join(f"amqp://{host}:5672" for host in hosts),
    }
    command = [sys.executable, REPOSITORY / "tests/clients/python/upgrade.py"]
    clients = subprocess.Popen(command, env=os.environ | addresses, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    assert clients.stdout.readline() == "begun\n"
    yield
    time.sleep(5)  # The last node to restart serves too.
    print(clients.communicate()[0], end="")
    assert clients.returncode == 0

"""What the tests of deploy/ share beyond tests/testbed. main.rs sets FLOTILLA_BIN and FLOTILLA_WORK."""

import os
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from testbed import BINARY, REPOSITORY, run

DEPLOY = REPOSITORY / "deploy"
TIMEOUT_S = 180


def version() -> str:
    return run(BINARY, "--version").split()[1]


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

"""Starts Flotilla, other brokers and private networks for the Python tests and benchmarks.

A script runs inside a session, which ends all processes that the script has started:

    with session():
        flotilla = Flotilla(nodes=3)
        flotilla.cli("topic", "create", "orders")
        until("orders has a leader", lambda: flotilla.leader("orders"))

Import `brokers`, `replicated` and `network` by name. Only `brokers` needs more than the standard library.
"""

from .environment import (BINARY, CACHE, ENVIRONMENT, REPOSITORY, TIMEOUT_S, WORK, new_file, new_path, report,
                          serial_numbers)
from .flotilla import LISTENERS, Cluster, DevCluster, Flotilla, Servers, attempt, cli, kafka_login
from .hosts import Hosts, free_ports, is_free
from .http import get, request, request_json
from .process import Process, kafka_program, memory_mib, output, run, succeeds, until
from .runner import run_scenarios, scenario, scope, session

__all__ = [
    "BINARY", "CACHE", "ENVIRONMENT", "LISTENERS", "REPOSITORY", "TIMEOUT_S", "WORK", "Cluster", "DevCluster",
    "Flotilla", "Hosts", "Process", "Servers", "attempt", "cli", "free_ports", "get", "is_free", "kafka_login",
    "kafka_program", "memory_mib", "new_file", "new_path", "output", "report", "request", "request_json", "run",
    "run_scenarios", "scenario", "scope", "serial_numbers", "session", "succeeds", "until",
]

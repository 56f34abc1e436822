"""Follows a page on a cluster of `flotilla dev`: FLOTILLA_READY is its `ready` event, FLOTILLA_DEV_DATA its folder."""

import json
import os
import shutil
import sys
from contextlib import AbstractContextManager

from session import Session, terminal
from testbed import REPOSITORY, WORK

FIRST_PORTS = {"kafka": 9092, "amqp": 5672, "redis": 6379, "nats": 4222, "admin": 9640, "peer": 9740}


def dev_terminal() -> AbstractContextManager[Session]:
    """A terminal in which the default addresses stand for those of the cluster."""
    nodes = json.loads(os.environ["FLOTILLA_READY"])["nodes"]
    addresses = {
        f"127.0.0.1:{port + node['id'] - 1}": node[listener].removeprefix("http://")
        for node in nodes
        for listener, port in FIRST_PORTS.items()
    }
    variables = {
        "FLOTILLA_BOOTSTRAP": ",".join(node["kafka"] for node in nodes),
        "FLOTILLA_ADMIN": ",".join(node["admin"] for node in nodes),
    }
    # Commands find the node tokens there, as in the folder of `make dev`.
    (WORK / "desk").mkdir()
    (WORK / "desk/flotilla-dev").symlink_to(os.environ["FLOTILLA_DEV_DATA"])

    # Without an address, redis-cli would go to the default port, where this machine may have a Redis.
    redis_cli = WORK / "bin/redis-cli"
    redis_cli.parent.mkdir()
    redis_cli.write_text(f'#!/bin/sh\nexec {shutil.which("redis-cli")} --no-raw -u redis://{nodes[0]["redis"]} "$@"\n')
    redis_cli.chmod(0o755)
    return terminal(variables, addresses)


if __name__ == "__main__":
    with dev_terminal() as session:
        session.follow(REPOSITORY / sys.argv[1])

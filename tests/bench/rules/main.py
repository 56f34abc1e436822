"""Counts the instructions of a node for a produce and a fetch, while it is open, and closed with as many users and rules
as it takes. Timers and the order of wake-ups move the total by more than rules do, so the room `access` is counted by
itself too. Needs valgrind."""

import argparse
import os
import re
from typing import NamedTuple

from confluent_kafka import OFFSET_END, Consumer, Producer, TopicPartition
from testbed import WORK, Hosts, Servers, output, request, session

USERS = 1_000
RULES = 10_000
ROUNDS = 2_000
TIMEOUT_S = 600
TOKEN = PASSWORD = "only-for-this-measurement"


class Cost(NamedTuple):
    total: float
    access: float


class Node(Servers):
    def __init__(self, binary: str, port: int) -> None:
        ports = {"kafka": port, "admin": port + 1, "peer": port + 2}
        super().__init__(Hosts(WORK, count=1), "--amqp=", f"--set=admin.token={TOKEN}", "--set=log.level=error",
                         ports=ports, binary=binary, env=os.environ)
        callgrind = ["valgrind", "--quiet", "--tool=callgrind", "--instr-atstart=no"]
        self.add(1, wrapper=[*callgrind, f"--callgrind-out-file={WORK}/count"])
        self.await_ready(interval_s=0.5)

    def ask(self, path: str, body: object = None) -> None:
        request(self.nodes[0]["admin"] + path, body, token=TOKEN)

    def callgrind(self, option: str) -> None:
        output("callgrind_control", option, self.processes[1].child.pid)

    def cost(self) -> Cost:
        """Of one round since the count was set to zero. A request enters `access` by two functions."""
        self.callgrind("--dump")
        dump = max(WORK.glob("count.*"), key=lambda path: int(path.suffix[1:]))
        table = output("callgrind_annotate", "--inclusive=yes", "--threshold=100", dump).replace(",", "")

        def count(name: str) -> float:
            return int(re.findall(rf"^ *(\d+) .*{name}( |$)", table, re.MULTILINE)[0][0]) / ROUNDS

        return Cost(count("PROGRAM TOTALS"), count("Access::admits") + count("Access>::demand"))


def close(node: Node) -> None:
    """Every user may use the topic, and eight prefixes that come close to its name."""
    rules = []
    for user in (f"user{number}" for number in range(USERS)):
        node.ask("/v1/users", {"name": user} | ({"password": PASSWORD} if user == "user0" else {}))
        rule = {"principal": f"User:{user}", "kind": "topic"}
        rules += [rule | {"operation": operation, "name": "orders"} for operation in ["read", "write"]]
        prefixes = (f"orders.{user}.{number}" for number in range(RULES // USERS - 2))
        rules += [rule | {"operation": "read", "name": prefix, "prefix": True} for prefix in prefixes]
    for start in range(0, len(rules), 500):
        node.ask("/v1/acls", rules[start : start + 500])
    node.ask("/v1/acls/mode", {"mode": "closed", "force": True})


def cost(node: Node, login: dict[str, str]) -> Cost:
    """Of one record of 100 bytes, written alone and fetched by a waiting consumer."""
    common = {"bootstrap.servers": node.bootstrap, "log_level": 3} | login
    producer = Producer(common | {"linger.ms": 0})
    consumer = Consumer(common | {"group.id": "unused", "enable.auto.commit": False, "fetch.wait.max.ms": 10_000})
    consumer.assign([TopicPartition("orders", 0, OFFSET_END)])

    def is_delivered(patience: float) -> bool:
        producer.produce("orders", bytes(100), partition=0)
        message = consumer.poll(patience)
        return message is not None and message.error() is None

    assert any(is_delivered(2) for _ in range(30)), "no record arrives"
    node.callgrind("--instr=on")
    assert all(is_delivered(30) for _ in range(ROUNDS // 10))
    node.callgrind("--zero")
    assert all(is_delivered(30) for _ in range(ROUNDS))
    counted = node.cost()
    node.callgrind("--instr=off")
    consumer.close()
    return counted


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", required=True, help="path of the flotilla to measure")
    parser.add_argument("--port", type=int, default=19600, help="first of 3 free ports (%(default)s)")
    options = parser.parse_args()
    login = {"sasl.mechanism": "SCRAM-SHA-256", "sasl.username": "user0", "sasl.password": PASSWORD}
    with session(TIMEOUT_S, is_verbose=False):
        node = Node(options.binary, options.port)
        node.ask("/v1/topics", {"name": "orders", "partitions": 1})
        while_open = cost(node, {})
        close(node)
        while_closed = cost(node, login | {"security.protocol": "SASL_PLAINTEXT"})
    for mode, (total, access) in [("open", while_open), ("closed", while_closed)]:
        print(f"{mode}: {total:,.0f} instructions, {access:,.0f} of them in access")
    print(f"rules add {(while_closed.access - while_open.access) / while_open.total:.1%}")


if __name__ == "__main__":
    main()

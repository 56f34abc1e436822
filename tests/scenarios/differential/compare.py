"""Runs each script against RabbitMQ and Flotilla, and requires that they differ exactly as differences.txt says."""

import base64
import http.client
import re
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from importlib import import_module
from pathlib import Path

from client import Client, Step, scripts
from testbed import REPOSITORY, Flotilla, new_file, report, session
from testbed.brokers import Rabbit

TOPICS = ["connections", "topology", "messages", "dead_letters"]


def known_differences() -> Counter[str]:
    """Reads the table, and checks that the manual has the text that each section cites."""
    known: Counter[str] = Counter()
    for section in Path(__file__).with_name("differences.txt").read_text().split("\n## ")[1:]:
        heading, _, entries = section.partition("\n")
        page, _, row = heading.partition(": ")
        assert row in (REPOSITORY / page).read_text(), f"{page} does not contain {row!r}"
        known.update(re.findall(r"^\S.*(?:\n  .*)+", entries, re.MULTILINE))
    return known


def transcript(name: str, address: str, vhost: str) -> list[Step]:
    client = Client(address, vhost, [])
    scripts[name](client)
    if client.pushed:
        client.listen()
    client.drop()
    return client.steps


def entry(name: str, original: Step, ours: Step) -> str:
    """A step in the format of the table."""
    lines = [f"{name}: {original.request}"]
    for server, step in [("RabbitMQ", original), ("Flotilla", ours)]:
        lines += [f"  {server}: {response}" for response in step.responses or ["nothing"]]
    return "\n".join(lines)


def differences(name: str, addresses: list[str], vhost: str) -> Counter[str]:
    with ThreadPoolExecutor() as pool:
        steps = list(zip(*pool.map(lambda address: transcript(name, address, vhost), addresses), strict=True))
    new_file(f"{name}.txt", "\n".join(entry(name, *pair) for pair in steps))
    return Counter(entry(name, original, ours) for original, ours in steps if original.responses != ours.responses)


def add_vhost(management: str, vhost: str) -> None:
    connection = http.client.HTTPConnection(management.removeprefix("http://"))
    login = base64.b64encode(b"guest:guest").decode()
    connection.request("PUT", f"/api/vhosts/{vhost}", headers={"Authorization": f"Basic {login}"})
    assert connection.getresponse().status == 201, f"RabbitMQ did not create the virtual host {vhost}"


def main() -> None:
    for topic in TOPICS:
        import_module(topic)
    words = sys.argv[1:] or [""]
    names = [name for name in scripts if any(word in name for word in words)]
    assert names, f"no script matches {words}: {list(scripts)}"
    known = known_differences()
    # Entries of scripts that do not exist stay, and fail the test.
    unselected = scripts.keys() - names
    known = Counter(text for text in known.elements() if text.partition(":")[0] not in unselected)

    with session():
        rabbit, flotilla = Rabbit(), Flotilla()
        report(f"RabbitMQ has the version {rabbit.ctl('version')}")
        found: Counter[str] = Counter()
        for name in names:
            add_vhost(rabbit.management, name)
            flotilla.cli("vhost", "add", name)
            found += differences(name, [rabbit.address, flotilla.nodes[0]["amqp"]], name)
            report(name)

        for title, entries in [("New difference", found - known), ("Listed, but not found", known - found)]:
            for text in entries.elements():
                print(f"\n{title}:\n{text}")
        assert found == known, "fix each new difference, or list it in the manual and in differences.txt"
        report(f"{len(names)} scripts differ only in the {found.total()} listed steps")


if __name__ == "__main__":
    main()

"""Compares throughput with a token and with a password, in alternating runs against one node with TLS."""

import argparse
import json
from statistics import median

from issuers import Key, MockIssuer
from testbed import Flotilla, attempt, new_file, session

WORKLOADS = {"16 KiB batches": ["--batch=16KiB"], "One record of 100 B": ["--batch=100B", "--record-size=100B"]}


def records_per_second(flotilla: Flotilla, options: list[str]) -> float:
    result = attempt("bench", "produce", "--bootstrap", flotilla.bootstrap, "--ca", flotilla.ca, "-o", "json", *options)
    assert result.returncode == 0, result.stderr
    return json.loads(result.stdout)["records_per_s"]


def add_users(flotilla: Flotilla, issuer: MockIssuer) -> dict[str, list[str]]:
    """Returns the options of two users with equal ACLs. An administrator would skip the ACL checks."""
    password = flotilla.attempt("user", "add", "password").stdout
    flotilla.cli("user", "add", "token", "--issuer=corp", "--subject=bench")
    for user in ("password", "token"):
        flotilla.cli("acl", "allow", user, "all", "--topic=*")
    return {"password": ["--user=password", f"--password-file={new_file('password', password)}"],
            "token": [f"--token-file={new_file('token', issuer.token('bench'))}"]}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=4, help="default: 4")
    parser.add_argument("--seconds", type=int, default=2, help="of each run, after a warm-up of 1 s; default: 2")
    arguments, bench_options = parser.parse_known_args()
    bench_options.append(f"--seconds={arguments.seconds}")

    issuer = MockIssuer(Key("RS256"))
    flotilla = Flotilla(secure=True, settings=issuer.settings("corp"))
    logins = add_users(flotilla, issuer)
    print("\n| Requests | Password, records/s | Token, records/s | Ratio of medians |\n| --- | --- | --- | --- |")
    for workload, options in WORKLOADS.items():
        rates: dict[str, list[float]] = {user: [] for user in logins}
        for number in range(arguments.rounds):
            for user in sorted(logins, reverse=number % 2 == 1):
                rates[user].append(records_per_second(flotilla, logins[user] + options + bench_options))
        cells = " | ".join(f"{median(runs):,.0f} ({min(runs):,.0f} to {max(runs):,.0f})" for runs in rates.values())
        print(f"| {workload} | {cells} | {median(rates['token']) / median(rates['password']):.2f} |")


with session():
    main()

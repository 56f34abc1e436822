"""Presents every kind of bad token to every port of one node, and checks the response and the audit log."""

import hmac
import re
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle, product
from typing import NamedTuple

from issuers import AUDIENCE, Key, MockIssuer, encode
from logins import ACCEPTED, LOGINS, REFUSED, Login, admin_bearer, audited_refusals, bind, expect, log_in, port_of
from testbed import Flotilla, report, request, session, until

TOKEN_BYTES_MAX = 16 * 1024
EMAIL = "ann@example.com"

corp = MockIssuer(Key("ES256"), Key("RS256"), Key("PS256"), Key("EdDSA"))
people = MockIssuer(Key("ES256"), Key("ES256"))
people.keys[1].jwk["use"] = "enc"
stranger = MockIssuer()
# The node fetches at most every 10 s for an unknown key id, so each issuer is asked about only one such id.
stranger.keys[0].kid = stranger.keys[0].jwk["kid"] = people.keys[0].kid


class Case(NamedTuple):
    name: str
    token: str
    # A part of the reason in the audit log. Empty if the reason depends on the port.
    reason: str = ""


def padded(length: int) -> str:
    """An otherwise valid token, at most three bytes shorter than `length`."""
    missing = length - len(corp.token("app", padding=""))
    return corp.token("app", padding="x" * (missing // 4 * 3))


def good_tokens() -> list[Case]:
    return [
        *(Case(key.algorithm, key.sign(corp.claims("app"))) for key in corp.keys),
        Case("several audiences", corp.token("app", aud=["other", AUDIENCE])),
        Case("issuer's clock is ahead", corp.token("app", nbf=time.time() + 20)),
        Case("largest", padded(TOKEN_BYTES_MAX)),
        Case("verified email", people.token("1", email=EMAIL, email_verified=True)),
    ]


def bad_tokens() -> list[Case]:
    now = int(time.time())
    claims = corp.claims("app")
    key = corp.keys[0]
    foreign = stranger.keys[0]
    header, _, signature = corp.token("other").split(".")
    symmetric = f"{encode({'alg': 'HS256', 'kid': key.kid})}.{encode(claims)}"
    return [
        Case("expired", corp.token("app", exp=now - 60), "has expired"),
        Case("no expiry", corp.token("app", exp=None), "no expiry"),
        Case("valid for two days", corp.token("app", exp=now + 2 * 86_400), "more than a day"),
        Case("not valid yet", corp.token("app", nbf=now + 1800), "not valid yet"),
        Case("wrong audience", corp.token("app", aud=f"{AUDIENCE}-test"), "audience (aud)"),
        Case("no audience", corp.token("app", aud=None), "audience (aud)"),
        Case("unknown issuer", stranger.token("app"), "issuer (iss)"),
        Case("similar issuer", corp.token("app", iss=f"{corp.url}/"), "issuer (iss)"),
        Case("another issuer's key", people.keys[0].sign(claims), "corp publishes no"),
        Case("own key URL", foreign.sign(claims, jku=f"{stranger.url}/jwks"), "corp publishes no"),
        Case("encryption key", people.keys[1].sign(people.claims("1", email=EMAIL, email_verified=True)),
             "people publishes no"),
        Case("own key", foreign.sign(claims, kid=key.kid, jwk=foreign.jwk), "signature does not match"),
        Case("changed claims", f"{header}.{encode(claims)}.{signature}", "signature does not match"),
        Case("no signature", f"{header}.{encode(claims)}.", "signature does not match"),
        Case("algorithm of another key", key.sign(claims, alg="RS256"), "signature does not match"),
        Case("algorithm none", f"{encode({'alg': 'none'})}.{encode(claims)}.", "algorithm (alg)"),
        Case("HS256", f"{symmetric}.{encode(hmac.digest(corp.key_set(), symmetric.encode(), 'sha256'))}", "(alg)"),
        Case("critical extension", key.sign(claims, crit=["extension"], extension=True), "(crit)"),
        Case("claims are not JSON", key.sign(b"these claims are plain text"), "JSON objects"),
        Case("deeply nested claims", key.sign(b"[" * 10_000), "JSON objects"),
        Case("subject is a user's name", corp.token("admin"), "--issuer corp --subject admin"),
        Case("another issuer's subject", corp.token(EMAIL), "no user is bound"),
        Case("no subject", corp.token("app", sub=None), "claim sub is missing"),
        Case("unverified email", people.token("1", email=EMAIL, email_verified=False), "email_verified"),
        Case("too large", padded(TOKEN_BYTES_MAX + 4), "larger than"),
        Case("larger than a login frame", padded(2 * TOKEN_BYTES_MAX)),
        Case("two parts", f"{header}.{encode(claims)}"),
        Case("opaque", "an-opaque-token-of-some-provider"),
    ]


def expect_all(expected: str, flotilla: Flotilla, attempts: list[tuple[Case, Login]]) -> None:
    """Sends the name of a user without a password, which saves the node from hashing each token as a password."""
    with ThreadPoolExecutor(100) as pool:
        results = list(pool.map(lambda attempt: log_in(flotilla, attempt[1], attempt[0].token, "billing"), attempts))
    wrong = [f"{case.name}, {login.__name__}: {result}"
             for (case, login), result in zip(attempts, results) if result != expected]
    assert not wrong, "\n".join(wrong)
    report(f"{len(attempts)} logins are {expected}")


def check_reasons(flotilla: Flotilla, cases: list[Case]) -> None:
    """The audit log gives details for 32 refusals a minute, so the cases take turns among the ports."""
    attempts = list(zip((case for case in cases if case.reason), cycle(LOGINS)))
    expect_all(REFUSED, flotilla, attempts)
    for case, login in attempts:
        line = re.compile(f'door="{port_of(login)}".*{re.escape(case.reason)}')
        until(f"the audit log explains '{case.name}'", lambda: any(map(line.search, audited_refusals(flotilla))))


def count_refusals(flotilla: Flotilla) -> int:
    metrics = request(f"{flotilla.nodes[0]['admin'].replace('https', 'http')}/metrics")
    return sum(map(int, re.findall(r"^flotilla_access_refused_total\S* (\d+)", metrics, re.M)))


with session():
    settings = corp.settings("corp") + people.settings("people", claim="email")
    settings += corp.settings("console", audience="console", ports=["admin"])
    flotilla = Flotilla(secure=True, settings=(*settings, "metrics.public=true"))
    bind(flotilla, "billing", "corp", "app")
    bind(flotilla, "ann", "people", EMAIL)
    good = good_tokens()
    bad = bad_tokens()

    expect_all(ACCEPTED, flotilla, list(product(good, LOGINS)))
    check_reasons(flotilla, bad)
    before = count_refusals(flotilla)
    expect_all(REFUSED, flotilla, list(product(bad, LOGINS)))
    assert (counted := count_refusals(flotilla) - before) == len(bad) * len(LOGINS), counted

    confined = corp.token("app", aud="console")
    expect(ACCEPTED, flotilla, confined, (admin_bearer,))
    expect(REFUSED, flotilla, confined, tuple(login for login in LOGINS if login is not admin_bearer))

    assert not stranger.requests, "the node followed a URL in a token"
    flotilla.stop()
    log = (flotilla.data / "node-1.log").read_text()
    for case in good + bad:
        assert not any(part[:40] in log for part in case.token.split(".") if part), f"the log has '{case.name}'"

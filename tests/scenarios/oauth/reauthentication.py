"""What a second login does to an open connection, large logins, and the command line's login at the Kafka port."""

import socket
import ssl
import time
from collections.abc import Callable
from contextlib import suppress

import pika
from issuers import MockIssuer
from logins import (ACCEPTED, REFUSED, SASL_AUTHENTICATE, SASL_HANDSHAKE, Connection, bind, expect, kafka_oauthbearer,
                    redis_auth, sized)
from testbed import TIMEOUT_S, Flotilla, cli, new_file, run_scenarios, scenario, session

LEEWAY_S = 30
REMAINING_S = 8
METADATA = 3


def expiring(issuer: MockIssuer) -> str:
    return issuer.token("ann", exp=int(time.time()) - LEEWAY_S + REMAINING_S)


def await_close(connection: Connection) -> None:
    with suppress(ConnectionError):
        connection.input.read()


def kafka_lifetime_s(connection: Connection, token: str) -> float:
    connection.kafka_request(SASL_HANDSHAKE, sized(2, b"OAUTHBEARER"))
    code, rest = connection.kafka_request(SASL_AUTHENTICATE, sized(4, f"n,,\1auth=Bearer {token}\1\1".encode()))
    assert code == 0, code
    return int.from_bytes(rest[-8:], "big") / 1000


def amqp(flotilla: Flotilla, password: str) -> pika.BlockingConnection:
    host, port = flotilla.nodes[0]["amqp"].split(":")
    tls = pika.SSLOptions(ssl.create_default_context(cafile=flotilla.ca))
    login = pika.PlainCredentials(flotilla.user, password)
    return pika.BlockingConnection(pika.ConnectionParameters(host, int(port), credentials=login, ssl_options=tls))


def redis_command(connection: Connection, command: str) -> bytes:
    """Returns the reply, together with any pushed messages."""
    connection.send(f"{command}\r\nPING\r\n".encode())
    reply = b""
    while not reply.endswith(b"+PONG\r\n"):
        reply += connection.read(1)
    return reply


@scenario
def a_kafka_session_ends_with_the_token_or_the_configured_lifetime(flotilla: Flotilla, issuer: MockIssuer) -> None:
    renewed, idle = Connection(flotilla, "kafka"), Connection(flotilla, "kafka")
    for connection in (renewed, idle):
        assert 0 < kafka_lifetime_s(connection, expiring(issuer)) <= REMAINING_S + 1
    assert kafka_lifetime_s(renewed, issuer.token("ann")) == 600

    await_close(idle)
    renewed.kafka_request(METADATA, bytes(4))
    assert kafka_oauthbearer(renewed, "", issuer.token("bob")) == REFUSED


@scenario
def update_secret_needs_a_token_of_the_same_user(flotilla: Flotilla, issuer: MockIssuer) -> None:
    for secret in (issuer.token("bob"), issuer.token("ann", aud="other"), flotilla.password):
        connection = amqp(flotilla, issuer.token("ann"))
        try:
            connection.update_secret(secret, "renewal")
        except pika.exceptions.ConnectionClosedByBroker as error:
            assert error.reply_code == 403, error
        assert connection.is_closed

    with amqp(flotilla, flotilla.password) as connection:
        connection.update_secret("anything", "a password does not expire")
        connection.channel()


@scenario
def a_redis_subscription_is_renewed_only_by_its_own_user(flotilla: Flotilla, issuer: MockIssuer) -> None:
    subscribers = {user: Connection(flotilla, "redis") for user in ("ann", "bob")}
    for user, connection in subscribers.items():
        assert redis_auth(connection, "default", expiring(issuer)) == ACCEPTED
        assert b"news" in redis_command(connection, "HELLO 3\r\nSUBSCRIBE news")
        assert redis_auth(connection, "default", issuer.token(user)) == ACCEPTED

    await_close(subscribers["bob"])
    assert b"hello" in redis_command(subscribers["ann"], "PUBLISH news hello")


@scenario
def a_token_beyond_the_frame_limits_gets_the_ordinary_error(flotilla: Flotilla, issuer: MockIssuer) -> None:
    expect(REFUSED, flotilla, issuer.token("ann", padding="x" * 20_000))


@scenario
def a_large_token_may_arrive_together_with_the_tls_handshake(flotilla: Flotilla, issuer: MockIssuer) -> None:
    host, port = flotilla.nodes[0]["redis"].split(":")
    plain = socket.create_connection((host, int(port)), TIMEOUT_S)
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    context = ssl.create_default_context(cafile=flotilla.ca)
    # Pads the handshake as a client certificate would, because the node checks its limit only between reads.
    context.set_alpn_protocols(["x" * 250] * 20)
    tls = context.wrap_bio(incoming, outgoing, server_hostname=host)

    def complete(step: Callable[[], bytes | None]) -> bytes | None:
        """Sends only when the step needs a response, so the handshake's last message waits for the login."""
        while True:
            with suppress(ssl.SSLWantReadError):
                return step()
            plain.sendall(outgoing.read())
            assert incoming.write(plain.recv(1 << 16)), "the node closed the connection"

    complete(tls.do_handshake)
    tls.write(f"AUTH {issuer.token('ann', padding='x' * 11_900)}\r\n".encode())
    assert complete(tls.read) == b"+OK\r\n"


@scenario
def the_command_line_sends_its_token_to_the_kafka_port(flotilla: Flotilla, issuer: MockIssuer) -> None:
    anonymous = {name: flotilla.client_env[name] for name in ("FLOTILLA_BOOTSTRAP", "FLOTILLA_ADMIN", "FLOTILLA_CA")}
    file = new_file("token", issuer.token("ann") + "\n")
    cli("topic", "create", "orders", "--token-file", file, env=anonymous)
    file.write_text(issuer.token("nobody"))
    assert "check-token" in cli("topic", "ls", "--token-file", file, env=anonymous, status=1)


with session():
    corp = MockIssuer()
    cluster = Flotilla(secure=True, settings=(*corp.settings("corp"), "login.lifetime=10m"))
    for name in ("ann", "bob"):
        bind(cluster, name, "corp")
    run_scenarios(cluster, corp)

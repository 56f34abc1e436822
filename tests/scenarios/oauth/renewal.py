"""Real clients of all five ports use tokens of 20 seconds from oidc-provider."""

import asyncio
import ssl
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from http.client import HTTPException
from threading import Event, Thread
from typing import Any

import nats
import pika
import redis
from confluent_kafka import Consumer, Producer
from issuers import CLIENT_SECRET, HERE, Provider, claims_of
from logins import ACCEPTED, REFUSED, Connection, audited_refusals, bind, expect, kafka_oauthbearer, nats_token
from testbed import (REPOSITORY, TIMEOUT_S, Flotilla, Process, cli, kafka_program, new_file, report, run_scenarios,
                     scenario, session, until)

LIFETIME_S = 20
LEEWAY_S = 30
USER = "billing"


class Site:
    """An issuer and a cluster that trusts it."""

    def __init__(self, nodes: int) -> None:
        self.issuer = Provider((USER,), LIFETIME_S)
        self.flotilla = Flotilla(nodes, secure=True, settings=self.issuer.settings("corp"))
        self.tls = ssl.create_default_context(cafile=self.flotilla.ca)
        bind(self.flotilla, USER, "corp")
        self.latest_token = self.issuer.token(USER)

    def token(self) -> str:
        """Fetches a token after half of the lifetime, and keeps the old one while the issuer is down."""
        if claims_of(self.latest_token)["exp"] - time.time() < LIFETIME_S / 2:
            with suppress(OSError, HTTPException):
                self.latest_token = self.issuer.token(USER)
        return self.latest_token

    def address(self, port: str) -> tuple[str, int]:
        return self.flotilla.address(port, len(self.flotilla.nodes))

    def amqp(self, token: str) -> pika.BlockingConnection:
        return pika.BlockingConnection(pika.ConnectionParameters(
            *self.address("amqp"), credentials=pika.PlainCredentials("", token), ssl_options=pika.SSLOptions(self.tls)))

    def redis(self, token: str) -> redis.Redis:
        return redis.Redis(*self.address("redis"), password=token, ssl=True, ssl_ca_certs=self.flotilla.ca,
                           single_connection_client=True, retry=None, socket_timeout=TIMEOUT_S)

    def kafka_properties(self, heading: str) -> str:
        """The configuration that the guide shows below `heading`, with the addresses of this site."""
        section = (REPOSITORY / "docs/oauth.md").read_text().split(f"### {heading}\n")[1]
        text = section.split("```properties\n")[1].split("```")[0]
        text = text.replace("https://login.example.com/token", self.issuer.token_url)
        assert self.issuer.token_url in text
        text = text.replace("ca.pem", self.flotilla.ca).replace("SECRET", CLIENT_SECRET)
        return f"{text}bootstrap.servers={self.flotilla.bootstrap}\n"


# Each client yields after a round trip, and raises an exception if it loses its connection unexpectedly.

def librdkafka(site: Site) -> Iterator[Any]:
    """Yields its errors instead, since a new client could not get a token while the issuer is down."""
    errors = []
    config = dict(line.split("=") for line in site.kafka_properties("librdkafka").splitlines())
    config |= {"error_cb": errors.append, "log_level": 0, "reconnect.backoff.max.ms": 500}
    producer = Producer(config)
    consumer = Consumer(config | {"group.id": "librdkafka", "auto.offset.reset": "earliest"})
    consumer.subscribe(["librdkafka"])
    while True:
        producer.produce("librdkafka", b"hello")
        assert producer.flush(TIMEOUT_S) == 0 and consumer.poll(TIMEOUT_S).value() == b"hello"
        yield [error for error in errors if "Failed to acquire SASL OAUTHBEARER token" not in error.str()]
        errors.clear()


def pika_client(site: Site) -> Iterator[None]:
    connection = site.amqp(token := site.token())
    channel = connection.channel()
    channel.queue_declare("pika", durable=True)
    deliveries = channel.consume("pika", auto_ack=True)
    while True:
        if token != site.token():
            connection.update_secret(token := site.token(), "renewal")
        channel.basic_publish("", "pika", b"hello")
        assert next(deliveries)[2] == b"hello"
        yield


def redis_py(site: Site) -> Iterator[None]:
    client = site.redis(token := site.token())
    connection_id = client.client_id()
    while True:
        if token != site.token():
            client.auth(token := site.token())
        entry = client.xadd("redis", {"text": "hello"})
        assert client.xrange("redis", entry, entry) and client.client_id() == connection_id
        yield


def command_line(site: Site) -> Iterator[None]:
    anonymous = {name: site.flotilla.client_env[name] for name in ("FLOTILLA_ADMIN", "FLOTILLA_CA")}
    while True:
        assert USER in cli("user", "ls", "--token-file", new_file("token", site.token()), env=anonymous)
        yield


class Worker(Thread):
    """Runs a client, and starts it again after an error."""

    def __init__(self, client: Callable[[Site], Iterator[Any]], site: Site) -> None:
        super().__init__(name=client.__name__, daemon=True)
        self.connect = lambda: client(site)
        self.rounds = 0
        self.errors: list[Any] = []
        self.stopping = Event()
        self.start()

    def run(self) -> None:
        client = self.connect()
        while not self.stopping.wait(0.5):
            try:
                self.errors += next(client) or []
                self.rounds += 1
            except Exception as error:
                self.errors.append(error)
                client = self.connect()


def nats_py(site: Site) -> Iterator[None]:
    """NATS renews by reconnecting. nats.py closes its connection after the error, so the application reconnects."""
    run = asyncio.new_event_loop().run_until_complete
    while True:
        url = f"tls://{site.flotilla.nodes[-1]['nats']}"
        client = run(nats.connect(url, token=site.token(), tls=site.tls, allow_reconnect=False, error_cb=ignore))
        subscription = run(client.subscribe("greetings"))
        with suppress(nats.errors.Error, asyncio.CancelledError):
            while True:
                run(client.publish("greetings", b"hello"))
                run(subscription.next_msg(5))
                yield
        assert "authentication expired" in str(client.last_error).lower(), client.last_error


async def ignore(_error: Exception) -> None:
    pass


def start_java(site: Site) -> Process:
    allowed = f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={site.issuer.token_url}"
    java = kafka_program(HERE / "Renewing.java", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xmx128m", allowed)
    return Process("java", [*java, new_file("client.properties", site.kafka_properties("Java"))])


@contextmanager
def working(site: Site) -> Iterator[list[Worker]]:
    workers = [Worker(client, site) for client in (librdkafka, pika_client, redis_py, nats_py, command_line)]
    try:
        yield workers
    finally:
        for worker in workers:
            report(f"{worker.name}: {worker.rounds} round trips; last error: {worker.errors[-1:]}")
            worker.stopping.set()
        for worker in workers:
            worker.join(5)


def await_progress(when: str, workers: list[Worker], java: Process) -> None:
    def counts() -> list[int]:
        return [worker.rounds for worker in workers] + [len(java.find("round trip"))]

    before = counts()
    until(f"all clients work {when}", lambda: all(new > old + 1 for old, new in zip(before, counts())))


def await_three_lifetimes() -> None:
    """Every token that exists at the call has then expired, including its leeway."""
    end = time.monotonic() + 3 * LIFETIME_S
    until("three lifetimes have passed", lambda: time.monotonic() > end)


@scenario
def clients_work_through_expiry_a_new_key_and_a_restart_without_the_issuer() -> None:
    site = Site(nodes=3)
    for topic in ("librdkafka", "java"):
        site.flotilla.cli("topic", "create", topic, "--partitions=3")
    java = start_java(site)
    with working(site) as workers:
        await_progress("at the start", workers, java)
        await_three_lifetimes()
        await_progress("with renewed tokens", workers, java)

        site.issuer.rotate_keys()
        await_three_lifetimes()
        await_progress("with the new key", workers, java)
        assert not any(worker.errors for worker in workers), {worker.name: worker.errors for worker in workers}
        assert int(java.find(r"reauthentications=(\d+)")[-1]) >= 2
        assert not [line for line in audited_refusals(site.flotilla) if "invalid token" in line]

        site.issuer.kill()
        site.flotilla.control("kill")
        site.flotilla.control("restart")
        await_progress("after a restart without the issuer", workers, java)
    site.flotilla.assert_not_stored_or_printed(site.latest_token.rpartition(".")[2])


# Each idle client returns when the node closes its connection.

def idle_kafka(site: Site, token: str) -> None:
    connection = Connection(site.flotilla, "kafka")
    assert kafka_oauthbearer(connection, "", token) == ACCEPTED
    # The node resets a connection that has only logged in, so that no client takes its end for a rejection.
    with suppress(ConnectionResetError):
        raise AssertionError(connection.input.read())


def idle_amqp(site: Site, token: str) -> None:
    channel = site.amqp(token).channel()
    channel.queue_declare("idle", durable=True)
    with suppress(pika.exceptions.ConnectionClosedByBroker):
        next(channel.consume("idle", inactivity_timeout=TIMEOUT_S))
    assert channel.connection.is_closed


def idle_redis_reader(site: Site, token: str) -> None:
    with suppress(redis.ConnectionError):
        raise AssertionError(site.redis(token).xread({"silent": "$"}, block=0))


def idle_redis_subscriber(site: Site, token: str) -> None:
    subscriber = site.redis(token).pubsub()
    subscriber.subscribe("idle")
    assert subscriber.get_message(timeout=TIMEOUT_S)["type"] == "subscribe"
    with suppress(redis.ConnectionError):
        raise AssertionError(subscriber.get_message(timeout=TIMEOUT_S))


def idle_nats(site: Site, token: str) -> None:
    connection = Connection(site.flotilla, "nats")
    assert nats_token(connection, "", token) == ACCEPTED
    connection.send(b"SUB idle 1\r\n")
    assert connection.input.read().endswith(b"-ERR 'User Authentication Expired'\r\n")


@scenario
def an_idle_client_that_does_not_renew_is_disconnected() -> None:
    site = Site(nodes=1)
    token = site.token()

    def seconds_after_expiry(client: Callable[[Site, str], None]) -> float:
        client(site, token)
        return time.time() - claims_of(token)["exp"]

    clients = (idle_kafka, idle_amqp, idle_redis_reader, idle_redis_subscriber, idle_nats)
    with ThreadPoolExecutor(len(clients)) as pool:
        for client, seconds in zip(clients, pool.map(seconds_after_expiry, clients)):
            assert 0 < seconds < LEEWAY_S + LIFETIME_S, (client.__name__, seconds)
            report(f"{client.__name__} is closed {seconds:.0f} s after the expiry")
    expect(REFUSED, site.flotilla, token)


with session():
    run_scenarios()

"""Assesses a real RabbitMQ, and moves applications to Flotilla and back by running the printed script.

Both sides require TLS and a login. The scenarios also pin what docs/develop/from-rabbitmq.md says about the shovel.
"""

import json
import secrets
import socket
import ssl
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import count
from typing import Any
from urllib.parse import quote

import pika
from testbed import (ENVIRONMENT, TIMEOUT_S, WORK, Flotilla, Process, attempt, cli, free_ports, new_file, request_json,
                     run_scenarios, scenario, session, until)
from testbed.brokers import Rabbit, certificates

SECRET = secrets.token_hex()
PASSWORD = f"{SECRET} :@/'\"\\$&"
EVERYTHING = {"configure": ".*", "write": ".*", "read": ".*"}
QUORUM = {"x-queue-type": "quorum"}


class Side:
    """RabbitMQ or Flotilla, as its administrator and the application's user `app` reach it."""

    def __init__(self, url: str, login: str, addresses: list[str], ca: str) -> None:
        self.url = url
        self.login = login
        self.ca = ca
        self.addresses = addresses
        self.tls = ssl.create_default_context(cafile=ca)

    def api(self, method: str, path: str, body: Any = None) -> Any:
        return request_json(f"{self.url}/api/{path}", body, method=method, login=self.login, ca=self.ca)

    def names(self, path: str) -> list[str]:
        return sorted(row["name"] for row in self.api("GET", path))

    def queue(self, vhost: str, name: str) -> dict[str, Any]:
        return self.api("GET", f"queues/{quote(vhost, '')}/{quote(name, '')}")

    def await_messages(self, vhost: str, name: str, number: int) -> None:
        until(f"{name[:30]} has {number} messages", lambda: self.queue(vhost, name).get("messages") == number)

    @contextmanager
    def channel(self, vhost: str) -> Iterator[Any]:
        login = pika.PlainCredentials("app", PASSWORD)
        hosts = [pika.ConnectionParameters(*address.split(":"), vhost, login, ssl_options=pika.SSLOptions(self.tls))
                 for address in self.addresses]
        with pika.BlockingConnection(hosts) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.basic_qos(prefetch_count=20)
            yield channel

    def publish(self, vhost: str, queue: str, bodies: str) -> None:
        with self.channel(vhost) as channel:
            for body in bodies:
                channel.basic_publish("", queue, body)

    def peek(self, vhost: str, queue: str, number: int, arguments: Any = None) -> list[Any]:
        """Waits until the queue has exactly `number` messages, and reads them without acknowledging them."""
        self.await_messages(vhost, queue, number)
        with self.channel(vhost) as channel:
            deliveries = channel.consume(queue, arguments=arguments, inactivity_timeout=TIMEOUT_S)
            return [next(deliveries) for _ in range(number)]


class Site:
    def __init__(self) -> None:
        files = certificates()
        port = free_ports(4)
        self.mqtt_port = port + 2
        self.stomp_port = port + 3
        tls = [f"{prefix}.{key} = {path}" for prefix in ("ssl_options", "management.ssl")
               for key, path in (("cacertfile", files.ca), ("certfile", files.certificate), ("keyfile", files.key))]
        Rabbit(*tls, f"listeners.ssl.1 = 127.0.0.1:{port}", "ssl_options.verify = verify_none",
               "management.ssl.ip = 127.0.0.1", f"management.ssl.port = {port + 1}",
               f"mqtt.listeners.tcp.1 = 127.0.0.1:{self.mqtt_port}",
               f"stomp.listeners.tcp.1 = 127.0.0.1:{self.stomp_port}", plugins=("rabbitmq_mqtt", "rabbitmq_stomp"))
        self.old = Side(f"https://127.0.0.1:{port + 1}", "guest:guest", [f"127.0.0.1:{port}"], str(files.ca))
        self.flotilla = flotilla = Flotilla(nodes=3, secure=True)
        self.new = Side(flotilla.nodes[0]["admin"], f"{flotilla.user}:{flotilla.password}",
                        [node["amqp"] for node in flotilla.nodes], flotilla.ca)

        # Both administrators have the same name, so an import that replaced users would lock the test out.
        for user, tags in ((flotilla.user, "administrator"), ("app", ""), ("reader", "monitoring")):
            self.old.api("PUT", f"users/{user}", {"password": PASSWORD, "tags": tags})
        self.new.api("PUT", "users/shovel", {"password": PASSWORD, "tags": "management,impersonator"})
        self.env = {"FLOTILLA_SOURCE_USER": flotilla.user, "FLOTILLA_SOURCE_CA": str(files.ca),
                    "FLOTILLA_SOURCE_PASSWORD_FILE": str(new_file("password", PASSWORD)),
                    "SHOVEL_USER": "shovel", "SHOVEL_PASSWORD": PASSWORD}

    def declare(self, vhost: str, queues: dict[str, Any]) -> None:
        """Creates queues with their arguments in RabbitMQ."""
        self.old.api("PUT", f"vhosts/{quote(vhost, '')}", {})
        for user in ("app", self.flotilla.user):
            self.old.api("PUT", f"permissions/{quote(vhost, '')}/{user}", EVERYTHING)
        with self.old.channel(vhost) as channel:
            for name, arguments in queues.items():
                channel.queue_declare(name, durable=True, arguments=arguments)

    def command(self, vhost: str, *words: str) -> list[str]:
        url = f"amqps://{self.old.addresses[0]}/{quote(vhost, '')}"
        return ["migrate", "run", url, "--source-http", self.old.url, *words]

    def script(self, vhost: str, *words: str) -> "Script":
        result = self.flotilla.attempt(*self.command(vhost, *words), env=self.env)
        assert result.returncode == 0, result.stderr
        self.new.api("PUT", f"permissions/{quote(vhost, '')}/shovel", EVERYTHING | {"configure": "^flotilla-migrate"})
        return Script(result.stdout, self.env)


class Script:
    def __init__(self, text: str, env: dict[str, str]) -> None:
        self.path = new_file("shovels.sh", text)
        self.env = env

    def run(self, action: str, status: int = 0, **env: str) -> str:
        result = subprocess.run(["bash", self.path, action], env=ENVIRONMENT | self.env | env, cwd=WORK, text=True,
                                capture_output=True, timeout=2 * TIMEOUT_S)
        output = result.stdout + result.stderr
        assert result.returncode == status and SECRET not in output, output
        return output


class Application:
    """Publishes to an exchange with two queues. It consumes `work`, and `audit` keeps every message."""

    def __init__(self, site: Site, name: str) -> None:
        self.name = name
        self.work = f"{name}.work"
        self.audit = f"{name}.audit"
        self.numbers = count()
        self.confirmed: set[int] = set()
        self.received: dict[str, set[int]] = {self.work: set(), self.audit: set()}
        site.declare("/", {self.work: {}, self.audit: QUORUM})
        with site.old.channel("/") as channel:
            channel.exchange_declare(name, "topic", durable=True)
            for queue in self.received:
                channel.queue_bind(queue, name, "#")

        self.side: Side | None = site.old
        self.start(self.publish)
        self.start(lambda channel: self.consume(channel, self.work))

    def start(self, steps: Callable[[Any], Iterator[None]]) -> None:
        """Runs `steps` at `self.side`, and reconnects after an error and after a change of sides."""
        def run() -> None:
            while side := self.side:
                with suppress(pika.exceptions.AMQPError, OSError), side.channel("/") as channel:
                    for _ in steps(channel):
                        if self.side is not side:
                            break
                time.sleep(0.1)

        threading.Thread(target=run, daemon=True).start()

    def publish(self, channel: Any) -> Iterator[None]:
        for number in self.numbers:
            channel.basic_publish(self.name, "event", str(number), pika.BasicProperties(delivery_mode=2, user_id="app"))
            self.confirmed.add(number)
            time.sleep(0.1)
            yield

    def consume(self, channel: Any, queue: str) -> Iterator[None]:
        for method, _, body in channel.consume(queue, inactivity_timeout=0.2):
            if method:
                self.received[queue].add(int(body))
                channel.basic_ack(method.delivery_tag)
            yield

    def await_progress(self) -> None:
        goal = len(self.confirmed) + 20
        until(f"{self.name} publishes", lambda: len(self.confirmed) >= goal)

    def check_nothing_is_missing(self) -> None:
        expected = set(self.confirmed)
        self.start(lambda channel: self.consume(channel, self.audit))
        for queue, received in self.received.items():
            until(f"{queue} has delivered all {len(expected)} confirmed messages", lambda: expected <= received)


def findings(report: dict[str, Any], verdict: str) -> dict[str, str]:
    found: dict[str, str] = {}
    for item in report["items"]:
        assert item["verdict"] == "fits" or item["remedy"], item
        if item["verdict"] == verdict:
            name = item["name"].partition(" (vhost")[0]
            found[name] = found.get(name, "") + (item["reason"] or "")
    return found


def bodies(messages: list[Any]) -> str:
    return "".join(body.decode() for _, _, body in messages)


@scenario
def the_dry_run_only_reads_and_names_what_does_not_fit(site: Site) -> None:
    site.declare("survey", {"plain": {}, "quorum": QUORUM, "short": {}, "brief": {"x-expires": 600_000},
                            "retry": {"x-dead-letter-exchange": "amq.topic"}})
    site.old.api("POST", "bindings/survey/e/amq.topic/q/plain", {})
    site.old.api("PUT", "policies/survey/limit", {"pattern": "short", "definition": {"max-length": 5}})
    site.old.publish("survey", "plain", "abc")
    for queue, number in {"plain": 3, "quorum": 0, "short": 0, "brief": 0, "retry": 0}.items():
        site.old.await_messages("survey", queue, number)
    until("the policy applies", lambda: site.old.queue("survey", "short").get("effective_policy_definition"))

    def dry_run(vhost: str, *words: str, status: int = 0) -> dict[str, Any]:
        result = attempt(*site.command(vhost, "--dry-run", "-o", "json", *words), env=site.env)
        assert result.returncode == status and result.stdout, result
        return json.loads(result.stdout)

    blind = dry_run("survey", "--source-user", "reader")
    assert "the virtual host survey" in findings(blind, "unknown") and blind["usage"]["bytes"] is None, blind
    refusal = site.flotilla.cli(*site.command("survey", "--source-user", "reader"), status=1, env=site.env)
    assert "survey cannot be read" in refusal, refusal
    site.old.api("PUT", "permissions/survey/reader", {"configure": "", "write": "", "read": ""})
    before = site.old.api("GET", "definitions")
    for user in ("reader", site.flotilla.user):
        report = dry_run("survey", "--source-user", user)
        changes = findings(report, "changes")
        assert "default delivery limit" in changes["quorum"] and "length limit" in changes["short"], changes
        assert "expires" in changes["brief"] and {"plain", "limit"} <= findings(report, "fits").keys(), report
        assert ("users, permissions and parameters" in findings(report, "unknown")) == (user == "reader")
        assert [len(moving) for moving in report["move_together"]] == [3], report
        assert report["usage"]["bytes"] == report["usage"]["messages"] == 3, report
    assert site.old.api("GET", "definitions") == before
    assert not site.old.peek("survey", "plain", 3)[0][0].redelivered
    assert "queue retry" in site.flotilla.cli(*site.command("survey", "--only", "plain"), status=1, env=site.env)
    assert "denies" in cli(*site.command("survey", "--dry-run", "--source-user", "app"), status=1, env=site.env)

    site.old.api("PUT", "exchanges/survey/dice", {"type": "x-local-random", "durable": True})
    assert "exchange: dice" in cli(*site.command("survey", "--dry-run"), status=1, env=site.env)
    assert "exchange dice" in site.flotilla.cli(*site.command("survey"), status=1, env=site.env)
    assert "survey" not in site.new.names("vhosts")

    with (socket.create_connection(("127.0.0.1", site.mqtt_port)) as mqtt,
          socket.create_connection(("127.0.0.1", site.stomp_port)) as stomp):
        mqtt.sendall(b"\x10\x0d\x00\x04MQTT\x04\x02\x00\x00\x00\x01c")
        stomp.sendall(b"CONNECT\naccept-version:1.2\nlogin:guest\npasscode:guest\n\n\0")
        until("both clients are listed", lambda: {"MQTT", "STOM"} <= {
            connection.get("protocol", "")[:4] for connection in site.old.api("GET", "connections")})
        assert {name.split()[0] for name in findings(dry_run("", status=1), "blocks")} == {"MQTT", "STOMP", "dice"}


@scenario
def messages_keep_their_keys_and_properties_in_both_directions(site: Site) -> None:
    odd = "it's a/b $HOME \\E ü".ljust(250, "x")
    site.declare("shapes", {"ranked": {"x-max-priority": 5}, "other": {}, odd: QUORUM})
    site.old.publish("shapes", odd, "o")
    with site.old.channel("shapes") as channel:
        channel.queue_bind("ranked", "amq.topic", "order.*")
        for priority in (1, 3, 2):
            channel.basic_publish("amq.topic", "order.paid", str(priority), pika.BasicProperties(
                priority=priority, user_id="app", expiration="900000", timestamp=7, headers={"CC": ["other"]}))

    script = site.script("shapes")
    site.new.api("PUT", "users/untagged", {"password": PASSWORD, "tags": "management"})
    assert "impersonator" in script.run("cutover", status=1, SHOVEL_USER="untagged")
    assert "denies" in script.run("cutover", status=1, SHOVEL_PASSWORD=SECRET)
    for action, side in (("cutover", site.new), ("rollback", site.old)):
        script.run(action)
        messages = side.peek("shapes", "ranked", 3)
        assert bodies(messages) == "321" and bodies(side.peek("shapes", odd, 1)) == "o"
        for method, got, _ in messages:
            assert (method.exchange, method.routing_key) == ("flotilla-migrate.ranked", "order.paid")
            assert (got.user_id, got.expiration, got.timestamp, got.headers["CC"]) == ("app", "900000", 7, ["other"])
        side.await_messages("shapes", "other", 0)
        (site.old if side is site.new else site.new).await_messages("shapes", "ranked", 0)
    until("the limit is lifted", lambda: site.old.queue("shapes", odd).get("delivery_limit") == "unlimited")
    assert "ranked: 3 in RabbitMQ, 0 in Flotilla, running, to RabbitMQ" in script.run("status")
    script.run("cutover")  # The script accepts its own operator policy.

    script.run("stop")
    for side in (site.old, site.new):
        assert not [name for name in side.names("exchanges/shapes") if "migrate" in name]
    assert site.old.names("parameters/shovel/shapes") + site.old.names("operator-policies/shapes") == []


@scenario
def a_full_expiring_or_deleted_destination_loses_nothing(site: Site) -> None:
    site.declare("limits", {"full": QUORUM, "brief": {"x-expires": 600_000}})
    assert "would expire" in site.script("limits", "--only", "brief").run("cutover", status=1)
    script = site.script("limits", "--only", "full")

    def limit(length: int) -> None:
        definition = {"max-length": length, "overflow": "reject-publish"}
        site.new.api("PUT", "policies/limits/short", {"pattern": "full", "definition": definition})

    limit(1)
    site.old.publish("limits", "full", "ab")
    site.old.await_messages("limits", "full", 2)
    assert "length limit" in script.run("cutover", status=1)
    limit(2)
    script.run("cutover")
    site.old.publish("limits", "full", "c")
    until("a message is rejected more often than the default limit allows",
          lambda: site.old.queue("limits", "full")["message_stats"].get("redeliver", 0) > 30)
    limit(3)
    assert bodies(site.new.peek("limits", "full", 3)) == "abc"

    site.new.api("DELETE", "queues/limits/full")
    site.old.publish("limits", "full", "d")
    until("the shovel stops", lambda: site.old.api("GET", "shovels/limits")[0]["state"] != "running")
    assert "has no queue" in script.run("cutover", status=1)
    site.script("limits", "--only", "full").run("cutover")
    assert bodies(site.new.peek("limits", "full", 1)) == "d"
    script.run("stop")


@scenario
def a_shovel_that_could_drop_or_skip_messages_is_refused(site: Site) -> None:
    stream = {"x-queue-type": "stream"}
    site.declare("risks", {"strict": QUORUM | {"x-delivery-limit": 2}, "ruled": QUORUM, "log1": stream, "log2": stream})
    site.old.api("PUT", "operator-policies/risks/rule", {"pattern": "ruled", "definition": {"message-ttl": 600_000}})
    until("the policy applies", lambda: site.old.queue("risks", "ruled").get("operator_policy"))
    assert "second stream" in site.script("risks", "--only", "log*").run("cutover", status=1, STREAM_OFFSET="3")
    for queue in ("strict", "ruled"):
        script = site.script("risks", "--only", queue)
        assert "delivery limit" in script.run("cutover", status=1)
        assert site.old.names("parameters/shovel/risks") == []
        script.run("cutover", ACCEPT_DELIVERY_LIMIT="1")
        script.run("stop")


@scenario
def a_queue_that_is_newer_than_the_script_is_not_left_behind(site: Site) -> None:
    site.declare("growing", {"jobs.ann": {}})
    script = site.script("growing", "--only", "jobs.*")
    site.declare("growing", {"jobs.bob": {}, "mails": {}})
    site.old.publish("growing", "jobs.bob", "b")
    for action, status in (("cutover", 1), ("status", 0), ("stop", 0)):
        output = script.run(action, status)
        assert "jobs.bob: newer than this script" in output and output.count("newer") == 1, output

    script = site.script("growing", "--only", "jobs.*")
    script.run("cutover")
    assert bodies(site.new.peek("growing", "jobs.bob", 1)) == "b"
    assert "newer" not in script.run("stop")


@scenario
def a_queue_whose_name_is_taken_stays_or_moves_under_another_name(site: Site) -> None:
    def to_jobs(name: str) -> dict[str, str]:
        return {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": name}

    site.declare("first", {"jobs": {}})
    site.declare("second", {"jobs": {}, "retry": to_jobs("jobs"), "mails": {}})
    for vhost, queue, body in (("first", "jobs", "a"), ("second", "jobs", "b"), ("second", "mails", "m")):
        site.old.publish(vhost, queue, body)
    first = site.script("first")
    into_first = ("--vhost", "first")
    assert "belongs to the migration" in site.flotilla.cli(*site.command("second", *into_first, "--dry-run"), status=1,
                                                           env=site.env)

    result = site.flotilla.attempt(*site.command("second", *into_first), env=site.env)
    assert result.returncode == 1 and "leave out these queues" in result.stderr, result
    assert site.new.names("queues/first") == ["jobs", "mails"]
    output = Script(result.stdout, site.env).run("cutover", status=1)
    assert "jobs (vhost second) stays in RabbitMQ" in output and "retry (vhost second) stays" in output, output
    assert bodies(site.new.peek("first", "mails", 1)) == "m"

    # The second import remembers the name, and takes the messages in `mails` for its own.
    for words in (("--rename", "jobs=jobs2"), ()):
        result = site.flotilla.attempt(*site.command("second", *into_first, *words), env=site.env)
        assert result.returncode == 0, result.stderr
    assert site.new.queue("first", "retry")["arguments"].items() >= to_jobs("jobs2").items()
    assert "has copied jobs as jobs2" in site.flotilla.cli(
        *site.command("second", *into_first, "--rename", "jobs=jobs3"), status=1, env=site.env)
    second = Script(result.stdout, site.env)
    for script in (first, second):
        script.run("cutover")
    assert [bodies(site.new.peek("first", queue, 1)) for queue in ("jobs", "jobs2")] == ["a", "b"]

    second.run("rollback")
    assert bodies(site.old.peek("second", "jobs", 1)) == "b" and bodies(site.new.peek("first", "jobs", 1)) == "a"
    for script in (first, second):
        script.run("stop")


@scenario
def a_used_queue_is_merged_only_on_request_even_while_it_is_empty(site: Site) -> None:
    site.declare("used", {"idle": {}, "busy": QUORUM})
    site.script("used", "--only", "idle")
    with site.new.channel("used") as channel:
        channel.queue_declare("busy", durable=True, arguments=QUORUM)
        channel.basic_publish("", "busy", "another application")
        channel.queue_purge("busy")
    site.new.await_messages("used", "busy", 0)

    assert "records in the queue busy" in site.flotilla.cli(*site.command("used"), status=1, env=site.env)
    site.script("used", "--rename", "busy=busy")


@scenario
def a_stream_is_copied_and_returns_from_a_chosen_offset(site: Site) -> None:
    first = {"x-stream-offset": "first"}
    site.declare("streams", {"events": {"x-queue-type": "stream"}})
    site.old.publish("streams", "events", "abc")
    script = site.script("streams")
    for _ in range(2):
        script.run("cutover")
        assert bodies(site.new.peek("streams", "events", 3, first)) == "abc"

    site.new.publish("streams", "events", "de")
    site.old.await_messages("streams", "events", 3)
    assert "STREAM_OFFSET" in script.run("rollback", status=1)
    script.run("rollback", STREAM_OFFSET="3")
    assert bodies(site.old.peek("streams", "events", 5, first)) == "abcde"
    script.run("stop")


@scenario
def an_open_cluster_needs_no_users_and_its_shovels_stop_while_it_is_down(site: Site) -> None:
    site.declare("open", {"jobs": QUORUM})
    site.old.publish("open", "jobs", "a")
    flotilla = Flotilla()
    assert "--user guest" in flotilla.cli(*site.command("open"), status=1, env=site.env)
    result = flotilla.attempt(*site.command("open", "--user", "guest"), env=site.env | {"FLOTILLA_PASSWORD": "guest"})
    assert result.returncode == 0, result.stderr
    script = Script(result.stdout, site.env | {"SHOVEL_USER": "guest", "SHOVEL_PASSWORD": "guest"})
    script.run("cutover", NO_USER_IDS="1")
    until("the message has moved", lambda: "0 in RabbitMQ, 1 in Flotilla" in script.run("status"))

    flotilla.control("kill")
    site.old.publish("open", "jobs", "b")
    assert "Flotilla is unreachable" in script.run("stop", status=1)
    assert site.old.names("parameters/shovel/open") == []
    flotilla.control("restart")
    script.run("rollback")
    assert bodies(site.old.peek("open", "jobs", 2)) == "ba"
    script.run("stop")


def kill_five_times(start: Callable[[], Process]) -> None:
    """Kills a command at different points. An attempt that ends by itself does not count."""
    delay = 0.1
    kills = 0
    while kills < 5:
        process = start()
        time.sleep(delay)
        process.kill()
        assert process.child.returncode <= 0, process.output()
        kills += process.child.returncode < 0
        delay *= 2 if process.child.returncode < 0 else 0.3


@scenario
def two_applications_move_under_load_and_one_returns(site: Site) -> None:
    orders, mail = applications = [Application(site, name) for name in ("orders", "mail")]
    dry_run = site.command("/", "--dry-run", "-o", "json", "--only", "orders.work")
    until("the dry run sees the load",
          lambda: json.loads(attempt(*dry_run, env=site.env).stdout)["usage"]["bytes_per_second"])
    for application in applications:
        application.await_progress()
        only = ["--only", f"{application.name}.*"]
        assert application.name not in site.new.names("exchanges/%2F")
        kill_five_times(lambda: site.flotilla.spawn(*site.command("/", *only), may_exit=True, env=site.env))
        script = site.script("/", *only)
        kill_five_times(lambda: Process("shovels", ["bash", script.path, "cutover"], site.env, may_exit=True))
        script.run("cutover")

        # The publisher still uses RabbitMQ, so the shovel has messages in flight when the leader fails.
        site.flotilla.kill_leader(application.audit)
        application.side = site.new
        application.await_progress()

    script.run("rollback")
    mail.await_progress()
    mail.side = site.old
    mail.await_progress()
    for application in (orders, mail):
        application.check_nothing_is_missing()
        application.side = None
    site.flotilla.assert_not_stored_or_printed(SECRET)


with session():
    run_scenarios(Site())

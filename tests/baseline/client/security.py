"""Users, ACLs, grants and the CA (storage level 4): how they are filled, read, and used again by a later build.
The stored cluster only watches its rules, so that the other programs need no login."""

import hashlib
import ssl
from collections.abc import Callable
from typing import Any

import pika
import redis
from confluent_kafka.admin import AdminClient

from cluster import AMQP, BOOTSTRAP, OWNER, PATIENCE_SECONDS, REDIS, eventually, holds, http

PASSWORD = "the password of a test"
# OpenSSL's X509_V_FLAG_NO_CHECK_TIME: nodes sign their certificates on the day of their folder.
NO_CHECK_TIME = 0x200000


def as_owner(method: str, path: str, body: object = None) -> Any:
    return http(method, path, body, headers=OWNER)


def set_mode(mode: str) -> None:
    """Returns once every node has the mode."""
    eventually(lambda: holds(not as_owner("POST", "/v1/acls/mode", {"mode": mode, "force": True})["lagging"], "a node lags"))


def fill(name: str) -> None:
    """The user `name` with a changed password and rules, and a user and an ACL that were removed."""
    # The second call leaves a rotation of the CA half done.
    as_owner("POST", "/v1/tls/rotate" if as_owner("GET", "/v1/security")["ca"] else "/v1/tls/init", {})
    as_owner("POST", "/v1/users", {"name": name, "password": "an earlier password"})
    as_owner("POST", f"/v1/users/{name}", {"password": PASSWORD, "role": "management"})
    as_owner("POST", "/v1/users", {"name": "gone", "password": PASSWORD, "role": "admin"})
    as_owner("DELETE", "/v1/users/gone", {})

    topic = {"principal": f"User:{name}", "kind": "topic"}
    removed = topic | {"name": "plain", "operation": "read"}
    acls = [
        topic | {"name": "redis-", "prefix": True, "operation": "all"},
        topic | {"name": f"redis-{name}", "operation": "write", "deny": True, "host": "127.0.0.1"},
        topic | {"kind": "group", "name": "workers", "operation": "read"},
    ]
    as_owner("POST", "/v1/acls", [*acls, removed])
    as_owner("DELETE", "/v1/acls", [removed])
    as_owner("POST", "/v1/grants", {"user": name, "configure": "", "write": r"^amq\.topic$", "read": "^orders$"})
    as_owner("POST", "/v1/grants", {"user": name, "exchange": "amq.topic", "write": r"^{username}\.", "read": ""})
    set_mode("watch")


def read() -> dict[str, Any]:
    found = {page: eventually(lambda: as_owner("GET", f"/v1/{page}")) for page in ("security", "users", "acls", "grants")}
    if found["security"]["ca"]:
        found["ca_sha256"] = hashlib.sha256(as_owner("GET", "/v1/tls/ca").encode()).hexdigest()
    return found


def refused(words: str, attempt: Callable[[], object]) -> None:
    try:
        attempt()
    except (redis.RedisError, pika.exceptions.AMQPError) as refusal:
        assert words in f"{type(refusal).__name__} {refusal}", refusal
    else:
        raise AssertionError(f"served instead of {words}")


def go_on(name: str) -> None:
    """Closes the cluster for a moment: the stored keys log in, the stored CA signs, and the stored rules decide."""

    def log_in(user: str, password: str) -> redis.Redis:
        return redis.Redis.from_url(f"redis://{REDIS[0]}", username=user, password=password, socket_timeout=PATIENCE_SECONDS)

    set_mode("closed")
    for mechanism in ("SCRAM-SHA-256", "SCRAM-SHA-512"):
        login = {"sasl.mechanism": mechanism, "sasl.username": name, "sasl.password": PASSWORD}
        admin = AdminClient({"bootstrap.servers": BOOTSTRAP, "security.protocol": "SASL_PLAINTEXT"} | login)
        topics = admin.list_topics(timeout=PATIENCE_SECONDS).topics
        assert f"redis-{name}" in topics and "plain" not in topics, topics

    refused("AuthenticationError", log_in("gone", PASSWORD).ping)
    refused("AuthenticationError", log_in(name, "an earlier password").ping)
    client = log_in(name, PASSWORD)
    assert client.xrange(f"redis-{name}")
    refused("NoPermissionError", lambda: client.xadd(f"redis-{name}", {"task": "denied"}))

    tls = ssl.create_default_context(cadata=as_owner("GET", "/v1/tls/ca"))
    tls.verify_flags |= NO_CHECK_TIME
    parameters = pika.URLParameters(AMQP[0])
    parameters.credentials = pika.PlainCredentials(name, PASSWORD)
    parameters.ssl_options = pika.SSLOptions(tls, parameters.host)
    with pika.BlockingConnection(parameters) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("orders", passive=True)
        channel.basic_publish("amq.topic", f"{name}.own", b"allowed")
        refused("403", lambda: channel.basic_publish("amq.topic", "another.key", b"refused"))
        refused("403", lambda: connection.channel().basic_get("ranked"))
    set_mode("watch")

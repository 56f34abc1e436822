"""Other brokers, each as one server on loopback. `deploy/bootstrap long` installs them.

Each is a `Process`: `kill` and `stop` end it, and `start` starts it with the same data and waits until it serves.
"""

import functools
import os
import secrets
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from confluent_kafka import admin

from .environment import CACHE, REPOSITORY, TIMEOUT_S, new_file, new_path
from .flotilla import kafka_login
from .hosts import free_ports, is_free
from .process import Process, output, until
from .replicated import rabbit_environment

PROGRAMS = {"PATH": f"{CACHE / 'unpacked'}:{os.environ['PATH']}"}


@dataclass(frozen=True)
class Certificates:
    """PEM files. The certificate is valid for a server at 127.0.0.1 or localhost, and for a client."""

    ca: Path
    certificate: Path
    key: Path
    key_and_certificate: Path


@functools.cache
def certificates() -> Certificates:
    files = Certificates(*map(new_path, ["ca.pem", "certificate.pem", "key.pem", "both.pem"]))
    ca_key = new_path("ca-key.pem")
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2".split()
    output(*request, "-subj", "/CN=source CA", "-keyout", ca_key, "-out", files.ca, "-addext", "keyUsage=keyCertSign")
    output(*request, "-subj", "/CN=localhost", "-keyout", files.key, "-out", files.certificate, "-CA", files.ca,
           "-CAkey", ca_key, "-addext", "basicConstraints=CA:FALSE",
           "-addext", "subjectAltName=IP:127.0.0.1,DNS:localhost")
    files.key_and_certificate.write_text(files.key.read_text() + files.certificate.read_text())
    return files


class Kafka(Process):
    """Apache Kafka 4. `bootstrap`, `kafka_config` and `admin` use a plaintext listener, where everything is allowed.

    With `secure`, `url` names a second listener, which requires TLS, SCRAM-SHA-512 and ACLs.
    `full_speed` gives the JVM the options of Kafka's own start script, which cost more at the start.
    """

    def __init__(self, *settings: str, secure: bool = False, full_speed: bool = False) -> None:
        self.port = free_ports(3)
        self.data = new_path("kafka")
        self.bootstrap = f"127.0.0.1:{self.port}"
        self.address = f"127.0.0.1:{self.port + 2}" if secure else self.bootstrap
        self.url = f"kafka://{self.address}"
        self.kafka_config = {"bootstrap.servers": self.bootstrap, "log_level": 0}
        self.passwords: dict[str, str] = {}

        command = [REPOSITORY / "tests/clients/peer-kafka", "--port", self.port, "--controller-port", self.port + 1,
                   "--data", self.data, *(["--heap", "1g", "--gc", "G1"] if full_speed else [])]
        defaults = ["auto.create.topics.enable=false", "broker.session.timeout.ms=9000"]
        for setting in [*defaults, *(self.secure_settings() if secure else []), *settings]:
            command += ["--set", setting]
        super().__init__("kafka", command, {} if full_speed else {"PEER_KAFKA_TIER": "1"})

    def secure_settings(self) -> list[str]:
        listeners = f"PLAINTEXT://{self.bootstrap},SASL_SSL://{self.address}"
        return [
            f"listeners={listeners},CONTROLLER://127.0.0.1:{self.port + 1}",
            f"advertised.listeners={listeners}",
            "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_SSL:SASL_SSL",
            "ssl.keystore.type=PEM",
            f"ssl.keystore.location={certificates().key_and_certificate}",
            "sasl.enabled.mechanisms=SCRAM-SHA-512",
            "listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config="
            "org.apache.kafka.common.security.scram.ScramLoginModule required;",
            "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users=User:ANONYMOUS",
        ]

    def start(self) -> None:
        super().start()
        self.await_output("ready 127")
        self.admin = admin.AdminClient(self.kafka_config)
        self.admin.list_topics(timeout=TIMEOUT_S)

    def kill(self) -> None:
        super().kill()
        until("Kafka has ended", lambda: is_free(self.port))

    def add_user(self, user: str) -> Path:
        """Adds a user without rights, and returns the file with its password."""
        password = self.passwords[user] = secrets.token_hex()
        info = admin.ScramCredentialInfo(admin.ScramMechanism.SCRAM_SHA_512, 4096)
        change = admin.UserScramCredentialUpsertion(user, info, password.encode())
        self.admin.alter_user_scram_credentials([change])[user].result()
        until(f"Kafka knows {user}", lambda: user in self.admin.describe_user_scram_credentials().result())
        return new_file("password", password)

    def login(self, user: str) -> dict[str, Any]:
        """The settings of confluent-kafka for a user."""
        login = kafka_login(user, self.passwords[user], certificates().ca)
        return self.kafka_config | {"bootstrap.servers": self.address} | login

    def allow(self, user: str, operations: str, kind: str, name: str = "*") -> None:
        """For example `allow("ann", "read describe_configs", "topic")`. The cluster is "broker", "kafka-cluster"."""
        for rule in self.rules(user, operations, kind, name):
            [created] = self.admin.create_acls([admin.AclBinding(*rule)]).values()
            created.result()
            until(f"{user} has {rule[5]} on {kind} {name}", lambda: self.has_rule(rule))

    def revoke(self, user: str, operations: str, kind: str, name: str = "*") -> None:
        for rule in self.rules(user, operations, kind, name):
            [deleted] = self.admin.delete_acls([admin.AclBindingFilter(*rule)]).values()
            deleted.result()
            until(f"{user} lacks {rule[5]} on {kind} {name}", lambda: not self.has_rule(rule))

    def rules(self, user: str, operations: str, kind: str, name: str) -> list[list[str]]:
        return [[kind, name, "literal", f"User:{user}", "*", operation, "allow"] for operation in operations.split()]

    def has_rule(self, rule: list[str]) -> bool:
        return bool(self.admin.describe_acls(admin.AclBindingFilter(*rule)).result())


class Redis(Process):
    """Redis 8, with further arguments of redis-server. With `tls`, its port uses `certificates()`."""

    def __init__(self, *arguments: str, tls: bool = False) -> None:
        self.port = free_ports()
        self.address = f"127.0.0.1:{self.port}"
        self.url = f"redis://{self.address}"
        self.data = new_path("redis")
        self.data.mkdir()
        listener = ["--port", self.port]
        if tls:
            listener = ["--port", 0, "--tls-port", self.port, "--tls-cert-file", certificates().certificate,
                        "--tls-key-file", certificates().key, "--tls-auth-clients", "no"]
        super().__init__("redis", ["redis-server-8.8", "--bind", "127.0.0.1", *listener, "--dir", self.data,
                                   "--appendonly", "yes", *arguments], PROGRAMS)

    def start(self) -> None:
        super().start()
        self.await_output("Ready to accept connections")


class Nats(Process):
    """nats-server with JetStream, and further lines of configuration. With `tls`, its port uses `certificates()`."""

    def __init__(self, *lines: str, tls: bool = False) -> None:
        self.port = free_ports(2)
        self.address = f"127.0.0.1:{self.port}"
        self.url = f"nats://{self.address}"
        self.monitoring = f"127.0.0.1:{self.port + 1}"
        self.data = new_path("nats")
        config = [f"listen: {self.address}", f"http: {self.monitoring}", f'jetstream {{ store_dir: "{self.data}" }}']
        if tls:
            config.append(f'tls {{ cert_file: "{certificates().certificate}", key_file: "{certificates().key}" }}')
        self.config = new_file("nats.conf", "\n".join([*config, *lines, ""]))
        super().__init__("nats", ["nats-server-2.11", "-c", self.config], PROGRAMS)

    def start(self) -> None:
        super().start()
        self.await_output("Server is ready")


class Rabbit(Process):
    """RabbitMQ 4 with the management API and the shovel, and further lines of rabbitmq.conf. The user is guest.

    `env` has what rabbitmqctl needs, including PATH. Give each further plugin a listener on loopback.
    """

    def __init__(self, *lines: str, plugins: tuple[str, ...] = ()) -> None:
        self.port = free_ports(4)
        self.address = f"127.0.0.1:{self.port}"
        self.url = f"amqp://{self.address}"
        self.management = f"http://127.0.0.1:{self.port + 1}"
        self.data = new_path("rabbitmq")
        self.data.mkdir()

        config = [f"listeners.tcp.1 = {self.address}", "management.tcp.ip = 127.0.0.1",
                  f"management.tcp.port = {self.port + 1}", "collect_statistics_interval = 500", *lines]
        plugins += ("rabbitmq_management", "rabbitmq_shovel", "rabbitmq_shovel_management")
        env = rabbit_environment(self.data, CACHE / "rabbitmq", self.port + 2, config, list(plugins)) | {
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "ERL_AFLAGS": "-start_epmd false -kernel inet_dist_use_interface {127,0,0,1} +sbwt none",
            "RABBITMQ_NODENAME": "source@localhost",
            "RABBITMQ_DIST_PORT": str(self.port + 3),
        }
        Process("epmd", ["epmd"], env)
        super().__init__("rabbitmq", ["rabbitmq-server", "-noinput", "+B", "i"], env)

    def start(self) -> None:
        super().start()
        self.await_output("completed with")
        until("RabbitMQ listens", lambda: not is_free(self.port))

    def ctl(self, *words: str) -> str:
        return output("rabbitmqctl", *words, env=self.env)

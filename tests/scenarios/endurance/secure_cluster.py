"""The settings of the endurance test's secure cluster, and a connection to it in each protocol."""

import asyncio
import logging
import os
import random
import ssl
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from typing import Any

import confluent_kafka
import nats
import pika
import redis
from confluent_kafka.admin import AdminClient
from redis.backoff import NoBackoff
from redis.retry import Retry
from testbed import Cluster

RETENTION_S = 600
# How long abandoned queues, groups, keys and ids remain. A new leader can start this time again, so it is well below
# the interval of the faults.
EXPIRY_S = 90
REQUEST_TIMEOUT_S = 20
# A cache that is still filling would look like a leak, so the caches are small.
SETTINGS = ("limits.tail_cache_bytes=8MiB", "storage.block_cache_bytes=4MiB", "storage.memtable_bytes=4MiB",
            "runtime.workers=2", "raft.leader_balance_check=1m", "auto_create.enabled=false")


class SecureCluster(Cluster):
    """Connects the clients of each protocol with TLS and a login."""

    retention_s = RETENTION_S

    def prepare_tls(self) -> None:
        self.tls = ssl.create_default_context(cafile=self.ca)
        # Otherwise, redis-py parses all the system's certificates for each connection.
        os.environ["SSL_CERT_FILE"] = self.ca
        # nats-py causes a warning whenever a TLS connection ends.
        logging.getLogger("asyncio").setLevel(logging.ERROR)

    def any_address(self, listener: str) -> tuple[str, int]:
        """Reads `nodes` only once, because another thread replaces that list when a node is lost."""
        host, _, port = random.choice(self.nodes)[listener].rpartition(":")
        return host, int(port)

    def admin(self) -> Any:
        return AdminClient(self.kafka_config | {"sasl.mechanism": "SCRAM-SHA-256"})

    def producer(self, config: dict[str, Any] | None = None) -> Any:
        return confluent_kafka.Producer(self.kafka_config | {"enable.idempotence": True} | (config or {}))

    def consumer(self, group: str, config: dict[str, Any] | None = None) -> Any:
        defaults = {"group.id": group, "auto.offset.reset": "earliest", "isolation.level": "read_committed"}
        return closing(confluent_kafka.Consumer(self.kafka_config | defaults | (config or {})))

    def share_consumer(self, group: str) -> Any:
        config = {"group.id": group, "share.acknowledgement.mode": "explicit"}
        return closing(confluent_kafka.ShareConsumer(self.kafka_config | config))

    @contextmanager
    def amqp(self) -> Iterator[Any]:
        host, port = self.any_address("amqp")
        parameters = pika.ConnectionParameters(host, port, ssl_options=pika.SSLOptions(self.tls, host),
                                               credentials=pika.PlainCredentials(self.user, self.password))
        with pika.BlockingConnection(parameters) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            yield channel

    def redis(self) -> Any:
        return redis.Redis(*self.any_address("redis"), username=self.user, password=self.password, protocol=2, ssl=True,
                           ssl_ca_certs=self.ca, socket_timeout=REQUEST_TIMEOUT_S, retry=Retry(NoBackoff(), 0))

    @contextmanager
    def nats(self) -> Iterator[tuple[Any, Callable[[Any], Any]]]:
        """Yields a client, and the function that runs its coroutines."""

        async def ignore(_: Exception) -> None:
            """The request that fails reports the error."""

        host, port = self.any_address("nats")
        with asyncio.Runner() as runner:
            client = runner.run(nats.connect(
                f"nats://{host}:{port}", user=self.user, password=self.password, tls=self.tls,
                allow_reconnect=False, max_reconnect_attempts=1, reconnect_time_wait=0, error_cb=ignore))
            try:
                yield client, runner.run
            finally:
                runner.run(client.close())


def produce(producer: Any, topic: str, records: list[tuple[bytes, Any]]) -> None:
    """Returns when all the keys and values are acknowledged."""
    results = []
    for key, value in records:
        producer.produce(topic, value, key, on_delivery=lambda error, _: results.append(error))
    # A fatal error, as after a recovery, is raised only when `flush` returns.
    while producer.flush(1):
        pass
    if any(results) or len(results) < len(records):
        raise confluent_kafka.KafkaException(next(filter(None, results), "a delivery report is missing"))

"""Short-lived applications. Each connects, uses resources with a new name, and deletes them or lets them expire.

After an error, an application runs again with the same name, so a fault leaves nothing behind that never expires.
"""

import random
import time
from collections.abc import Callable
from typing import Any

import pika
import redis
from confluent_kafka import AcknowledgeType, KafkaError, KafkaException
from confluent_kafka.admin import NewTopic
from nats.js.errors import KeyNotFoundError
from secure_cluster import EXPIRY_S, REQUEST_TIMEOUT_S, SecureCluster, produce
from traffic import JetStream, Redis, Shares, new_id

UNDELETED_GROUPS_MAX = 10

undeleted_groups: set[str] = set()


def first(poll: Callable[[], Any]) -> Any:
    deadline = time.monotonic() + REQUEST_TIMEOUT_S
    while not (result := poll()):
        if time.monotonic() > deadline:
            raise TimeoutError("no message has arrived")
    return result


def complete(requests: dict[str, Any], harmless_code: int) -> None:
    for request in requests.values():
        if (error := request.exception()) and error.args[0].code() != harmless_code:
            raise error


def topics(cluster: SecureCluster, name: str) -> None:
    """A topic, a transactional id, a producer id and a consumer group."""
    admin = cluster.admin()
    complete(admin.create_topics([NewTopic(name, 1)]), KafkaError.TOPIC_ALREADY_EXISTS)
    producer = cluster.producer({"transactional.id": name, "client.id": name, "transaction.timeout.ms": 30_000})
    producer.init_transactions(REQUEST_TIMEOUT_S)
    producer.begin_transaction()
    produce(producer, name, [(b"key", name)])
    producer.commit_transaction(REQUEST_TIMEOUT_S)

    protocol = random.choice(["classic", "consumer"])
    with cluster.consumer(new_id(), {"client.id": name, "group.protocol": protocol}) as consumer:
        consumer.subscribe([name])
        [record] = first(lambda: consumer.consume(1, 1))
        if record.error():
            raise KafkaException(record.error())
        assert record.value() == name.encode(), f"topic {name} has a foreign record"
    complete(admin.delete_topics([name]), KafkaError.UNKNOWN_TOPIC_OR_PART)


def share_groups(cluster: SecureCluster, name: str) -> None:
    """If a fault hides that a member left, its group is not empty until the session ends. A later run deletes it."""
    undeleted_groups.add(name)
    with cluster.share_consumer(name) as consumer:
        consumer.subscribe([Shares.log])
        for record in first(lambda: consumer.poll(1)):
            consumer.acknowledge(record, AcknowledgeType.ACCEPT)
        consumer.commit_sync()

    admin = cluster.admin()
    for group, deletion in admin.delete_consumer_groups(list(undeleted_groups)).items():
        error = deletion.exception()
        if not error or error.args[0].code() == KafkaError.GROUP_ID_NOT_FOUND:
            undeleted_groups.remove(group)
    assert len(undeleted_groups) <= UNDELETED_GROUPS_MAX, "share groups cannot be deleted"


def queues(cluster: SecureCluster, name: str) -> None:
    """A message expires into an exclusive queue. Another one stays behind in a queue that expires."""
    with cluster.amqp() as channel:
        dead_letters = channel.queue_declare("", exclusive=True).method.queue
        channel.exchange_declare(name, "fanout", auto_delete=True)
        channel.queue_bind(dead_letters, name)
        arguments = {"x-expires": EXPIRY_S * 1000, "x-dead-letter-exchange": name}
        queue = channel.queue_declare(new_id(), durable=True, arguments=arguments).method.queue

        channel.basic_publish("", queue, name, pika.BasicProperties(expiration="10"), mandatory=True)
        deliveries = channel.consume(dead_letters, auto_ack=True, inactivity_timeout=1)
        body = first(lambda: next(deliveries, [None])[-1])
        assert body == name.encode(), f"queue {queue} has a foreign message"
        channel.basic_publish("", queue, name, mandatory=True)


def keys(cluster: SecureCluster, name: str) -> None:
    """Strings, a stream, a consumer group and a channel."""
    with cluster.redis() as client:
        for key in (f"{name}:{number}" for number in range(5)):
            client.set(key, name, ex=EXPIRY_S)
            assert client.get(key) == name.encode(), f"string {key} is lost"

        entry = client.xadd(name, {"body": name})
        assert client.xrange(name, entry, entry), f"entry {entry} of stream {name} is lost"
        client.delete(name)

        try:
            client.xgroup_create(Redis.log, name, "0")
        except redis.ResponseError as error:
            if "BUSYGROUP" not in str(error):
                raise
        client.xreadgroup(name, name, {Redis.log: ">"}, count=5)
        client.xgroup_destroy(Redis.log, name)

        with client.pubsub() as subscriber:
            subscriber.subscribe(name)
            first(lambda: subscriber.get_message(timeout=1))
            client.publish(name, name)
            first(lambda: subscriber.get_message(timeout=1))


def subjects(cluster: SecureCluster, name: str) -> None:
    """A subscription, a key with its watcher, and a consumer that is abandoned with an unacknowledged message."""
    with cluster.nats() as (client, wait):
        subscription = wait(client.subscribe(name))
        wait(client.publish(name))
        wait(subscription.next_msg(REQUEST_TIMEOUT_S))

        streams = client.jetstream()
        bucket = wait(streams.create_key_value(bucket="sessions", ttl=EXPIRY_S, replicas=3))
        wait(bucket.watch(name))
        wait(bucket.put(name, name.encode()))
        try:
            assert wait(bucket.get(name)).value == name.encode(), f"key {name} has a foreign value"
        except KeyNotFoundError as error:
            raise AssertionError(f"key {name} is lost") from error

        wait(streams.add_consumer(JetStream.log, durable_name=name, ack_policy="explicit", inactive_threshold=EXPIRY_S))
        consumer = wait(streams.pull_subscribe_bind(name, JetStream.log))
        wait(consumer.fetch(1))


# The seconds between two runs of each application.
APPLICATIONS = {topics: 15, share_groups: 30, queues: 5, keys: 10, subjects: 10}

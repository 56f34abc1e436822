"""confluent-kafka against a closed cluster (closed.rs): what a client sees when it lacks a right, loses it and gets it.

FLOTILLA_USER is an administrator. Each check has a user of its own, so the checks run side by side.
"""

import os
import sys
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicCollection
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AdminClient,
    NewTopic,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialUpsertion,
)

from plan import BOOTSTRAP

PATIENCE_S = 60
PASSWORD = "each-user-knows-it"
TOPIC_REFUSED = KafkaError.TOPIC_AUTHORIZATION_FAILED
GROUP_REFUSED = KafkaError.GROUP_AUTHORIZATION_FAILED
UNKNOWN = KafkaError.UNKNOWN_TOPIC_OR_PART


def login(user: str, password: str) -> dict[str, Any]:
    return {
        "bootstrap.servers": BOOTSTRAP,
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": os.environ["FLOTILLA_CA"],
        "sasl.mechanism": "SCRAM-SHA-256",
        "sasl.username": user,
        "sasl.password": password,
        # librdkafka notices a new right to a topic only when it asks for metadata again.
        "topic.metadata.refresh.interval.ms": 300,
        "metadata.max.age.ms": PATIENCE_S * 1000,
        "log_level": 2,
    }


ADMINISTRATOR = login(os.environ["FLOTILLA_USER"], os.environ["FLOTILLA_PASSWORD"])
ADMIN = AdminClient(ADMINISTRATOR)
WRITER = Producer(ADMINISTRATOR)


def done(futures: dict[Any, Any]) -> list[Any]:
    return [future.result(PATIENCE_S) for future in futures.values()]


def until(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while not holds():
        assert time.monotonic() < deadline, f"waited in vain for {what}"
        time.sleep(0.02)


def equal(got: object, expected: object) -> None:
    assert got == expected, f"got {got}, expected {expected}"


def code_of(call: Callable[[], object]) -> int:
    try:
        call()
    except KafkaException as refusal:
        return refusal.args[0].code()
    return KafkaError.NO_ERROR


def send(producer: Producer, topic: str, value: str) -> int:
    """Returns the error code, which librdkafka gives at once if it knows of the refusal, and else in its report."""
    reports: list[KafkaError | None] = []
    code = code_of(lambda: producer.produce(topic, value, on_delivery=lambda error, _: reports.append(error)))
    if code:
        return code
    until(f"the report on {value}", lambda: producer.flush(0.1) == 0 and reports)
    return reports[0].code() if reports[0] else KafkaError.NO_ERROR


def create(*topics: str) -> None:
    """Each topic holds one record, its own name."""
    done(ADMIN.create_topics([NewTopic(topic, 1) for topic in topics]))
    for topic in topics:
        equal(send(WRITER, topic, topic), KafkaError.NO_ERROR)


class User:
    """A user without a role, who may read the group of the same name. Rules are about topics unless `kind` is given."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.login = login(name, PASSWORD)
        keys = ScramCredentialInfo(ScramMechanism.SCRAM_SHA_256, 4096)
        done(ADMIN.alter_user_scram_credentials([UserScramCredentialUpsertion(name, keys, PASSWORD.encode())]))
        self.add("allow", "read", name, kind="group")

    def add(self, permission: str, operation: str, name: str, kind: str = "topic") -> None:
        done(ADMIN.create_acls([AclBinding(kind, name, "literal", f"User:{self.name}", "*", operation, permission)]))

    def remove(self, permission: str, operation: str, name: str, kind: str = "topic") -> None:
        rule = AclBindingFilter(kind, name, "literal", f"User:{self.name}", "*", operation, permission)
        [removed] = done(ADMIN.delete_acls([rule]))
        equal(len(removed), 1)


class Member:
    """A member of the user's group, with the values and the errors that it has been given."""

    def __init__(self, user: User, topics: list[str], protocol: str = "classic") -> None:
        own = {"group.id": user.name, "group.protocol": protocol}
        own |= {"auto.offset.reset": "earliest", "enable.auto.commit": False}
        self.consumer = Consumer(user.login | own)
        self.consumer.subscribe(topics)
        self.values: list[str] = []
        self.errors: set[tuple[str | None, int]] = set()

    def poll_until(self, what: str, holds: Callable[[], object]) -> None:
        def poll() -> object:
            for message in self.consumer.consume(100, timeout=0):
                if message.error():
                    self.errors.add((message.topic(), message.error().code()))
                else:
                    self.values.append(message.value().decode())
            return holds()

        try:
            until(what, poll)
        except AssertionError as failure:
            raise AssertionError(f"{failure}; values {self.values}, errors {self.errors}") from None

    def reads(self, *values: str) -> None:
        """These are all the values since the last call."""
        self.poll_until(f"the values {values}", lambda: len(self.values) >= len(values))
        equal(sorted(self.values), sorted(values))
        self.values.clear()

    def is_told(self, *errors: tuple[str | None, int]) -> None:
        self.poll_until(f"the errors {errors}", lambda: self.errors >= set(errors))

    def holds(self, *topics: str) -> None:
        assigned = self.consumer.assignment
        self.poll_until(f"the assignment {topics}", lambda: {one.topic for one in assigned()} == set(topics))


def auto_creation_needs_create(user: User) -> None:
    topic = user.name
    user.add("allow", "read", topic)
    user.add("allow", "write", topic)
    member = Member(user, [topic])
    member.is_told((topic, UNKNOWN))
    producer = Producer(user.login)
    equal(send(producer, topic, "refused"), TOPIC_REFUSED)
    assert topic not in ADMIN.list_topics(timeout=PATIENCE_S).topics

    user.add("allow", "create", topic)
    until("a delivery", lambda: send(producer, topic, "first") == KafkaError.NO_ERROR)
    member.reads("first")
    member.consumer.close()


def a_classic_member_reads_the_topics_that_it_may(user: User) -> None:
    shown, hidden, absent, hidden_absent = (f"{user.name}.{word}" for word in ("shown", "hidden", "no", "hidden-no"))
    create(shown, hidden)
    user.add("allow", "read", shown)
    user.add("allow", "read", absent)

    # The refusal does not tell whether the topic exists.
    member = Member(user, [shown, hidden, absent, hidden_absent])
    member.is_told((hidden, TOPIC_REFUSED), (hidden_absent, TOPIC_REFUSED), (absent, UNKNOWN))
    member.reads(shown)
    member.holds(shown)
    member.consumer.close()

    # For an expression librdkafka lists all topics, and that list leaves the hidden one out.
    member = Member(user, [f"^{user.name}", hidden])
    member.is_told((hidden, UNKNOWN))
    member.reads(shown)
    member.holds(shown)

    user.add("allow", "read", hidden)
    member.holds(shown, hidden)
    member.consumer.close()


def one_hidden_topic_refuses_a_whole_subscription_of_the_consumer_protocol(user: User) -> None:
    shown, hidden = f"{user.name}.shown", f"{user.name}.hidden"
    create(shown, hidden)
    user.add("allow", "read", shown)
    member = Member(user, [shown, hidden], "consumer")
    member.is_told((None, TOPIC_REFUSED))
    equal((member.values, member.consumer.assignment()), ([], []))

    user.add("allow", "read", hidden)
    member.reads(shown, hidden)
    member.consumer.close()


def an_expression_of_the_consumer_protocol_follows_the_rules(user: User) -> None:
    shown, hidden = f"{user.name}.shown", f"{user.name}.hidden"
    create(shown, hidden)
    user.add("allow", "read", shown)
    member = Member(user, [f"^{user.name}.*"], "consumer")
    member.reads(shown)
    member.holds(shown)

    user.add("allow", "read", hidden)
    member.reads(hidden)
    equal(member.errors, set())

    user.remove("allow", "read", hidden)
    member.holds(shown)
    member.consumer.close()


def a_producer_loses_and_regains_a_topic(user: User) -> None:
    topic = user.name
    create(topic)
    user.add("allow", "write", topic)
    producers = [Producer(user.login | {"enable.idempotence": is_idempotent}) for is_idempotent in (False, True)]
    for producer in producers:
        equal(send(producer, topic, "before"), KafkaError.NO_ERROR)

    # Without Write alone Produce is refused; without Describe too, a new producer is refused already by Metadata.
    for operation in ("write", "all"):
        user.add("deny", operation, topic)
        producers.append(Producer(user.login))
        for producer in producers:
            equal(send(producer, topic, "refused"), TOPIC_REFUSED)

    user.remove("deny", "write", topic)
    user.remove("deny", "all", topic)
    for producer in producers:
        until("a delivery", lambda: send(producer, topic, "after") == KafkaError.NO_ERROR)

    user.add("allow", "read", topic)
    member = Member(user, [topic])
    member.reads(topic, *["before"] * 2, *["after"] * len(producers))
    member.consumer.close()


def a_consumer_loses_and_regains_its_topic_and_its_group(user: User) -> None:
    topic = user.name
    create(topic)
    user.add("allow", "read", topic)
    member = Member(user, [topic])
    member.reads(topic)

    def commit() -> None:
        member.consumer.commit(asynchronous=False)

    # A deny of Read leaves Describe, so the fetch is what is refused.
    user.add("deny", "read", topic)
    equal(send(WRITER, topic, "meanwhile"), KafkaError.NO_ERROR)
    member.is_told((topic, TOPIC_REFUSED))
    equal(code_of(commit), TOPIC_REFUSED)
    equal(member.values, [])

    user.remove("deny", "read", topic)
    member.reads("meanwhile")

    user.remove("allow", "read", user.name, kind="group")
    equal(code_of(commit), GROUP_REFUSED)
    user.add("allow", "read", user.name, kind="group")
    member.poll_until("a commit", lambda: code_of(commit) == KafkaError.NO_ERROR)
    member.consumer.close()


def descriptions_list_the_authorized_operations(user: User) -> None:
    name = user.name
    create(name)
    user.add("allow", "read", name)
    member = Member(user, [name])
    member.reads(name)

    def operations(admin: AdminClient) -> list[str]:
        """Of the topic, the group and the cluster."""
        asked = {"include_authorized_operations": True, "request_timeout": PATIENCE_S}
        described = done(admin.describe_topics(TopicCollection([name]), **asked))
        described += done(admin.describe_consumer_groups([name], **asked))
        described.append(admin.describe_cluster(**asked).result(PATIENCE_S))
        return [" ".join(sorted(one.name.lower() for one in each.authorized_operations or [])) for each in described]

    own = AdminClient(user.login)
    equal(operations(own), ["describe read", "describe read", ""])

    user.add("allow", "alter_configs", name)
    user.add("deny", "read", name)
    user.add("allow", "delete", name, kind="group")
    user.add("allow", "describe", "kafka-cluster", kind="broker")
    equal(operations(own), ["alter_configs describe describe_configs", "delete describe read", "describe"])

    everything = [
        "alter alter_configs create delete describe describe_configs read write",
        "alter_configs delete describe describe_configs read",
        "alter alter_configs cluster_action create describe describe_configs idempotent_write",
    ]
    equal(operations(ADMIN), everything)
    member.consumer.close()


CHECKS = {
    "creator": auto_creation_needs_create,
    "classic": a_classic_member_reads_the_topics_that_it_may,
    "names": one_hidden_topic_refuses_a_whole_subscription_of_the_consumer_protocol,
    "expression": an_expression_of_the_consumer_protocol_follows_the_rules,
    "producer": a_producer_loses_and_regains_a_topic,
    "consumer": a_consumer_loses_and_regains_its_topic_and_its_group,
    "describer": descriptions_list_the_authorized_operations,
}

with ThreadPoolExecutor(len(CHECKS)) as pool:
    outcomes = [pool.submit(check, User(name)) for name, check in CHECKS.items()]
failures = [outcome.exception() for outcome in outcomes if outcome.exception()]
for failure in failures:
    traceback.print_exception(failure)
sys.exit(bool(failures))

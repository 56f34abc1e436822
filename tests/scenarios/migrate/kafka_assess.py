"""Runs the dry run against a real Kafka with TLS and ACLs, and applies the file of ACLs and quotas that it writes."""

import json
import tomllib
from typing import Any

from confluent_kafka import ConsumerGroupTopicPartitions, Producer, TopicPartition, admin
from testbed import (TIMEOUT_S, Flotilla, attempt, cli, kafka_program, new_path, output, run_scenarios, scenario,
                     session, until)
from testbed.brokers import Kafka, certificates


def wait(futures: dict[Any, Any]) -> None:
    for future in futures.values():
        future.result()


def command(kafka: Kafka, user: str, may_describe: bool = True) -> list[Any]:
    """Adds a user who can change nothing, and returns the dry run of that user."""
    password = kafka.add_user(user)
    if may_describe:
        for kind, name in (("topic", "*"), ("group", "*"), ("broker", "kafka-cluster")):
            kafka.allow(user, "describe describe_configs", kind, name)
        kafka.allow(user, "read", "topic")
        kafka.allow(user, "describe", "transactional_id")
    return ["migrate", "run", kafka.url, "--dry-run", "--source-user", user, "--source-password-file", password,
            "--source-ca", certificates().ca, "--source-mechanism", "SCRAM-SHA-512"]


def assess(*words: Any, status: int = 0) -> dict[str, Any]:
    result = attempt(*words, "-o", "json")
    assert result.returncode == status and result.stdout, result
    report = json.loads(result.stdout)
    assert all(item["remedy"] for item in report["items"] if item["verdict"] != "fits")
    return report


def named(report: dict[str, Any], verdict: str) -> set[str]:
    return {f"{item['kind']} {item['name']}" for item in report["items"] if item["verdict"] == verdict}


def add_acl(kafka: Kafka, *rule: str) -> None:
    wait(kafka.admin.create_acls([admin.AclBinding(*rule)]))
    until("Kafka has the ACL", lambda: kafka.has_rule(list(rule)))


@scenario
def topics_groups_transactions_and_sizes_are_reported(kafka: Kafka) -> None:
    producer = Producer(kafka.kafka_config | {"transactional.id": "checkout", "transaction.timeout.ms": 600_000})
    producer.init_transactions(TIMEOUT_S)
    producer.begin_transaction()
    for topic in ["orders", "invoices"] * 50:
        producer.produce(topic, bytes(1000), b"key")
    assert producer.flush(TIMEOUT_S) == 0
    offsets = ConsumerGroupTopicPartitions("billing", [TopicPartition("orders", 0, 0)])
    until("Kafka's new coordinator accepts the commit",
          lambda: not kafka.admin.alter_consumer_group_offsets([offsets])["billing"].result().topic_partitions[0].error)
    dry_run = command(kafka, "reader")
    add_acl(kafka, "topic", "hidden", "literal", "User:reader", "*", "all", "deny")

    report = assess(*dry_run)
    assert {"topic orders", "topic invoices", "group billing"} <= named(report, "fits"), report
    assert named(report, "unknown") == {"topic hidden", "clients all"}, report
    [moving] = report["move_together"]
    assert moving == ["topic invoices", "topic orders", "transactional id checkout"]
    usage = report["usage"]
    assert (usage["partitions"], usage["messages"], usage["bytes_per_second"]) == (4, 100, 0), usage
    assert 100_000 < usage["bytes"] < 110_000 and report["estimate"]["disk_bytes_per_node"] > 1 << 30, report

    text = cli(*dry_run, "--only", "inv*")
    assert "topic: invoices\n" in text and "billing" not in text and "disk per node" in text, text
    producer.commit_transaction(TIMEOUT_S)


@scenario
def what_the_user_may_not_read_is_unknown(kafka: Kafka) -> None:
    dry_run = command(kafka, "stranger", may_describe=False)
    kafka.allow("stranger", "describe", "topic", "orders")
    report = assess(*dry_run)
    assert {"topic orders", "acl all", "quota all", "cluster sizes"} <= named(report, "unknown"), report
    assert not named(report, "fits") and report["estimate"]["disk_bytes_per_node"] is None, report
    assert "flotilla acl" not in json.dumps(report)

    file = new_path("acls.toml")
    assert "Describe on the cluster" in cli(*dry_run, "--acl-file", file, status=1) and not file.exists()


@scenario
def the_file_of_acls_and_quotas_can_be_applied(kafka: Kafka) -> None:
    dry_run = command(kafka, "auditor")
    add_acl(kafka, "topic", "shop.", "prefixed", "User:ann", "*", "read", "allow")
    add_acl(kafka, "topic", "shop.cards", "literal", "User:ann", "127.0.0.1", "read", "deny")
    output(*kafka_program("org.apache.kafka.tools.ConfigCommand"), "--bootstrap-server", kafka.bootstrap, "--alter",
           "--user", "ann", "--client-defaults", "--add-config", "producer_byte_rate=1048576,request_percentage=12.5")
    file = new_path("acls.toml")
    changes = named(assess(*dry_run, "--acl-file", file), "changes")
    assert "user ann" in changes and any('"shop."' in name for name in changes), changes
    assert "cannot create" in cli(*dry_run, "--acl-file", file, status=1)

    flotilla = Flotilla(secure=True)
    flotilla.cli("apply", file)
    everything = admin.AclBindingFilter("any", None, "any", None, None, "any", "any")
    target = admin.AdminClient(flotilla.kafka_config)
    assert set(target.describe_acls(everything).result()) == set(kafka.admin.describe_acls(everything).result())
    [quota] = tomllib.loads(flotilla.attempt("export").stdout)["quota"]
    assert quota == {"user": "ann", "default_client_id": True,
                     "limits": {"producer_byte_rate": "1 MiB", "request_percentage": 12.5}}, quota

    add_acl(kafka, "topic", "orders", "literal", "Group:interns", "*", "read", "deny")
    [blocker] = named(assess(*dry_run, status=1), "blocks")
    assert "Group:interns" in blocker
    flotilla.assert_not_stored_or_printed(kafka.passwords["auditor"])


with session():
    source = Kafka(secure=True)
    wait(source.admin.create_topics([admin.NewTopic("orders", 3), admin.NewTopic("hidden", 1),
                                     admin.NewTopic("invoices", 1, config={"cleanup.policy": "compact"})]))
    run_scenarios(source)

"""What storage level 6 adds: compressed entries, disk quotas, token bindings, migrations, ledgers, backoff in share
groups, resend keys, overlapping transactions, and more than 100 policies. expiry.py has what needs a node of its own.

`level6.py restored` continues to use a restored cluster, and `level6.py expired` checks one whose delays have passed."""

import sys
from typing import Any

import pika

import ledgers
import migrations
import share_groups
import tokens
import transactions
from cluster import ADMIN, GROUP, OWNER, Passing, amqp, batch, eventually, holds, http, now_ms
from fill_groups import LONGEST_MS, coordinated
from fill_level3 import IN_LOG, IN_SNAPSHOT
from fill_queues import NEVER_MS, await_standing, publish, queue
from fill_topics import STORAGE_ERROR, alter, append, create, some
from level4 import consume
from security import as_owner, refused

DAY_MS = 24 * 60 * 60 * 1000
CODECS = ("lz4", "zstd")
# Compresses so little with LZ4 that the value log takes the entry.
NUMBERS = " ".join(map(str, range(20_000)))
REPORT = "a line of a report\n" * 100
RESEND_KEY = {"x-dedup-key": "flotilla-resend:1"}
QUOTA_BYTES = 100_000
# Level 5 allows 100 in a virtual host.
POLICIES = 101
# The topics that reject writes until `go_on` has run begin with one of these.
READ_ONLY = ("full-", migrations.TOPIC_PREFIX)


def fill_compressed(name: str) -> None:
    for codec in CODECS:
        create(f"{codec}-{name}", compression_type=codec)
        append(f"{codec}-{name}", 0, batch([(now_ms(), None, NUMBERS.encode(), [])]))

    with eventually(amqp) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        publish(channel, "", queue(channel, f"reports-{name}", dedup_window=NEVER_MS), REPORT, headers=RESEND_KEY)


def use_compressed(name: str) -> None:
    """Mixes the codecs in each log, and resends a stored message."""
    topics = [f"{codec}-{name}" for codec in CODECS]
    for topic, codec in zip(topics, reversed(CODECS)):
        alter(topic, "compression.type", codec)
        append(topic, 0, batch([(now_ms(), None, REPORT.encode(), [])]))
    assert transactions.read_committed(topics) == dict.fromkeys(topics, [NUMBERS, REPORT])

    reports = f"reports-{name}"
    with eventually(amqp) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        publish(channel, "", reports, REPORT, headers=RESEND_KEY)
        publish(channel, "", reports, "new")
    assert consume(reports, 2) == [REPORT.encode(), b"new"]
    await_standing(reports, unacked=0)


def set_disk_quota(entity: dict[str, str], limit: int) -> None:
    as_owner("PUT", "/v1/quotas", {"entity": entity, "quotas": {"max-disk-bytes": limit}})


def fill_disk_quotas(name: str) -> None:
    """A topic prefix and a virtual host that have both reached their quotas."""
    full, tenant = f"full-{name}", f"tenant-{name}"
    create(full)
    append(full, 0, batch(some(6, QUOTA_BYTES)))
    set_disk_quota({"topic-prefix": full}, QUOTA_BYTES)

    http("PUT", f"/api/vhosts/{tenant}", {})
    with eventually(lambda: amqp(tenant)) as connection:
        queue(connection.channel(), "blocked")
    set_disk_quota({"vhost": tenant}, 0)


def await_disk_usage(topic_prefix: str) -> None:
    """A node that has just started enforces a quota only after its first measurement."""

    def check() -> None:
        for admin in ADMIN:
            rows = http("GET", "/v1/quotas", at=admin, headers=OWNER)
            row = next(row for row in rows if row["entity"] == {"topic-prefix": topic_prefix})
            holds(row.get("disk_used_bytes", 0) > QUOTA_BYTES, row)

    eventually(check)


def use_disk_quotas(name: str) -> None:
    """The stored quotas reject writes until they are raised."""
    full, tenant = f"full-{name}", f"tenant-{name}"
    await_disk_usage(full)
    append(full, 0, batch(some(1)), refused=STORAGE_ERROR)

    with eventually(lambda: amqp(tenant)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        refused("NackError", lambda: publish(channel, "", "blocked", "over the quota"))

        def publish_once() -> None:
            try:
                publish(channel, "", "blocked", "within the quota")
            except pika.exceptions.NackError as nack:
                raise Passing("the queue is still blocked") from nack

        set_disk_quota({"topic-prefix": full}, 100 * QUOTA_BYTES)
        set_disk_quota({"vhost": tenant}, 100 * QUOTA_BYTES)
        eventually(publish_once)

    def append_once() -> int:
        try:
            return append(full, 0, batch(some(1)))
        except AssertionError as error:
            holds(not str(error).startswith(f"error {STORAGE_ERROR}:"), "the topic is still blocked")
            raise

    assert eventually(append_once) == 6


def set_policy(number: int) -> None:
    policy = {"pattern": f"^limited-{number}$", "apply-to": "queues", "definition": {"max-length": number}}
    http("PUT", f"/api/policies/tenant-{IN_SNAPSHOT}/limit-{number}", policy)


def use_policies() -> None:
    """The last stored policy and a further one apply to new queues."""
    set_policy(POLICIES + 1)
    with eventually(lambda: amqp(f"tenant-{IN_SNAPSHOT}")) as connection:
        for number in (POLICIES, POLICIES + 1):
            name = queue(connection.channel(), f"limited-{number}")
            row = next(row for row in http("GET", "/v1/queues") if row["name"] == name)
            assert row["policy"] == f"limit-{number}", row


def fill_backoff(name: str) -> None:
    """A share group whose released record waits for a day."""
    group, topic = coordinated("backoff", name), f"retries-{name}"
    create(topic)
    for record in some(2):
        append(topic, 0, batch([record]))

    configs = {
        "share.auto.offset.reset": "earliest",
        "share.session.timeout.ms": str(LONGEST_MS),
        "flotilla.retry.backoff.ms": str(DAY_MS),
        "flotilla.retry.backoff.max.ms": str(DAY_MS),
    }
    for key, value in configs.items():
        alter(group, key, value, GROUP)
    share_groups.heartbeat(group, topic, 0)
    share_groups.acquire(group, topic, {0: 1, 1: 1}).close({0: share_groups.RELEASE, 1: share_groups.ACCEPT})


def use_backoff(name: str) -> None:
    """The stored record still waits, and so do the records that are released now."""
    group, topic = coordinated("backoff", name), f"retries-{name}"
    last = append(topic, 0, batch(some(1)))
    unread = range(2, last + 1)
    share_groups.acquire(group, topic, dict.fromkeys(unread, 1)).close(dict.fromkeys(unread, share_groups.RELEASE))

    new = append(topic, 0, batch(some(1)))
    share_groups.acquire(group, topic, {new: 1}).close({new: share_groups.ACCEPT})


def await_backoff(name: str) -> None:
    """Checks a cluster whose clocks are more than a day ahead of its data."""
    share_groups.acquire(coordinated("backoff", name), f"retries-{name}", {0: 2}).close({0: share_groups.ACCEPT})


def fill(name: str) -> None:
    fill_compressed(name)
    fill_disk_quotas(name)
    fill_backoff(name)
    ledgers.fill(name)
    tokens.fill(name)
    migrations.fill(name)
    if name == IN_SNAPSHOT:
        for number in range(1, POLICIES + 1):
            set_policy(number)


def read() -> dict[str, Any]:
    """The lower levels read the records, quotas, users, policies and transactions."""
    return {"ledgers": ledgers.read(), "migrations": migrations.read()}


def go_on(name: str, is_restored: bool = False) -> None:
    use_compressed(name)
    use_disk_quotas(name)
    use_backoff(name)
    ledgers.go_on(name)
    tokens.go_on(name)

    # The rest exists once. go_on.py finalizes the upgrade between the two calls, while the migrations are running.
    if name == IN_SNAPSHOT:
        use_policies()
        transactions.go_on_overlapping(is_restored)
        if not is_restored:
            migrations.go_on()
    else:
        migrations.finish(is_restored)


if __name__ == "__main__":
    step = {"restored": lambda name: go_on(name, is_restored=True), "expired": await_backoff}[sys.argv[1]]
    step(IN_SNAPSHOT)
    step(IN_LOG)

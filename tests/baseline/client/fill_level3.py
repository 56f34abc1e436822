"""What storage level 3 adds (ADR 016): configs of groups and client metrics, hints, arguments as declared, metadata of virtual hosts."""

from cluster import BROKER, CLIENT_METRICS, GROUP, amqp, eventually, http
from fill_queues import YEAR_MS, await_standing, publish, queue, take
from fill_topics import alter, create

# Everything is made twice: a node finds the first in the controller's snapshot, the second in the log behind it.
IN_SNAPSHOT, IN_LOG = "in-snapshot", "in-log"


def configs(name: str) -> None:
    create(name, 1, compression_type="lz4")
    alter(name, "consumer.heartbeat.interval.ms", "1234", GROUP)
    alter(name, "interval.ms", "4321", CLIENT_METRICS)
    alter("", "num.io.threads", "9", BROKER)
    alter("", f"plugin.{name}", "a value that is not stored", BROKER)


def topology(name: str) -> None:
    """A virtual host, an exchange, a queue and a policy, all called `name`. One of the queue's messages waits for its retry."""
    http("PUT", f"/api/vhosts/{name}", {"description": "größe", "tags": "red,blue", "default_queue_type": "quorum"})
    definition = {"alternate-exchange": "rest", "ha-mode": "all"}
    http("POST", "/v1/policies", {"name": name, "pattern": f"^{name}(?!-)", "apply-to": "exchanges", "definition": definition})
    with eventually(amqp) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.exchange_declare(name, "x-modulus-hash", durable=True, arguments={"x-my-team": "shop"})
        queue(channel, name, queue_type="quorum", delayed_retry_type="all", delayed_retry_min=YEAR_MS, my_team={"ids": [1, "b"]})
        channel.queue_bind(name, name)
        for priority in (1, 20, None):
            publish(channel, name, "key", f"priority {priority}", priority=priority)
        channel.basic_nack(take(channel, name, 1)[0], requeue=True)
        await_standing(name, ready=2, delayed=1)


def level3(name: str) -> None:
    configs(name)
    topology(name)

"""What the protocols cannot do for other reasons than ownership. Each limit has its reason."""

from terms import Actor, Kind, Limit, Scope


def always(_: Kind) -> bool:
    return True


def is_of_nats(kind: Kind) -> bool:
    return kind.creator is Actor.NATS


def is_queue(kind: Kind) -> bool:
    return kind.key == "queue"


def is_stream(kind: Kind) -> bool:
    return kind.is_stream


def has_stream_topic(kind: Kind) -> bool:
    """Whether the log's topic was created for a stream."""
    return kind.is_stream and not kind.is_on_topic


QUEUES = Scope("Only queues and streams have the name of a queue", lambda kind: is_queue(kind) or kind.is_stream)
SUBJECTS = Scope("Only the streams of NATS have subjects and JetStream's configuration", is_of_nats)

# Writing
SEALED = Limit("A sealed stream never changes", lambda kind: kind.is_sealed)
BUCKET = Limit("Only NATS clients write to a bucket", lambda kind: kind.key == "bucket")
READ_ONLY = (SEALED, BUCKET)
NO_TRANSACTIONS = Limit("An aborted record could evict a confirmed one from a stream's own topic", has_stream_topic)
IDS_ARE_OFFSETS = Limit("The ids of a topic or queue are its offsets", lambda kind: not has_stream_topic(kind))

# Creating and declaring
NAME_IN_USE = Limit("A new topic needs a new name", always)
NAME_IS_FOREIGN = Limit("A new JetStream stream never uses an existing log", lambda kind: not is_of_nats(kind))
ONE_PARTITION = Limit("A queue or stream has one partition", lambda kind: kind.key != "topic")
OTHER_ARGUMENTS = Limit(
    "RabbitMQ refuses to declare a stream again with other limits",
    lambda kind: kind.key == "rabbitmq_stream" and not kind.is_on_topic,
)
LIMITS_ARE_FIXED = Limit("A declaration never changes the limits of an existing log", always, "kept | refused")
CLASH = Limit(
    "An operator's tool rejects a queue whose name belongs to another protocol's stream",
    lambda kind: kind.creator is not Actor.RABBITMQ,
)
SUBJECTS_ARE_CONFIG = Limit("The subjects of a JetStream stream are part of its configuration", is_of_nats)

# Consuming
SKIPS_BACKLOG = Limit(
    "A worker that expects a queue would skip the messages of another protocol's stream",
    lambda kind: kind.creator is not Actor.RABBITMQ,
)
NO_OFFSETS = Limit("Only a stream has offsets at which an AMQP consumer can start", is_queue)
STREAM_KEEPS = Limit("A stream keeps the messages that a consumer has settled", is_stream, "kept")
ONLY_QUEUES = Limit("A stream has no ready messages to get, purge or move, and no history", is_stream)
JETSTREAM_CONSUMER = Limit("Redis clients cannot use a JetStream consumer", is_of_nats)
REDIS_GROUP = Limit("NATS clients cannot use a Redis consumer group", lambda kind: not is_of_nats(kind))
NO_GROUP_TO_MOVE = Limit("The test watches a Kafka group only on a topic", lambda kind: kind.key != "topic", "kept")
NO_GROUP_TO_REMOVE = Limit("The test creates a Kafka group only on a topic", lambda kind: kind.key != "topic")

# Removing
UNSETTLED_STAY = Limit("Retention removes only the history of a queue", is_queue, "altered")
IN_USE = Limit("The log has a consumer and messages", always)
DENY_DELETE = Limit("The stream has deny_delete", lambda kind: kind.denies_delete)
NO_ROLLUP = Limit("Only the bucket has allow_rollup_hdrs", lambda kind: kind.key != "bucket")
DEFAULT_VHOST = Limit("The virtual host / always exists", always)
POLICY_FOR_STREAMS = Limit("The policy applies only to streams", is_queue, "kept")
TOPIC_RETENTION = Limit(
    "A stream that was declared on a topic has the topic's retention",
    lambda kind: kind.is_stream and kind.is_on_topic,
    "kept",
)

# Redis' types
WRONG_TYPE = Limit("The key is a Redis stream", lambda kind: kind.key == "redis_stream")
KEY_EXISTS = Limit("NX leaves an existing key alone", WRONG_TYPE.applies, "kept")

"""Every operation of the four protocols and of an operator: its class of effect, and what it does where it succeeds.

`rules.py` computes from these declarations what a verb does to each kind of log. An operation that changes no log by
itself is exempt instead, and `inventory.py` fails for an operation that is neither declared nor exempt.
"""

from dataclasses import dataclass

import limits
from limits import QUEUES, READ_ONLY, SEALED, SUBJECTS, is_of_nats, is_stream
from terms import Actor, Effect, Kind, Limit, Verb

READ, APPEND, CREATE, MANAGE = Effect.READ, Effect.APPEND, Effect.CREATE, Effect.MANAGE
TAKE_OVER, DECLARE_STREAM, STRING = Effect.TAKE_OVER, Effect.DECLARE_STREAM, Effect.STRING
SETTLE, TRIM, SHORTEN, DELETE = Effect.SETTLE, Effect.TRIM, Effect.SHORTEN_RETENTION, Effect.DELETE


@dataclass(frozen=True)
class Section:
    actor: Actor
    verbs: list[Verb]
    # Separated by commas. An exempt command or class stands for all verbs below it.
    exempt: str = ""


def declaration(text: str, effect: Effect, *own_limits: Limit) -> Verb:
    """A declaration keeps an existing queue or stream, and creates a separate log if it finds none."""
    return Verb(text, effect, "kept", own_limits, QUEUES, if_missing="kept")


def policy(target: str, *own_limits: Limit) -> Verb:
    """The command names the RabbitMQ streams that the policy reaches, and the Redis streams that it spares."""

    def names(kind: Kind) -> bool:
        return kind.key in ("rabbitmq_stream", "redis_stream")

    text = f"policy set LOG LOG max-age=1s max-length-bytes=1 --apply-to {target}"
    return Verb(text, SHORTEN, "emptied", (limits.TOPIC_RETENTION, *own_limits), QUEUES, if_missing="kept",
                is_bulk=True, names=names, acts_for=Actor.RABBITMQ)


KAFKA = Section(
    Actor.KAFKA,
    [
        Verb("Produce", APPEND, "appended", READ_ONLY),
        Verb("CreateTopics", CREATE, "kept", (limits.NAME_IN_USE,)),
        Verb("CreatePartitions", MANAGE, "altered", (limits.ONE_PARTITION,)),
        Verb("AlterConfigs retention.ms=1", SHORTEN, "emptied, altered", (limits.UNSETTLED_STAY,)),
        Verb("IncrementalAlterConfigs retention.ms=1", SHORTEN, "emptied, altered", (limits.UNSETTLED_STAY,)),
        Verb("IncrementalAlterConfigs retention.bytes=1000000", SHORTEN, "altered"),
        Verb("DeleteRecords", TRIM, "trimmed"),
        Verb("DeleteTopics", DELETE, "deleted"),
        Verb("OffsetCommit", MANAGE, "group moved", (limits.NO_GROUP_TO_MOVE,)),
        Verb("OffsetDelete", MANAGE, "group removed", (limits.NO_GROUP_TO_REMOVE,)),
        Verb("DeleteGroups", MANAGE, "group removed", (limits.NO_GROUP_TO_REMOVE,)),
        Verb("AddPartitionsToTxn; Produce; EndTxn", APPEND, "appended", (limits.NO_TRANSACTIONS,)),
        Verb("AddOffsetsToTxn; TxnOffsetCommit; EndTxn", MANAGE, "group moved", (limits.NO_GROUP_TO_MOVE,)),
        Verb("AlterShareGroupOffsets; ShareFetch; ShareAcknowledge", READ, "kept"),
        Verb("AlterShareGroupOffsets; DeleteShareGroupOffsets", MANAGE, "kept"),
    ],
    """ShareGroupHeartbeat, ShareGroupDescribe, DescribeShareGroupOffsets,
    Fetch, ListOffsets, Metadata, OffsetFetch, OffsetForLeaderEpoch, FindCoordinator, ApiVersions, InitProducerId,
    JoinGroup, SyncGroup, Heartbeat, LeaveGroup, ConsumerGroupHeartbeat, ConsumerGroupDescribe, DescribeGroups,
    ListGroups, DescribeConfigs, ListConfigResources, DescribeLogDirs, DescribeProducers, DescribeTopicPartitions,
    DescribeCluster, DescribeQuorum, UpdateFeatures, ElectLeaders, AlterPartitionReassignments,
    ListPartitionReassignments, SaslHandshake, SaslAuthenticate, DescribeUserScramCredentials,
    AlterUserScramCredentials, DescribeClientQuotas, AlterClientQuotas, DescribeAcls, CreateAcls, DeleteAcls,
    DescribeTransactions, ListTransactions, WriteTxnMarkers""",
)

AMQP = Section(
    Actor.RABBITMQ,
    [
        Verb("basic.publish", APPEND, "appended", READ_ONLY, QUEUES),
        Verb("basic.publish amq.nats", APPEND, "appended", READ_ONLY, SUBJECTS),
        Verb("queue.bind amq.direct; basic.publish amq.direct", APPEND, "appended", READ_ONLY, QUEUES),
        Verb("queue.bind amq.nats", MANAGE, "kept", (limits.SUBJECTS_ARE_CONFIG,), QUEUES),
        Verb("queue.unbind amq.nats", MANAGE, "kept", (limits.SUBJECTS_ARE_CONFIG,), QUEUES, if_missing="kept"),
        declaration("queue.declare", TAKE_OVER),
        declaration("queue.declare stream", DECLARE_STREAM, limits.OTHER_ARGUMENTS),
        declaration("queue.declare stream x-max-age=1s", TAKE_OVER, limits.OTHER_ARGUMENTS, limits.LIMITS_ARE_FIXED),
        declaration("queue.declare; basic.consume", TAKE_OVER, limits.SKIPS_BACKLOG),
        Verb("basic.consume", READ, "kept", (), QUEUES),
        Verb("basic.consume x-stream-offset", READ, "kept", (limits.NO_OFFSETS,), QUEUES),
        Verb("basic.ack", SETTLE, "trimmed", (limits.STREAM_KEEPS,), QUEUES),
        Verb("basic.reject", SETTLE, "trimmed", (limits.STREAM_KEEPS,), QUEUES),
        Verb("basic.nack", SETTLE, "trimmed", (limits.STREAM_KEEPS,), QUEUES),
        Verb("basic.get", SETTLE, "trimmed", (limits.ONLY_QUEUES,), QUEUES),
        Verb("queue.purge", SETTLE, "emptied", (limits.ONLY_QUEUES,), QUEUES),
        # As in RabbitMQ, deleting a missing queue succeeds.
        Verb("queue.delete if-unused", DELETE, "deleted", (limits.IN_USE,), QUEUES, if_missing="kept"),
        Verb("queue.delete if-empty", DELETE, "deleted", (limits.IN_USE,), QUEUES, if_missing="kept"),
        Verb("queue.delete", DELETE, "deleted", (), QUEUES, if_missing="kept"),
    ],
    """connection, channel, access, exchange, confirm, tx,
    basic.qos, basic.cancel, basic.recover, basic.recover-async, basic.deliver, basic.return, basic.get-empty""",
)

GROUP_LIMITS = (limits.JETSTREAM_CONSUMER,)
REDIS = Section(
    Actor.REDIS,
    [
        Verb("XADD LOG * task BODY", APPEND, "appended", READ_ONLY),
        Verb("XADD LOG 9000000000000-1 task BODY", APPEND, "appended", (*READ_ONLY, limits.IDS_ARE_OFFSETS)),
        Verb("XSETID LOG 9000000000000-1", APPEND, "kept", (*READ_ONLY, limits.IDS_ARE_OFFSETS)),
        Verb("XADD LOG MAXLEN 1 * task BODY", TRIM, "trimmed"),
        Verb("XTRIM LOG MAXLEN 1", TRIM, "trimmed"),
        Verb("XTRIM LOG MINID LAST", TRIM, "trimmed"),
        Verb("XDEL LOG SECOND", TRIM, "trimmed"),
        Verb("XDEL LOG LAST", TRIM, "trimmed"),
        Verb("XDELEX LOG IDS 1 LAST", TRIM, "trimmed"),
        # WORKERS has acknowledged nothing.
        Verb("XDELEX LOG ACKED IDS 2 FIRST LAST", TRIM, "kept"),
        Verb("XTRIM LOG MAXLEN 1 ACKED", TRIM, "kept"),
        Verb("XTRIM LOG MAXLEN 1 DELREF", TRIM, "trimmed"),
        Verb("XACKDEL LOG WORKERS IDS 1 FIRST", TRIM, "trimmed"),
        Verb("DEL LOG", DELETE, "deleted", on_string="deleted"),
        Verb("UNLINK LOG", DELETE, "deleted", on_string="deleted"),
        Verb("FLUSHALL", DELETE, "deleted", on_string="deleted", is_bulk=True),
        Verb("FLUSHDB", DELETE, "deleted", on_string="deleted", is_bulk=True),
        Verb("DELEX LOG", DELETE, "deleted", on_string="deleted"),
        # A condition compares a string's value, so the command may find no string, or refuse the log.
        Verb("DELEX LOG IFNE a", STRING, "kept | refused", (limits.WRONG_TYPE,), on_string="deleted"),
        Verb("GETDEL LOG", STRING, "kept", (limits.WRONG_TYPE,), on_string="deleted"),
        Verb("SET LOG a", STRING, "string set", (limits.WRONG_TYPE,), on_string="altered"),
        Verb("SETEX LOG 600 a", STRING, "string set", (limits.WRONG_TYPE,), on_string="altered"),
        Verb("PSETEX LOG 600000 a", STRING, "string set", (limits.WRONG_TYPE,), on_string="altered"),
        Verb("SETNX LOG a", STRING, "string set", (limits.KEY_EXISTS,), on_string="kept"),
        Verb("PERSIST LOG", MANAGE, "kept", on_string="altered"),
        Verb("EXPIRE LOG 0", DELETE, "deleted", on_string="deleted"),
        Verb("PEXPIRE LOG 1", DELETE, "deleted", on_string="deleted"),
        Verb("EXPIREAT LOG 9000000000", SHORTEN, "kept", on_string="kept"),
        Verb("PEXPIREAT LOG 1", DELETE, "deleted", on_string="deleted"),
        Verb("XGROUP CREATE LOG new 0", MANAGE, "added"),
        Verb("XGROUP CREATE LOG WORKERS 0", MANAGE, "BUSYGROUP", GROUP_LIMITS),
        Verb("XGROUP SETID LOG WORKERS $", MANAGE, "moved", GROUP_LIMITS),
        Verb("XGROUP CREATECONSUMER LOG WORKERS bob", MANAGE, "moved", GROUP_LIMITS),
        Verb("XGROUP DELCONSUMER LOG WORKERS ann", MANAGE, "moved", GROUP_LIMITS),
        Verb("XGROUP DESTROY LOG WORKERS", MANAGE, "removed", GROUP_LIMITS),
        Verb("XREADGROUP GROUP WORKERS bob STREAMS LOG >", READ, "moved", GROUP_LIMITS),
        Verb("XACK LOG WORKERS FIRST", MANAGE, "moved", GROUP_LIMITS),
        Verb("XCLAIM LOG WORKERS bob 0 FIRST", MANAGE, "moved", GROUP_LIMITS),
        Verb("XAUTOCLAIM LOG WORKERS bob 0 0", MANAGE, "moved", GROUP_LIMITS),
    ],
    """XLEN, XRANGE, XREVRANGE, XREAD, XINFO, XPENDING, XGROUP HELP, EXISTS, TYPE, SCAN, KEYS, DBSIZE, TTL, PTTL,
    GET, EXPIRETIME, PEXPIRETIME, MULTI, EXEC, DISCARD, WATCH, UNWATCH, HELLO, AUTH, PING, ECHO, QUIT, RESET, SELECT,
    CLIENT, INFO, COMMAND, FUNCTION, CONFIG, CLUSTER, READONLY, READWRITE,
    PUBLISH, SPUBLISH, SUBSCRIBE, PSUBSCRIBE, SSUBSCRIBE, UNSUBSCRIBE, PUNSUBSCRIBE, SUNSUBSCRIBE, PUBSUB""",
)

NATS = Section(
    Actor.NATS,
    [
        Verb("PUB SUBJECT", APPEND, "appended", (SEALED,), SUBJECTS),
        Verb("HPUB SUBJECT Nats-Rollup:all", TRIM, "trimmed", (limits.NO_ROLLUP,), SUBJECTS),
        Verb("HPUB SUBJECT Nats-Rollup:sub", TRIM, "trimmed", (limits.NO_ROLLUP,), SUBJECTS),
        Verb("STREAM.CREATE.LOG", CREATE, "kept", (limits.NAME_IS_FOREIGN, SEALED), if_missing="kept"),
        Verb("STREAM.UPDATE.LOG max_age=48h", MANAGE, "altered", (SEALED,), SUBJECTS),
        Verb("STREAM.UPDATE.LOG max_age=1s", SHORTEN, "emptied, altered", (SEALED,)),
        Verb("STREAM.MSG.DELETE.LOG seq=2", TRIM, "trimmed", (limits.DENY_DELETE,)),
        Verb("STREAM.MSG.DELETE.LOG seq=3", TRIM, "trimmed", (limits.DENY_DELETE,)),
        Verb("STREAM.PURGE.LOG", TRIM, "emptied"),
        Verb("STREAM.PURGE.LOG filter=SUBJECT keep=1", TRIM, "trimmed"),
        Verb("STREAM.DELETE.LOG", DELETE, "deleted"),
        Verb("CONSUMER.CREATE.LOG.new", MANAGE, "added"),
        Verb("CONSUMER.DURABLE.CREATE.LOG.WORKERS", MANAGE, "moved", (limits.REDIS_GROUP,)),
        Verb("CONSUMER.PAUSE.LOG.WORKERS", MANAGE, "moved", (limits.REDIS_GROUP,)),
        Verb("CONSUMER.MSG.NEXT.LOG.WORKERS", READ, "moved", (limits.REDIS_GROUP,)),
        # An acknowledgement gets no response.
        Verb("$JS.ACK +ACK", MANAGE, "moved", (), SUBJECTS, if_missing="kept"),
        Verb("CONSUMER.DELETE.LOG.WORKERS", MANAGE, "removed", (limits.REDIS_GROUP,)),
    ],
    """INFO, STREAM.INFO, STREAM.NAMES, STREAM.LIST, STREAM.MSG.GET, DIRECT.GET,
    CONSUMER.INFO, CONSUMER.NAMES, CONSUMER.LIST""",
)

MANAGEMENT_API = Section(
    Actor.RABBITMQ,
    [
        declaration("PUT /api/queues/%2F/LOG", TAKE_OVER, limits.CLASH),
        declaration("POST /api/definitions", TAKE_OVER, limits.CLASH),
        Verb("POST /api/queues/%2F/LOG/get", SETTLE, "trimmed", (limits.ONLY_QUEUES,), QUEUES),
        Verb("DELETE /api/queues/%2F/LOG/contents", SETTLE, "emptied", (limits.ONLY_QUEUES,), QUEUES),
        Verb("DELETE /api/queues/%2F/LOG", DELETE, "deleted", (), QUEUES),
    ],
)

COMMANDS = Section(
    Actor.OPERATOR,
    [
        Verb("backup FOLDER", READ, "kept", if_missing="kept"),
        Verb("topic ls", READ, "shown", if_missing="hidden", names=is_stream),
        Verb("topic describe LOG", READ, "shown", names=is_stream),
        Verb("topic consume LOG -e", READ, "shown"),
        Verb("queue ls", READ, "shown", (), QUEUES, if_missing="hidden", names=is_stream),
        Verb("queue describe LOG", READ, "shown", (), QUEUES, names=is_stream),
        Verb("queue peek LOG", READ, "shown", (), QUEUES),
        Verb("cursor ls", READ, "shown", if_missing="hidden"),
        Verb("cursor describe LOG WORKERS", READ, "shown"),
        Verb("cursor peek LOG WORKERS", READ, "shown"),
        Verb("topic create LOG", CREATE, "kept", (limits.NAME_IN_USE,)),
        Verb("topic produce LOG", APPEND, "appended", READ_ONLY),
        Verb("topic alter LOG --set retention.ms=1", SHORTEN, "emptied, altered", (limits.UNSETTLED_STAY,),
             names=is_stream),
        Verb("topic rm LOG", DELETE, "deleted", names=is_stream),
        declaration("queue declare LOG", TAKE_OVER, limits.CLASH),
        Verb("queue bind amq.nats LOG --key LOG.other", MANAGE, "kept", (limits.SUBJECTS_ARE_CONFIG,), QUEUES),
        Verb("queue unbind amq.nats LOG --key SUBJECT", MANAGE, "kept", (limits.SUBJECTS_ARE_CONFIG,), QUEUES,
             if_missing="kept"),
        Verb("queue purge LOG", SETTLE, "emptied", (limits.ONLY_QUEUES,), QUEUES),
        # The queue has no history yet.
        Verb("queue trim LOG --force", TRIM, "kept", (limits.ONLY_QUEUES,), QUEUES),
        Verb("queue seek LOG --to latest", SETTLE, "emptied", (limits.ONLY_QUEUES,), QUEUES),
        Verb("queue redrive LOG --to spare", SETTLE, "emptied", (limits.ONLY_QUEUES,), QUEUES),
        Verb("queue delete LOG", DELETE, "deleted", (), QUEUES, names=is_stream),
        Verb("cursor create LOG new", MANAGE, "added"),
        Verb("cursor set LOG WORKERS delivery.limit=5", MANAGE, "kept", names=is_of_nats),
        Verb("cursor seek LOG WORKERS --to latest", MANAGE, "moved", names=is_of_nats),
        Verb("cursor redrive LOG WORKERS", MANAGE, "kept", names=is_of_nats),
        Verb("cursor rm LOG WORKERS", MANAGE, "removed", names=is_of_nats),
        Verb("group reset WORKERS --topic LOG --to latest", MANAGE, "group moved", (limits.NO_GROUP_TO_MOVE,)),
        Verb("group rm WORKERS", MANAGE, "group removed", (limits.NO_GROUP_TO_REMOVE,)),
        policy("queues"),
        policy("streams", limits.POLICY_FOR_STREAMS),
        policy("all"),
        Verb("vhost delete /", DELETE, "deleted", (limits.DEFAULT_VHOST,)),
    ],
    # tests/e2e/security/manifest.rs checks that `apply` changes only a log of its entry's kind, tests/scenarios/migrate
    # tests `migrate`, and restores.py has the verbs of `restore`.
    """dev, init, server, bench, context, check, completion, cluster, node, partition, leader, rebalance, operation,
    raft, automation, archive, user, acl, tls, login, connection, quota, exchange, vhost ls, vhost add, policy ls,
    policy delete, topic raise-replicas, consumer ls, group ls, group describe, group configs, group alter,
    group rebalance, group remove, transaction, apply, export, migrate, restore""",
)

SECTIONS = {
    "Kafka": KAFKA,
    "AMQP": AMQP,
    "Redis": REDIS,
    "NATS": NATS,
    "Management API": MANAGEMENT_API,
    "Commands": COMMANDS,
}

//! Share groups (KIP-932): their requests, and their responses below.

use super::{BOOL, CURRENT_LEADER, I8, I16, I32, I32_ARRAY, I64, NODE_ENDPOINTS, STR, STR_ARRAY, UUID, array_of};
use crate::bound::{Field, Kind, field};

const GROUP: Field = field("group id", STR);
const MEMBER: Field = field("member id", STR);
const MEMBER_EPOCH: Field = field("member epoch", I32);
const RACK: Field = field("rack id", STR).nullable(0);
const TOPIC: Field = field("topic", STR);
const TOPIC_ID: Field = field("topic id", UUID);
const PARTITION: Field = field("partition", I32);
const PARTITIONS: Field = field("partitions", I32_ARRAY);
const START_OFFSET: Field = field("start offset", I64);
const FIRST_OFFSET: Field = field("first offset", I64);
const LAST_OFFSET: Field = field("last offset", I64);

pub(super) mod request {
    use super::*;

    const SESSION_EPOCH: Field = field("session epoch", I32);
    const RENEWS: Field = field("renews", BOOL).since(2);
    /// The types are an array with one byte for each record. As bytes they do not count among the request's elements.
    const ACKNOWLEDGEMENTS: Field =
        field("acknowledgements", array_of![FIRST_OFFSET, LAST_OFFSET, field("types", Kind::Bytes)]);
    const TOPICS: Field =
        field("topics", array_of![TOPIC_ID, field("partitions", array_of![PARTITION, ACKNOWLEDGEMENTS])]);

    pub(in crate::kafka::schema) const HEARTBEAT: &[Field] =
        &[GROUP, MEMBER, MEMBER_EPOCH, RACK, field("topics", STR_ARRAY).nullable(0)];

    pub(in crate::kafka::schema) const DESCRIBE: &[Field] =
        &[field("groups", STR_ARRAY), field("include operations", BOOL)];

    pub(in crate::kafka::schema) const FETCH: &[Field] = &[
        GROUP.nullable(0),
        MEMBER.nullable(0),
        SESSION_EPOCH,
        field("max wait", I32),
        field("min bytes", I32),
        field("max bytes", I32),
        field("max records", I32),
        field("batch size", I32),
        field("acquire mode", I8).since(2),
        RENEWS,
        TOPICS,
        field("forgotten topics", array_of![TOPIC_ID, PARTITIONS]),
    ];

    pub(in crate::kafka::schema) const ACKNOWLEDGE: &[Field] =
        &[GROUP.nullable(0), MEMBER.nullable(0), SESSION_EPOCH, RENEWS, TOPICS];

    pub(in crate::kafka::schema) const DESCRIBE_OFFSETS: &[Field] =
        &[field("groups", array_of![GROUP, field("topics", array_of![TOPIC, PARTITIONS]).nullable(0)])];

    pub(in crate::kafka::schema) const ALTER_OFFSETS: &[Field] =
        &[GROUP, field("topics", array_of![TOPIC, field("partitions", array_of![PARTITION, START_OFFSET])])];

    pub(in crate::kafka::schema) const DELETE_OFFSETS: &[Field] = &[GROUP, field("topics", array_of![TOPIC])];
}

pub(super) mod response {
    use super::*;

    const THROTTLE: Field = field("throttle time", I32);
    const ERROR: Field = field("error code", I16);
    const MESSAGE: Field = field("error message", STR).nullable(0);
    const LOCK_TIMEOUT: Field = field("lock timeout", I32);
    const LEADER: Field = field("current leader", CURRENT_LEADER);
    const ENDPOINTS: Field = field("node endpoints", NODE_ENDPOINTS);

    pub(in crate::kafka::schema) const HEARTBEAT: &[Field] = &[
        THROTTLE,
        ERROR,
        MESSAGE,
        MEMBER.nullable(0),
        MEMBER_EPOCH,
        field("heartbeat interval", I32),
        field("assignment", Kind::Struct(&[field("topics", array_of![TOPIC_ID, PARTITIONS])])).nullable(0),
    ];

    const MEMBERS: Kind = array_of![
        MEMBER,
        RACK,
        MEMBER_EPOCH,
        field("client id", STR),
        field("client host", STR),
        field("topics", STR_ARRAY),
        field("assignment", Kind::Struct(&[field("topics", array_of![TOPIC_ID, TOPIC, PARTITIONS])])),
    ];

    pub(in crate::kafka::schema) const DESCRIBE: &[Field] = &[
        THROTTLE,
        field(
            "groups",
            array_of![
                ERROR,
                MESSAGE,
                GROUP,
                field("state", STR),
                field("group epoch", I32),
                field("assignment epoch", I32),
                field("assignor", STR),
                field("members", MEMBERS),
                field("operations", I32),
            ],
        ),
    ];

    const FETCHED: Kind = array_of![
        PARTITION,
        ERROR,
        MESSAGE,
        field("acknowledge error code", I16),
        field("acknowledge error message", STR).nullable(0),
        LEADER,
        field("records", Kind::Bytes).nullable(0),
        field("acquired", array_of![FIRST_OFFSET, LAST_OFFSET, field("delivery count", I16)]),
    ];

    pub(in crate::kafka::schema) const FETCH: &[Field] = &[
        THROTTLE,
        ERROR,
        MESSAGE,
        LOCK_TIMEOUT,
        field("topics", array_of![TOPIC_ID, field("partitions", FETCHED)]),
        ENDPOINTS,
    ];

    pub(in crate::kafka::schema) const ACKNOWLEDGE: &[Field] = &[
        THROTTLE,
        ERROR,
        MESSAGE,
        LOCK_TIMEOUT.since(2),
        field("topics", array_of![TOPIC_ID, field("partitions", array_of![PARTITION, ERROR, MESSAGE, LEADER])]),
        ENDPOINTS,
    ];

    const OFFSETS: Kind =
        array_of![PARTITION, START_OFFSET, field("leader epoch", I32), field("lag", I64).since(1), ERROR, MESSAGE];

    pub(in crate::kafka::schema) const DESCRIBE_OFFSETS: &[Field] = &[
        THROTTLE,
        field(
            "groups",
            array_of![GROUP, field("topics", array_of![TOPIC, TOPIC_ID, field("partitions", OFFSETS)]), ERROR, MESSAGE],
        ),
    ];

    pub(in crate::kafka::schema) const ALTER_OFFSETS: &[Field] = &[
        THROTTLE,
        ERROR,
        MESSAGE,
        field("topics", array_of![TOPIC, TOPIC_ID, field("partitions", array_of![PARTITION, ERROR, MESSAGE])]),
    ];

    pub(in crate::kafka::schema) const DELETE_OFFSETS: &[Field] =
        &[THROTTLE, ERROR, MESSAGE, field("topics", array_of![TOPIC, TOPIC_ID, ERROR, MESSAGE])];
}

//! Transactions: their requests, and their responses below.

use super::{BOOL, I8, I16, I32, I32_ARRAY, I64, STR, STR_ARRAY, array_of};
use crate::bound::{Field, Kind, field};

const TRANSACTIONAL_ID: Field = field("transactional id", STR);
const PRODUCER_ID: Field = field("producer id", I64);
const PRODUCER_EPOCH: Field = field("producer epoch", I16);
const TOPIC: Field = field("topic", STR);
const PARTITION: Field = field("partition", I32);
const TOPICS: Field = field("topics", array_of![TOPIC, field("partitions", I32_ARRAY)]);

pub(super) mod request {
    use super::*;

    const GROUP: Field = field("group id", STR);
    const COMMITTED: Field = field("committed", BOOL);

    /// Only brokers send the versions from 4 on, which have another layout.
    pub(in crate::kafka::schema) const ADD_PARTITIONS: &[Field] =
        &[TRANSACTIONAL_ID, PRODUCER_ID, PRODUCER_EPOCH, TOPICS];

    pub(in crate::kafka::schema) const ADD_OFFSETS: &[Field] = &[TRANSACTIONAL_ID, PRODUCER_ID, PRODUCER_EPOCH, GROUP];

    pub(in crate::kafka::schema) const END: &[Field] = &[TRANSACTIONAL_ID, PRODUCER_ID, PRODUCER_EPOCH, COMMITTED];

    pub(in crate::kafka::schema) const WRITE_MARKERS: &[Field] = &[field(
        "markers",
        array_of![
            PRODUCER_ID,
            PRODUCER_EPOCH,
            COMMITTED,
            TOPICS,
            field("coordinator epoch", I32),
            field("transaction version", I8).since(2),
        ],
    )];

    const OFFSETS: Kind = array_of![
        PARTITION,
        field("committed offset", I64),
        field("committed leader epoch", I32).since(2),
        field("metadata", STR).nullable(0),
    ];

    pub(in crate::kafka::schema) const OFFSET_COMMIT: &[Field] = &[
        TRANSACTIONAL_ID,
        GROUP,
        PRODUCER_ID,
        PRODUCER_EPOCH,
        field("generation", I32).since(3),
        field("member id", STR).since(3),
        field("group instance id", STR).since(3).nullable(3),
        field("topics", array_of![TOPIC, field("partitions", OFFSETS)]),
    ];

    pub(in crate::kafka::schema) const DESCRIBE: &[Field] = &[field("transactional ids", STR_ARRAY)];

    pub(in crate::kafka::schema) const LIST: &[Field] = &[
        field("states", STR_ARRAY),
        field("producer ids", Kind::Array(&I64)),
        field("duration", I64).since(1),
        field("transactional id pattern", STR).since(2).nullable(2),
    ];
}

pub(super) mod response {
    use super::*;

    const THROTTLE: Field = field("throttle time", I32);
    const ERROR: Field = field("error code", I16);
    const STATE: Field = field("state", STR);
    const RESULTS: Field = field("topics", array_of![TOPIC, field("partitions", array_of![PARTITION, ERROR])]);

    /// Of AddPartitionsToTxn and TxnOffsetCommit.
    pub(in crate::kafka::schema) const BY_PARTITION: &[Field] = &[THROTTLE, RESULTS];

    pub(in crate::kafka::schema) const ADD_OFFSETS: &[Field] = &[THROTTLE, ERROR];

    pub(in crate::kafka::schema) const END: &[Field] =
        &[THROTTLE, ERROR, PRODUCER_ID.since(5), PRODUCER_EPOCH.since(5)];

    pub(in crate::kafka::schema) const WRITE_MARKERS: &[Field] = &[field("markers", array_of![PRODUCER_ID, RESULTS])];

    pub(in crate::kafka::schema) const DESCRIBE: &[Field] = &[
        THROTTLE,
        field(
            "transactions",
            array_of![
                ERROR,
                TRANSACTIONAL_ID,
                STATE,
                field("timeout", I32),
                field("start time", I64),
                PRODUCER_ID,
                PRODUCER_EPOCH,
                TOPICS,
            ],
        ),
    ];

    pub(in crate::kafka::schema) const LIST: &[Field] = &[
        THROTTLE,
        ERROR,
        field("unknown states", STR_ARRAY),
        field("transactions", array_of![TRANSACTIONAL_ID, PRODUCER_ID, STATE]),
    ];
}

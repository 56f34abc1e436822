//! The outcome of appending one record batch: its offset, or the reason why it got none.

use serde::{Deserialize, Serialize};

use crate::record::BadBatch;
use crate::stream::{IdRejection, Position};

/// The outcome of appending one batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppendReply {
    /// Live, at this offset.
    Ok {
        /// Offset of the first record.
        base_offset: i64,
    },
    /// A retry of a batch that is live at this offset: to the client a success.
    Duplicate {
        /// Offset of the original's first record; -1 for a dead letter or a deduplicated message, whose offset is not
        /// kept, and for a marker whose transaction is not open.
        base_offset: i64,
    },
    /// Rejected; the batch took no offset.
    Err(AppendError),
    /// Takes the place of `Ok` and `Duplicate` for a writer that has asked for the id.
    Identified { position: Position, is_new: bool },
}

/// Why a batch got no offset. The first five and the last map to Kafka error codes; the others concern only queues and
/// streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum AppendError {
    /// OUT_OF_ORDER_SEQUENCE_NUMBER: a batch of this producer before this one is missing.
    #[error("out-of-order sequence number {first}: the producer's last sequence number is {last}")]
    OutOfOrderSequence {
        /// Sequence of the rejected batch.
        first: i32,
        /// Last sequence known; -1 when the epoch is new, which must begin with 0.
        last: i32,
    },
    /// INVALID_PRODUCER_EPOCH: a newer instance of this producer has written.
    #[error("producer epoch {epoch} is fenced by the newer epoch {current}")]
    InvalidProducerEpoch {
        /// Epoch of the rejected batch.
        epoch: i16,
        /// Epoch of the newer instance.
        current: i16,
    },
    /// INVALID_RECORD: header fields that contradict each other; admission lets no such batch through.
    #[error("batch header is not valid")]
    InvalidRecord,
    /// A transactional batch without a `Begin` finds no open transaction of its epoch: the coordinator must be asked
    /// first. Also a control batch without an `End`.
    #[error("the partition has no open transaction for this producer id and epoch")]
    Transactional,
    /// The partition is out of offsets (2^63 records).
    #[error("the log has no offsets left")]
    OffsetsExhausted,
    /// A cursor has no memory left for this message's metadata. Settling delivered messages makes room. A queue's
    /// leader also gives this error for a producer's batch that exceeds the length limit.
    #[error("the queue has reached its length limit or its memory limit: consume and acknowledge messages first")]
    QueueFull,
    /// An earlier dead letter is missing, or the queue has too many sources. The source must retry.
    #[error("a dead-lettered message arrived out of order, or the target queue has too many dead-letter sources")]
    EarlyLetter,
    #[error(transparent)]
    Id(#[from] IdRejection),
    #[error(transparent)]
    Transaction(#[from] TransactionRejection),
}

/// Why a batch cannot begin or join a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum TransactionRejection {
    /// INVALID_TXN_STATE: the batch is late, or its `Begin` or epoch is not that of the open transaction.
    #[error("the transaction of this batch is not open in the partition")]
    NotOpen,
    /// INVALID_TXN_STATE.
    #[error("the producer has an open transaction, and the batch is not transactional")]
    PlainBatch,
    /// The producer must retry.
    #[error("the producer's previous transaction is still completing in the partition: try again")]
    Unfinished,
    /// NOT_ENOUGH_REPLICAS: the producer must retry.
    #[error("the partition has reached its limit of open or aborted transactions: try again later")]
    TooMany,
    /// INVALID_RECORD.
    #[error("the topic belongs to a stream and does not support transactions: write to a plain topic")]
    OwnStream,
}

impl From<BadBatch> for AppendError {
    fn from(_: BadBatch) -> Self {
        AppendError::InvalidRecord
    }
}

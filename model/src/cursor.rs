//! A cursor records what the consumers of a log have done with its messages. The log's own Raft group replicates the
//! cursor (ADR 012). The offsets of Kafka consumer groups are in `coordinator::offsets` instead.
//!
//! A queue's cursor is an *ack-set* (`ackset`). It holds a floor below which every message is settled, and the settled
//! offsets above the floor, in at most 8 KiB per 65,536 offsets. An ordinary ready message needs no state; failed,
//! delayed, expiring and dead-lettered messages do. The leader commits acknowledgements in `CursorBatch` entries.
//!
//! A message's priority, delay and expiry are stored in a part of the append entry that consumers never see (`meta`).

pub mod ackset;
mod meta;
mod recent;

pub(crate) use meta::Appended;
pub use meta::{DeadLetterMeta, MessageMeta, WholeBatch};
pub use recent::Once;
pub(crate) use recent::Recent;
use serde::{Deserialize, Serialize};

/// The body of a `Tag::CursorBatch` entry: commands that are applied in order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch(pub Vec<CursorCommand>);

/// A command for the cursors of a log. Add variants only at the end: their order is on disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CursorCommand {
    /// Opens a cursor at the log start, with every message ready. A cursor that is open already only takes the config.
    Open { cursor: u32, config: ackset::Config },
    /// Forgets a cursor.
    Close { cursor: u32 },
    /// A command for one cursor. Here `Publish` only restates the metadata of records; it never grows the log.
    Run { cursor: u32, command: ackset::Command },
    /// Forgets a source of dead letters. The source must be deleted and have no dead letter in flight.
    ForgetSource(ackset::CursorId),
}

/// Why a command changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum CursorRejection {
    #[error("the queue's cursor is not open")]
    NoCursor,
    #[error(transparent)]
    Refused(#[from] ackset::AckSetRejection),
}

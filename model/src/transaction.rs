//! What a coordinator and the participants of a Kafka transaction tell each other (ADR 032). A participant is a
//! partition, or the shard of a group whose offsets the transaction commits.
//! Invariant: each step names its transaction's number, so that a repeated, late or stale step changes nothing.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// One incarnation of a producer. A higher epoch fences all lower ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ProducerEpoch {
    pub id: i64,
    pub epoch: i16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Abort,
    Commit,
}

/// The coordinator's word that a participant belongs to an open transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Begin {
    /// The index of the shard's entry that opened the transaction.
    pub number: u64,
    /// The coordinator: a partition of `__consumer_offsets`.
    pub shard: i32,
    /// Of the transactional id. A writer must name that id, and so have the permission for it.
    pub digest: u128,
}

/// The coordinator's decision, which a marker carries to a participant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct End {
    /// As in [`Begin`].
    pub number: u64,
    pub outcome: Outcome,
    /// The participant rejects lower epochs of the producer from here on.
    pub next_epoch: i16,
}

/// What a batch does to its producer's transaction in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Of the first batch. A later batch may repeat it, and then joins no other transaction than this one.
    Begin(Begin),
    /// Of a marker.
    End(End),
}

/// The state machine of a partition or of a shard.
pub trait Participant {
    /// The number of the producer's open transaction.
    fn open_number(&self, producer_id: i64) -> Option<u64>;

    /// The number in the producer's latest marker. `None` if a transaction is open, or the producer is unknown.
    fn ended_number(&self, producer_id: i64) -> Option<u64>;
}

/// The digest in [`Begin`]: half a SHA-256, so that no client can find a second id that has it.
pub fn digest(transactional_id: &str) -> u128 {
    let whole: [u8; 32] = Sha256::digest(transactional_id).into();
    u128::from_be_bytes(std::array::from_fn(|place| whole[place]))
}

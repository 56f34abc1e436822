//! What a node reports about the shares of its memory budget that are short (ADR 083).
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A share of a node's memory budget for which requests wait, or which stalled holders fill.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MemoryShortage {
    /// The name of the share, such as `responses`.
    pub share: String,
    /// The bytes in use.
    pub used_bytes: u64,
    /// The size of the share.
    pub capacity_bytes: u64,
    /// A description that names the clients, queues or nodes that hold the most memory.
    pub message: String,
    /// What to do.
    pub advice: String,
}

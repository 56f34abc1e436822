//! The data that joins, heartbeats and members carry so that a group can change its protocol.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::assign::TopicPartition;
use crate::coordinator::Protocol;
use crate::ids::TopicId;

/// What the coordinator may do to a group in which both protocols meet (`group.consumer.migration.policy`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Migration {
    /// Whether a classic group may become one of the consumer protocol.
    pub upgrades: bool,
    /// The most members that a group may have to be downgraded (`group.max.size`). 0 forbids a downgrade.
    pub downgrade_max: u32,
}

/// The subscription embedded in a classic consumer's metadata. The proposer decodes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Embedded {
    /// The subscribed topics that exist, with their partition counts.
    pub topics: Vec<(TopicId, i32)>,
    /// The partitions that the member keeps reading while it joins; empty with eager assignors.
    pub owned: BTreeSet<TopicPartition>,
}

/// The state of a classic member in a consumer-protocol group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClassicSide {
    pub session_timeout_ms: i32,
    /// In order of preference.
    pub protocols: Vec<Protocol>,
}

impl ClassicSide {
    pub(super) fn knows(&self, protocol: &str) -> bool {
        self.protocols.iter().any(|known| known.name == protocol)
    }

    /// The size of the member's protocols.
    pub(in crate::coordinator) fn bytes(&self) -> usize {
        self.protocols.iter().map(|protocol| protocol.name.len() + protocol.metadata.len()).sum()
    }
}

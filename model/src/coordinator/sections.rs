//! The state that a shard holds from storage level 5 on. It is encoded with its field names, so that it can grow
//! (ADR 019). Invariant: an unused field is left out, and a shard without sections has the bytes of level 1.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::CoordinatorMachine;
use super::transaction::{PendingOffsets, Transaction};
use crate::named::is_default;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sections {
    /// By transactional id.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) transactions: BTreeMap<String, Transaction>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) pending: PendingOffsets,
    /// Rises with each new share group, and at least to the time of its creation.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) share_clock: u64,
    /// How many transactional ids the shard has ever evicted. Storage level 6.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) evicted_ids: u64,
}

impl CoordinatorMachine {
    /// What a snapshot must hold beside the shard's positional encoding, if anything.
    pub fn sections(&self) -> Option<&Sections> {
        Some(&self.sections).filter(|sections| !is_default(*sections))
    }

    /// Puts a decoded snapshot together.
    #[must_use]
    pub fn with_sections(self, sections: Sections) -> Self {
        Self { sections, ..self }
    }
}

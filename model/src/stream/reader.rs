//! A reader is a consumer that acknowledges nothing, so its deliveries need no commit (ADR 029). These are its row and
//! its commands. The order of variants is on disk.

use serde::{Deserialize, Serialize};

use super::{Delivered, Leases, Rules};
use crate::cursor::ackset::Ranges;
use crate::named::{Named, is_default};

/// The memory of a reader besides its texts, and the JSON of its row.
const READER_BYTES: usize = 256;

/// Never changes. A reader that is to change becomes a named cursor first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reader {
    pub name: String,
    /// The Raft index of the entry that created the reader. Apply sets it.
    pub generation: u64,
    /// The token of the command that created the reader.
    pub token: u64,
    pub rules: Rules,
    /// Below this offset, the reader gets only the last record of each subject.
    #[serde(default, skip_serializing_if = "is_default")]
    pub lasts_below: i64,
}

/// Names a reader, but no successor of its name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReaderRef {
    pub name: String,
    pub generation: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReaderCommand {
    /// Creates a reader that begins at the offset `from`; in a log that can have none, a named cursor. A repetition has
    /// the same token, and succeeds again.
    Open {
        reader: Box<Named<Reader>>,
        from: i64,
    },
    /// Notes how far readers have come. No position goes back.
    Advance(Vec<(ReaderRef, Delivered)>),
    Close(Vec<ReaderRef>),
    /// Makes a reader a named cursor of the same generation, which passes over the `skipped` offsets.
    Promote {
        which: ReaderRef,
        delivered: Delivered,
        skipped: Ranges,
    },
}

impl Reader {
    pub fn which(&self) -> ReaderRef {
        ReaderRef { name: self.name.clone(), generation: self.generation }
    }

    pub fn leases(&self) -> Option<&Leases> {
        self.rules.leases.as_deref()
    }

    pub(super) fn bytes(&self) -> usize {
        READER_BYTES + 2 * self.name.len() + self.leases().map_or(0, Leases::bytes)
    }
}

impl Delivered {
    /// The further of two positions of a reader.
    #[must_use]
    pub fn max(self, other: Self) -> Self {
        Self { sequence: self.sequence.max(other.sequence), next: self.next.max(other.next) }
    }
}

//! The logs of partitions: append, read, search, wait for records, compact, retain.
//! Invariant: the appends of one caller to one partition are proposed in the order of the calls.
//! Never names a protocol.
mod admission;
mod append;
mod browse;
mod compact;
mod duplicates;
pub(crate) mod entries;
pub(crate) mod linger;
mod locate;
mod offsets;
mod produce;
pub(crate) mod quiesce;
mod read;
pub(crate) mod retention;
mod rules;
mod scan;
mod search;
mod selection;
mod states;
mod tail;
mod trim;
mod types;
mod value;
mod wake;

use std::ops::Deref;
use std::sync::Arc;

use crate::access::Access;
use crate::base::Base;

pub use crate::rpc::tools::{LabelledRecord, LastDeath, LogState, RecordFilter, RecordView, ReplicaState, Uncommitted};
pub use admission::{BatchValidator, InvalidBatch};
pub use browse::{BrowseDirection, Browsed};
pub use produce::{AdmittedRecord, NewRecord, ProduceError, ProduceRequest};
pub use read::bytes_of;
pub(crate) use read::{bounds, placed, placed_in};
pub use search::{NoPartition, Search, SearchError, chosen_partitions};
pub use selection::SKIPPED_BYTES_MAX;
pub use tail::{FOLLOWED_MAX, Tail};
pub use types::*;
pub use wake::Wake;

/// A handle on the logs of this node; cheap to clone.
#[derive(Clone)]
pub struct Log(Arc<Inner>);

struct Inner {
    base: Arc<Base>,
    access: Access,
    rules: rules::Known,
    unfinished_trims: trim::Unfinished,
}

impl Log {
    pub(crate) fn new(base: Arc<Base>, access: Access) -> Self {
        Self(Arc::new(Inner {
            base,
            access,
            rules: rules::Known::default(),
            unfinished_trims: trim::Unfinished::default(),
        }))
    }
}

impl Deref for Log {
    type Target = Base;

    fn deref(&self) -> &Base {
        &self.0.base
    }
}

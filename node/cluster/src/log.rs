//! Appends to, reads, searches, trims and compacts the logs of partitions, independently of any client protocol.
//!
//! # Appends and reads
//! `produce` validates the topic and every record. Batches are stored as the producer sent them, except that a wrong
//! maximum timestamp is corrected. `append` queues them within a byte budget, and `node_server::actors::partition`
//! merges the waiting batches into one entry. The actor holds batches back while the quorum does not respond. `read`
//! returns committed batches, and `wake` waits for new ones. `racks` lets a follower serve the consumers in its rack.
//! Every read of a stream leaves out the records that the stream has removed (`removed`).
//!
//! Invariant: the appends of one caller to one partition are proposed in the order of the calls.
//!
//! # Retention
//! A partition stores a *checkpoint* of its state every `segment.bytes` or `segment.ms`. The leader advances the
//! replicated log start to a checkpoint (`retention`), whereas DeleteRecords can move it to any offset. Each replica
//! then atomically purges its log up to the newest checkpoint at or below the log start. That checkpoint serves as the
//! Raft snapshot: a replica that needs purged entries installs it, and receives the rest as ordinary appends.
//!
//! # Compaction
//! The leader finds the newest record of each key up to a checkpoint, and appends these records again as `Relocate`
//! entries that keep their offsets (`compact`). The old entries are then purged as for retention. A pass can safely
//! stop at any point. A replica that starts from a checkpoint waits for the relocations that follow the checkpoint.
//! Near a disk quota and during a disk alarm, a pass reaches the end of the log (`compact::relief`).
//!
//! # Transactions
//! The *last stable offset* is the first offset of the partition's oldest open transaction. A `read_committed` fetch
//! stops there and omits aborted batches (`selection`). Retention and compaction never pass that offset, and compaction
//! drops aborted records and transaction markers (`compact::selection`).
mod admission;
mod append;
mod browse;
mod compact;
mod delete_records;
mod deletions;
mod duplicates;
pub mod entries;
mod gaps;
pub mod linger;
mod locate;
pub mod offset_gap;
mod offsets;
mod produce;
pub mod quiesce;
mod racks;
mod raw_scan;
mod read;
mod removed;
pub mod retention;
mod rules;
mod scan;
mod search;
mod selection;
pub mod share_pins;
mod states;
mod tail;
mod trim;
mod types;
mod value;
mod wake;

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use model::limits::ABORTED_TRANSACTIONS_MAX;

use crate::Base;
use crate::access::Access;

pub use admission::{BatchValidator, InvalidBatch};
pub use browse::{BrowseDirection, Browsed};
pub use delete_records::DeleteRecordsError;
pub use duplicates::append_checking_duplicate;
pub use gaps::SequenceGaps;
pub use locate::await_successor;
pub use node_base::message::view::{LastDeath, RecordView};
pub use node_peer::rpc::tools::{LabelledRecord, LogState, RawRecord, RecordFilter, ReplicaState, Uncommitted};
pub use produce::{AdmittedRecord, NewRecord, ProduceError, ProduceRequest};
pub use racks::RackReader;
pub use raw_scan::raw_scan_here;
pub use raw_scan::{RAW_FIELD_BYTES_MAX, read_raw};
pub use read::bytes_of;
pub use read::{bounds, placed, placed_in};
pub use removed::without_removed;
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
    gaps: gaps::Table,
    unfinished_trims: trim::Unfinished,
    /// How many aborted transactions a partition may remember.
    aborted_max: AtomicUsize,
}

impl Log {
    pub fn new(base: Arc<Base>, access: Access) -> Self {
        Self(Arc::new(Inner {
            base,
            access,
            rules: rules::Known::default(),
            gaps: gaps::Table::default(),
            unfinished_trims: trim::Unfinished::default(),
            aborted_max: AtomicUsize::new(ABORTED_TRANSACTIONS_MAX),
        }))
    }
}

/// Lowers the limit on a partition's aborted transactions, so that a test can reach it.
#[doc(hidden)]
pub fn limit_aborted_transactions(log: &Log, aborted_max: usize) {
    log.0.aborted_max.store(aborted_max, Ordering::Relaxed);
}

impl Deref for Log {
    type Target = Base;

    fn deref(&self) -> &Base {
        &self.0.base
    }
}

//! Bounds the memory of entries that are committed but not yet applied.
//!
//! openraft collects each committed range in memory before the state machine sees its first entry, and counts no
//! bytes. A range can hold gigabytes, for example after a backup has paused apply. So the log store passes on only the
//! first payloads of a range and puts placeholders in place of the others, and the state machine reads those again
//! when it reaches them.
//! Invariant: a placeholder has the log id of its entry, and is never applied.

use std::io;
use std::ops::Range;

use model::command::Payload;
use openraft::storage::EntryResponder;
use storage::LogEntry;

use crate::settings::READ_AHEAD_BYTES;
use crate::types::{Data, Entry, EntryPayload, TypeConfig, from_stored, invalid};

/// Counts the payloads of one range.
#[derive(Default)]
pub(crate) struct ReadAhead {
    bytes: usize,
}

impl ReadAhead {
    /// Returns the entry, or a placeholder once the earlier payloads have reached `READ_AHEAD_BYTES`.
    pub(crate) fn admit(&mut self, mut entry: Entry) -> Entry {
        if let EntryPayload::Normal(Data(payload)) = &mut entry.payload {
            if self.bytes < READ_AHEAD_BYTES {
                self.bytes += payload.len();
            } else {
                *payload = Payload::default();
            }
        }
        entry
    }
}

/// Every stored payload has a header.
fn is_placeholder(entry: &Entry) -> bool {
    matches!(&entry.payload, EntryPayload::Normal(Data(payload)) if payload.head.is_empty())
}

/// Removes and returns the first entries of `waiting`, with their payloads. `waiting` must not be empty.
/// `read` returns the first stored entries of a range of indexes.
pub(crate) async fn take_loaded<F: Future<Output = io::Result<Vec<LogEntry>>>>(
    waiting: &mut Vec<EntryResponder<TypeConfig>>,
    read: impl FnOnce(Range<u64>) -> F,
) -> io::Result<Vec<EntryResponder<TypeConfig>>> {
    let (first, _) = &waiting[0];
    let from = first.log_id.index;
    if is_placeholder(first) {
        let stored = read(from..from + waiting.len() as u64).await?;
        for ((entry, _), stored) in waiting.iter_mut().zip(stored) {
            let stored = from_stored(stored)?;
            if stored.log_id == entry.log_id {
                *entry = stored;
            }
        }
    }

    let loaded = waiting.iter().take_while(|(entry, _)| !is_placeholder(entry)).count();
    if loaded == 0 {
        return Err(invalid("log", format_args!("the committed entry {from} is missing")));
    }
    let rest = waiting.split_off(loaded);
    Ok(std::mem::replace(waiting, rest))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::TryStreamExt;
    use model::GroupId;
    use openraft::RaftLogReader;
    use openraft::storage::RaftLogStorageExt;
    use storage::engine::sim::SimDisk;
    use tokio::sync::watch;
    use tokio::time::timeout;

    use super::*;
    use crate::log_store::LogStore;
    use crate::types::log_id;

    #[tokio::test(start_paused = true)]
    async fn a_range_is_read_when_apply_reaches_it_and_holds_bounded_bytes() {
        let (writer, reader) = storage::open(SimDisk::new(1).open(), storage::Options::default()).unwrap();
        let (applied, applied_index) = watch::channel(0);
        let mut log = LogStore::open(GroupId(1024), writer, reader).unwrap().paced_by(applied_index);
        let data = Data(Payload::append(0, vec![vec![0; READ_AHEAD_BYTES / 4].into()]));
        let entry = |index| Entry { log_id: log_id(1, index), payload: EntryPayload::Normal(data.clone()) };
        log.blocking_append((0..20).map(entry)).await.unwrap();

        assert!(timeout(Duration::from_secs(1), log.entries_stream(2..20)).await.is_err(), "entry 1 is not applied");
        applied.send_replace(1);
        let range: Vec<Entry> = log.entries_stream(2..20).await.try_collect().await.unwrap();
        assert_eq!(range.len(), 18);
        assert_eq!(range.iter().filter(|entry| !is_placeholder(entry)).count(), 4);
    }
}

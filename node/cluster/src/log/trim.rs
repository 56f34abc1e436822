//! Deletes the settled messages of a queue's log before retention would.
//! Invariant: the log start never passes an unsettled message. Compaction frees the settled messages behind one.
use std::collections::BTreeMap;

use model::GroupId;
use node_peer::peer::rejection::RemoteError;
use parking_lot::Mutex;

use super::Log;
use super::delete_records::move_log_start;
use crate::PartitionRef;

/// For compaction's next look: the offset up to which each log could not be trimmed for its unsettled messages.
pub(super) type Unfinished = Mutex<BTreeMap<GroupId, i64>>;

impl Log {
    /// Deletes the settled messages below `before` from a log that is led here.
    /// Returns by how many offsets the log start has moved.
    #[doc(hidden)]
    pub async fn trim_here(&self, log: GroupId, before: i64) -> Result<u64, RemoteError> {
        let local = self.partition_led_here(log)?;
        let known = local.raft().partition(|machine| (machine.log_start(), machine.needed_from()));
        let Some((start, Some(needed_from))) = known else { return Err(RemoteError::NotLeader) };
        if needed_from < before {
            self.0.unfinished_trims.lock().insert(log, before);
        }

        let wanted = before.min(needed_from);
        if wanted <= start {
            return Ok(0);
        }
        let partition = PartitionRef { topic: local.placement().id, index: local.placement().index };
        let moved_to = move_log_start(self, partition, wanted).await.map_err(RemoteError::failed)?;
        Ok(moved_to.abs_diff(start))
    }
}

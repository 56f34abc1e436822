//! Answers the calls that delete records with regard to the named cursors. The leader only finds the records, and apply
//! judges which of them go. Bounded: a command looks up `LOOKS_MAX` ids in cursors at most.
use model::cursor::ackset::Ranges;
use model::partition::PartitionMachine;
use model::stream::{Command, CursorRef, DeletePolicy, DeleteScope, Deletion, Id, TrimStep};

use crate::delivery::dispatch::stream_calls::Result;
use crate::delivery::page::PAGE_MAX;
use crate::delivery::{Cursors, Handle, RangeBound, TrimRequest, TrimStrategy};
use crate::rpc::streams::{CallError, Outcome};

/// The ids of one command, times the cursors of its log.
const LOOKS_MAX: usize = 4 * PAGE_MAX;
const _: () = assert!(LOOKS_MAX >= model::limits::NAMED_CURSORS_MAX);

impl Cursors {
    /// With a cursor, only the messages that it has pending are deleted, and it acknowledges them first.
    pub(crate) async fn delete_here(
        &self,
        handle: &Handle,
        cursor: Option<CursorRef>,
        ids: Vec<Id>,
        policy: DeletePolicy,
    ) -> Result<Outcome> {
        let cursors = handle.machine(|machine| machine.stream().cursor_count())?;
        let mut results = Vec::with_capacity(ids.len());
        for some in ids.chunks(LOOKS_MAX / cursors.max(1)) {
            let scope = match cursor {
                Some(which) => DeleteScope::Pending(which),
                None => DeleteScope::Records(Box::pin(self.positions(handle, some)).await?),
            };
            let command = Command::Delete(Deletion { ids: some.to_vec(), scope, policy });
            let Outcome::Deleted(each) = handle.change(command).await? else { return Err(CallError::Retry) };
            results.extend(each);
        }
        Ok(Outcome::Deleted(results))
    }

    /// As in Redis, such a trim keeps to no blocks.
    pub(crate) async fn plan_trim_here(
        &self,
        handle: &Handle,
        trim: TrimRequest,
        policy: DeletePolicy,
    ) -> Result<Outcome> {
        // A deposed leader misses acknowledgements, and would find too little.
        handle.confirm_idle().await?;
        let end = handle.machine(PartitionMachine::next_offset)?.min(trim.as_of.unwrap_or(i64::MAX));
        let (before, keep) = match trim.keep {
            TrimStrategy::Newest(count) => (end, count),
            TrimStrategy::From(id) => (self.locate(handle, RangeBound::Id(id)).await?.min(end), 0),
        };

        let whole = TrimStep { ranges: Ranges::of([(0, before)]), policy, keep, end };
        let limit = trim.limit.unwrap_or(u64::MAX);
        let plan = handle.machine(|machine| machine.stream().plan_trim(&whole, limit, machine.extent()))??;
        Ok(Outcome::TrimPlan(plan))
    }
}

//! Answers the calls that trim a stream, or delete records with regard to the named cursors. For the latter, the
//! leader only finds the records, and apply judges which of them go.
//! Bounded: a command looks up `LOOKS_MAX` ids in cursors at most.
use model::controller::topology::LogOperation;
use model::cursor::ackset::Ranges;
use model::partition::PartitionMachine;
use model::stream::{Command, CursorRef, DeletePolicy, DeleteScope, Deletion, Id, TrimStep};

use super::StreamLeader;
use crate::delivery::page::PAGE_MAX;
use crate::delivery::proposals::Result;
use crate::delivery::{RangeBound, TrimRequest, TrimStrategy};
use crate::rpc::streams::{CallError, Outcome};

/// The ids of one command, times the cursors of its log.
const LOOKS_MAX: usize = 4 * PAGE_MAX;
const _: () = assert!(LOOKS_MAX >= model::limits::NAMED_CURSORS_MAX);

impl StreamLeader {
    pub(crate) async fn trim(&self, trim: TrimRequest) -> Result<Outcome> {
        // Only a trim that ends within the applied log is the same on a deposed leader.
        let applied_end = self.log.machine(PartitionMachine::next_offset)?;
        if trim.as_of.is_none_or(|end| end > applied_end) {
            self.log.confirm_idle().await?;
        }
        let extent = self.log.machine(PartitionMachine::extent)?;
        let end = trim.as_of.map_or(extent.next, |end| end.min(extent.next));
        let wanted = match trim.keep {
            TrimStrategy::Newest(count) => {
                self.log.machine(|machine| machine.stream().back_from(end, count, machine.extent()))?
            }
            TrimStrategy::From(id) => self.locate(RangeBound::Id(id)).await?.min(end),
        };

        let limited = trim.limit.map_or(wanted, |limit| wanted.min(extent.start.saturating_add_unsigned(limit)));
        let block = i64::try_from(trim.block).unwrap_or(i64::MAX).max(1);
        let before = if limited == end { end } else { limited - limited % block };
        if before <= extent.start && self.log.context.image.borrow().allows(&self.log.queue, LogOperation::GovernTopic)
        {
            return Ok(Outcome::Changed(0));
        }
        self.log.change(Command::Trim { before }).await
    }

    /// With a cursor, only the messages that it has pending are deleted, and it acknowledges them first.
    pub(crate) async fn delete(
        &self,
        cursor: Option<CursorRef>,
        ids: Vec<Id>,
        policy: DeletePolicy,
    ) -> Result<Outcome> {
        let cursors = self.log.machine(|machine| machine.stream().cursor_count())?;
        let mut results = Vec::with_capacity(ids.len());
        for some in ids.chunks(LOOKS_MAX / cursors.max(1)) {
            let scope = match cursor {
                Some(which) => DeleteScope::Pending(which),
                None => DeleteScope::Records(Box::pin(self.positions(some)).await?),
            };
            let command = Command::Delete(Deletion { ids: some.to_vec(), scope, policy });
            let Outcome::Deleted(each) = self.log.change(command).await? else { return Err(CallError::Retry) };
            results.extend(each);
        }
        Ok(Outcome::Deleted(results))
    }

    /// As in Redis, a trim with a delete policy keeps to no blocks.
    pub(crate) async fn plan_trim(&self, trim: TrimRequest, policy: DeletePolicy) -> Result<Outcome> {
        // A deposed leader misses acknowledgements, and would find too little.
        self.log.confirm_idle().await?;
        let end = self.log.machine(PartitionMachine::next_offset)?.min(trim.as_of.unwrap_or(i64::MAX));
        let (before, keep) = match trim.keep {
            TrimStrategy::Newest(count) => (end, count),
            TrimStrategy::From(id) => (self.locate(RangeBound::Id(id)).await?.min(end), 0),
        };

        let whole = TrimStep { ranges: Ranges::of([(0, before)]), policy, keep, end };
        let limit = trim.limit.unwrap_or(u64::MAX);
        let plan = self.log.machine(|machine| machine.stream().plan_trim(&whole, limit, machine.extent()))??;
        Ok(Outcome::TrimPlan(plan))
    }
}

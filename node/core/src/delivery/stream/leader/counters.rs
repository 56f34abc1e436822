//! Reports the usage of a stream, and sets its last id and its counters.
use model::partition::PartitionMachine;
use model::stream::{Command, Head, IdRefusal, StreamRefusal, Usage};

use super::StreamLeader;
use crate::delivery::proposals::Result;
use crate::rpc::streams::{Outcome, RangeBound, ReadRange, StreamCounters};

impl StreamLeader {
    pub(crate) async fn usage(&self) -> Result<Usage> {
        let read =
            |machine: &PartitionMachine| (machine.stream().usage(machine.stable_extent()), machine.max_timestamp().0);
        let (usage, newest_ms) = self.log.confirmed(read).await?;
        // A busy stream may be trimmed before its first record can be read, so a failed read only omits the time.
        let first_ms =
            self.log.context.node_logs().timestamp_at(&self.log.local, usage.view.start).await.unwrap_or_default();
        let keys = if usage.keys.is_some() { usage.keys } else { self.index.subject_total(usage.view).await };
        let last_ms = Some(newest_ms).filter(|ms| *ms >= 0);
        let has_transactions = self.log.machine(PartitionMachine::has_transactions)?;
        Ok(Usage { keys, first_ms, last_ms, has_transactions, ..usage })
    }

    /// Sets the stream's last id and its counters (XSETID). Rejects an id below that of the newest record.
    pub(crate) async fn set_last(&self, last: StreamCounters) -> Result<Outcome> {
        let view = self.log.confirmed(|machine| machine.stream().view(machine.extent())).await?;
        let newest = ReadRange { backwards: true, ..ReadRange::tail(RangeBound::START, 1) };
        if self.read(newest).await?.entries.first().is_some_and(|top| top.position.id > last.id) {
            return Err(StreamRefusal::Id(IdRefusal::NotGreater).into());
        }

        let added = i64::try_from(last.added.unwrap_or(view.added)).unwrap_or(i64::MAX);
        let last_removed = last.removed.unwrap_or(view.last_removed);
        let head = Head { last: last.id, last_removed, added_before: added - view.next };
        self.log.change(Command::SetHead { head, checked: view.next }).await
    }
}

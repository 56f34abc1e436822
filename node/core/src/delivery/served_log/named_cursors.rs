//! The operations on a log's named cursors that consumers, readers and share groups have in common.
use model::named::Named;
use model::partition::PartitionMachine;
use model::stream::{Change, Command, Cursor, CursorRef, Receipt, Reply, Unsent};

use super::ServedLog;
use crate::delivery::proposals::Result;
use crate::rpc::streams::CallError;
use crate::rpc::subjects::{Interest, PushConsumer, Role};

impl ServedLog {
    /// If the cursor has just been closed, the next attempt says so, or finds its successor.
    pub(crate) fn with_cursor<R>(
        &self,
        which: CursorRef,
        read: impl FnOnce(&Cursor, &PartitionMachine) -> R,
    ) -> Result<R> {
        self.machine(|machine| Some(read(machine.stream().cursor_at(which)?, machine)))?.ok_or(CallError::Retry)
    }

    /// Returns the offsets of the messages that have died for their deliveries.
    pub(crate) async fn settle(&self, which: CursorRef, receipts: Vec<Receipt>) -> Result<Vec<i64>> {
        if receipts.is_empty() {
            return Ok(Vec::new());
        }
        let Reply::Claimed(dead) = self.proposals.run(Command::Change(which, Change::Settle(receipts))).await? else {
            return Err(CallError::Retry);
        };
        self.note_dead_letters(which);
        Ok(dead.messages.into_iter().map(|message| message.offset).collect())
    }

    /// After a command by which messages may have died.
    pub(crate) fn note_dead_letters(&self, which: CursorRef) {
        if self.with_cursor(which, |cursor, _| cursor.set().unresolved().next().is_some()) == Ok(true) {
            self.has_dead_letters.notify_one();
        }
    }

    /// The named cursors that have dead letters to send, if the log is led here.
    pub(crate) fn dead_letter_cursors(&self) -> Vec<CursorRef> {
        let dead_letter_cursors = self.local.raft().partition(|machine| {
            let dead = machine.stream().cursors().filter(|(_, cursor)| cursor.set().counts(0).dead_pending > 0);
            dead.map(|(which, _)| which).collect()
        });
        dead_letter_cursors.filter(|_| self.is_open()).unwrap_or_default()
    }

    /// Queues the command at once, so that no later dismissal counts these deliveries.
    pub(crate) fn release_unsent(&self, which: CursorRef, unsent: Unsent) {
        let _or_recalled = self.proposals.queue(Command::Change(which, Change::GiveBack(Named(unsent))));
    }

    /// The offer of a cursor or a reader that pushes to `subject`.
    pub(crate) fn offer(&self, name: &str, generation: u64, subject: String) -> Interest {
        let source = PushConsumer { stream: self.queue.name.clone(), cursor: name.to_owned(), generation };
        Interest { vhost: self.queue.vhost.clone(), subject, role: Role::Source(source) }
    }
}

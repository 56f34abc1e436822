//! The ack-set cursor: which messages of a log are settled, and what the others wait for. Replicated and deterministic.
//! Owns the floor, settled offsets, failures, priorities, due times, expiry and the dead-letter outbox. Only the leader
//! knows deliveries (`dispatch`). `partition/cursors` holds the cursors of a log and writes their rows.

pub mod command;
mod dispatch;
pub mod keys;
mod outbox;
mod rows;
mod set;
mod settle;
mod times;
mod view;

use std::collections::{BTreeMap, BTreeSet};

pub use command::{
    AckSetRejection, Backoff, Command, Config, CursorId, DeadLetter, Fact, Ranges, Reason, Reply, Settlement, Verdict,
};
pub use dispatch::{ConsumerId, Dispatch, Dispatched};
pub use outbox::{Dead, Inbox, Sending, Taking};
pub use rows::{Key, Row, State, Value};
pub use set::{Chunk, OffsetSet};
pub use times::{Block, Times};
pub use view::{Counts, Exception};

use crate::apply::At;
use crate::{check, limits};

/// The memory of one failure count, with its offset and its share of a tree node.
const FAILURE_BYTES: usize = 32;

/// The replicated machine of one cursor over one log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AckSet {
    config: Config,
    state: State,
    done: OffsetSet,
    failures: BTreeMap<i64, u32>,
    priorities: BTreeMap<u8, OffsetSet>,
    due: Times,
    expiry: Times,
    outbox: outbox::Outbox,
    /// See [`Command::Delivered`].
    delivered: Option<Ranges>,
    touched: BTreeSet<Key>,
    /// Bytes of the log's budget that its stream and named cursors take.
    reserved: usize,
}

impl AckSet {
    /// Applies one command at the time `at.leader_ts`, and adds the changed rows to `rows`.
    ///
    /// # Errors
    /// The command is rejected and has no effect. Each settlement of a `Settle` is accepted or rejected individually.
    pub fn apply(&mut self, at: At, command: Command, rows: &mut Vec<Row>) -> Result<Reply, AckSetRejection> {
        self.wake(at.leader_ts);
        let result = self.command(at, command);
        self.raise_floor();
        self.take_rows(rows);
        result
    }

    /// Makes settled messages ready again, and adds the changed rows to `rows`.
    pub(crate) fn revive(&mut self, offsets: &[i64], rows: &mut Vec<Row>) {
        let State { start, next, .. } = self.state;
        for offset in offsets.iter().copied().filter(|offset| (start..next).contains(offset)) {
            self.done.insert(offset, self.state.floor);
            self.done.remove(offset, offset + 1);
            self.state.floor = self.state.floor.min(offset);
        }
        self.take_rows(rows);
    }

    /// Sets the expiry time of the messages `from..to`, which were just published, and adds the changed rows to `rows`.
    pub(crate) fn expire_at(&mut self, from: i64, to: i64, time: i64, rows: &mut Vec<Row>) {
        self.expiry.insert_range(from, to, time);
        self.take_rows(rows);
    }

    /// Sets why a message is dead and how often it has failed, if its dead letter has yet to leave.
    pub(crate) fn explain(&mut self, offset: i64, reason: Reason, failures: u32, rows: &mut Vec<Row>) {
        let Some(dead) = self.outbox.dead.get_mut(&offset) else { return };
        dead.reason = reason;
        dead.failures = failures;
        self.touched.insert(Key::Dead(offset));
        self.take_rows(rows);
    }

    /// The record of [`Command::Delivered`], while a leadership transfer is in progress.
    pub fn delivered(&self) -> Option<&Ranges> {
        self.delivered.as_ref()
    }

    pub(crate) fn reserve(&mut self, bytes: usize) {
        self.reserved = bytes;
    }

    fn command(&mut self, at: At, command: Command) -> Result<Reply, AckSetRejection> {
        let changed = match command {
            Command::Publish { next, facts } => self.publish(at, next, &facts)?,
            Command::Settle(settlements) => {
                let each = settlements.iter().map(|settlement| self.settle(at, settlement));
                return Ok(Reply::Settled(each.collect()));
            }
            Command::Resolve { offset, targets } => return self.resolve(at, offset, &targets).map(Reply::Resolved),
            Command::Sent { target, through } => self.sent(target, through)?,
            Command::ForgetTarget(target) => self.forget_target(target),
            Command::Purge { to, keep } => self.purge(to, &keep)?,
            Command::Seek { to } => self.seek(to)?,
            Command::LogStart(start) => self.move_start(start)?,
            Command::Configure(config) => {
                self.config = config;
                0
            }
            Command::Delivered(ranges) => {
                self.delivered = ranges;
                self.touched.insert(Key::Delivered);
                0
            }
        };
        Ok(Reply::Changed(changed))
    }

    /// Drops due times that have passed, to free memory.
    /// Delivery does not depend on this: it compares due times with the clock.
    fn wake(&mut self, leader_ts: i64) {
        for offset in self.due.reached(leader_ts, limits::CURSOR_WAKE_PER_APPLY_MAX) {
            self.due.remove(offset, offset + 1);
        }
    }

    /// Raises the floor over the settled offsets that adjoin it.
    fn raise_floor(&mut self) {
        let before = self.state.floor;
        while let Some((_, end)) = self.done.next_run(self.state.floor).filter(|(from, _)| *from == self.state.floor) {
            self.done.remove(self.state.floor, end);
            self.state.floor = end;
        }
        let State { floor, next, .. } = self.state;
        check!(before <= floor && floor <= next, CursorFloor, "{before} -> {floor} of {next}");
    }
}

#[cfg(test)]
pub(crate) mod tests;

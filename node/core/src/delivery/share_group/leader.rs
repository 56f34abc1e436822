//! Serves the consumers of share groups, who hold their messages only for as long as this leader leads.
//! Invariant: the loop of turns recalls what earlier consumers hold before it proposes anything else.
pub(crate) mod plan;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use model::cursor::ackset::AckSetRefusal;
use model::named::Named;
use model::partition::PartitionMachine;
use model::stream::{Acknowledge, Acknowledgement, Change, Command, CursorRef, Id, StreamRefusal, Unsent};

use crate::delivery::consumer::leader::pull::retired;
use crate::delivery::dispatch::stream_calls::Result;
use crate::delivery::page::PAGE_MAX;
use crate::delivery::proposals::Taken;
use crate::delivery::{AcquireRequest, Acquired, ByteLimit, Cursors, Handle, TakeRequest};
use crate::rpc::streams::{CallError, Ticket};

/// The ranges of one acknowledgement: more than a consumer holds.
const ACKNOWLEDGED_MAX: usize = 4 * PAGE_MAX;
/// The takes of one acquisition that only skip offsets or read keys. The consumer's next turn goes on from there.
const TAKES_MAX: usize = 16;

/// The commands that free what the consumers of share groups hold.
pub(crate) fn recalls(machine: &PartitionMachine) -> Vec<Command> {
    // Each turn of every log asks.
    if machine.stream().own_cursor_count() == machine.stream().cursor_count() {
        return Vec::new();
    }
    let shared = machine.stream().cursors().filter(|(_, cursor)| cursor.share().is_some());
    let held = shared.filter(|(_, cursor)| cursor.consumers().next().is_some());
    held.map(|(which, _)| Command::Change(which, Change::Recall)).collect()
}

impl Handle {
    /// Asks no quorum: a deposed leader commits nothing, and a consumer that gets nothing asks again.
    pub(crate) fn find_share(&self, name: &str) -> Result<CursorRef> {
        if !self.is_open() || self.has_expired() {
            return Err(CallError::Retry);
        }
        let found = self.machine(|machine| match machine.stream().cursor(name) {
            Some((which, cursor)) if cursor.share().is_some() => Ok(which),
            None if machine.stream().reader(name).is_none() => Err(StreamRefusal::NoCursor),
            _ => Err(StreamRefusal::Exists),
        })?;
        Ok(found?)
    }

    /// Has the loop take a turn, so that the recall comes even if no consumer does.
    pub(crate) async fn await_recall(&self) -> Result<()> {
        if self.machine(recalls)?.is_empty() { Ok(()) } else { self.of_named.turns.pass().await }
    }

    pub(crate) async fn acknowledge_held(
        &self,
        which: CursorRef,
        consumer: &str,
        ranges: Vec<Acknowledgement>,
    ) -> Result<()> {
        if ranges.is_empty() {
            return Ok(());
        }
        if ranges.len() > ACKNOWLEDGED_MAX {
            return Err(StreamRefusal::Invalid(AckSetRefusal::TooMany).into());
        }
        if !self.of_named.turns.has_room_for(ranges.len()) {
            return Err(CallError::Retry);
        }

        let acknowledge = Acknowledge { consumer: consumer.to_owned(), ranges };
        self.of_named.turns.run(Command::Change(which, Change::Acknowledge(acknowledge))).await?;
        self.note_letters(which);
        Ok(())
    }

    /// Queues the command at once, so that no later dismissal counts these deliveries.
    pub(crate) fn give_back(&self, which: CursorRef, unsent: Unsent) {
        let _or_recalled = self.of_named.turns.queue(Command::Change(which, Change::GiveBack(Named(unsent))));
    }

    pub(crate) fn give_back_held(&self, which: CursorRef, consumer: &str, now_ms: i64) {
        let tokens = self.named(which, |cursor, _| {
            let owners = cursor.owners(Some(consumer), Id::ZERO).map(|(_, owner)| owner);
            let held = owners.filter(|owner| cursor.lease(owner.offset).is_some_and(|lease| now_ms < lease.due_ms));
            held.map(|owner| owner.token).collect::<BTreeSet<u64>>()
        });
        for token in tokens.unwrap_or_default() {
            self.give_back(which, Unsent { token, from: 0 });
        }
    }

    /// Writes nothing for a consumer that owns nothing.
    pub(crate) fn dismiss(self: Arc<Self>, which: CursorRef, consumer: &str) -> BoxFuture<'static, Result<()>> {
        if self.named(which, |cursor, _| cursor.has_consumer(consumer)) == Ok(false) {
            return Box::pin(ready(Ok(())));
        }
        let dismissed = self.of_named.turns.queue(Command::Change(which, Change::Dismiss(consumer.to_owned())));
        Box::pin(async move { dismissed.await.map(|_| self.note_letters(which)) })
    }
}

impl Cursors {
    /// Cuts the batches here, so that no turn waits for that.
    pub(crate) async fn acquire_here(
        &self,
        handle: &Handle,
        which: CursorRef,
        consumer: &str,
        wanted: AcquireRequest<'_>,
        token: u64,
        ticket: Option<Ticket>,
    ) -> Result<Acquired> {
        // Spent messages count as due, and would give the line turn after turn until the next round of maintenance.
        let now_ms = self.clock().wall_ms();
        let spent = handle.named(which, |cursor, machine| retired(cursor, machine, now_ms, PAGE_MAX))?;
        handle.settle(which, spent).await?;

        let fit = Some(ByteLimit { bytes: wanted.bytes, overhead: 0, is_strict: !wanted.at_least_one });
        for _ in 0..TAKES_MAX {
            let take = TakeRequest { consumer: consumer.to_owned(), count: wanted.count.clamp(1, PAGE_MAX) };
            let Taken { page, acquired } =
                handle.of_named.turns.take(which, take, fit, token, ticket, wanted.is_exact).await?;
            if !acquired.ranges.is_empty() {
                let batches: Vec<Bytes> = acquired.batches.iter().map(|batch| batch.bytes.clone()).collect();
                handle.local.traffic().note_fetched(&batches, acquired.count());
                handle.of_named.records_read.fetch_add(acquired.count() as u64, Ordering::Relaxed);
                return Ok(acquired.cut());
            }
            if page.left == 0 {
                break;
            }
        }
        Ok(Acquired::default())
    }
}

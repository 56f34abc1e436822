//! The gateway's side of cursors with leases. The leader keeps their times and their pending messages, so a door only
//! pulls and settles.
use std::time::Duration;

use model::cursor::ackset::Ranges;
use model::level::Level;
use model::named::Named;
use model::stream::{Receipt, Rules, StreamRefusal};
use tokio::time::sleep;

use super::ConsumerGateway;
use crate::access::{Permit, Read};
use crate::delivery::page::PAGE_MAX;
use crate::delivery::stream::gateway::{StreamError, unexpected};
use crate::delivery::{ByteLimit, CursorStart, Handover, Leased, NamedCursor, Page, TakeRequest, Waiter};
use crate::rpc::streams::{Call, CursorCall, Outcome, Pull};

/// The least and the most time between two calls that only keep a cursor in use.
const USE_INTERVAL_MS_MIN: i64 = 20;
const USE_INTERVAL_MS_MAX: i64 = 1_000;

impl ConsumerGateway {
    /// Creates the cursor with rules, unless one of its name exists. From storage level 5 on, the log refuses it if it
    /// has `consumers_max` cursors with leases already.
    pub async fn open_with(
        &self,
        cursor: &Permit<Read, NamedCursor>,
        from: CursorStart,
        mut rules: Rules,
        consumers_max: Option<u64>,
    ) -> Result<(), StreamError> {
        let is_judged = self.streams.context().image.borrow().require(Level::V5).is_ok();
        if let Some(leases) = &mut rules.leases {
            if leases.paused_until_ms.is_some() {
                self.streams.context().image.borrow().require(Level::V5)?;
            }
            leases.consumers_max = consumers_max.filter(|_| is_judged);
        }

        let open = Call::OpenWith { name: cursor.name.clone(), token: rand::random(), from, rules: Named(rules) };
        self.streams.change(&cursor.stream, open).await.map(drop)
    }

    /// Replaces the rules of the cursor that was generation at this index. Those that people set by name must come from
    /// [`Self::with_changes`], or from the cursor.
    pub async fn replace_rules(
        &self,
        cursor: &Permit<Read, NamedCursor>,
        generation: u64,
        rules: Rules,
    ) -> Result<(), StreamError> {
        self.streams
            .change(&cursor.stream, cursor.call(CursorCall::SetRules { generation, rules: Named(rules) }))
            .await
            .map(drop)
    }

    /// Has the cursor of this generation hand out nothing before a time, in ms since 1970. `None` resumes it.
    pub(crate) async fn pause(
        &self,
        cursor: &Permit<Read, NamedCursor>,
        generation: u64,
        until_ms: Option<i64>,
    ) -> Result<(), StreamError> {
        self.streams.context().image.borrow().require(Level::V5)?;
        self.streams.change(&cursor.stream, cursor.call(CursorCall::Pause { generation, until_ms })).await.map(drop)
    }

    /// Passes over the unread messages in these ascending ranges of offsets.
    pub async fn skip(&self, cursor: &Permit<Read, NamedCursor>, ranges: &[(i64, i64)]) -> Result<(), StreamError> {
        for some in ranges.chunks(PAGE_MAX) {
            self.streams
                .change(&cursor.stream, cursor.call(CursorCall::Skip(Ranges::of(some.iter().copied()))))
                .await?;
        }
        Ok(())
    }

    /// As [`Self::take_as_waiter`], with the messages that are due before the unread ones. The page may be empty though
    /// more is left. `note` is the [digest](crate::delivery::digest) of the note by which the caller will deliver.
    pub async fn pull(
        &self,
        cursor: &Permit<Read, NamedCursor>,
        take: TakeRequest,
        fit: ByteLimit,
        note: u128,
        waiter: Option<&Waiter>,
        handover: &Handover,
    ) -> Result<(Page, Leased), StreamError> {
        let token = rand::random();
        let pull = Pull { take, fit, note };
        let call = match waiter.and_then(|waiter| waiter.begin_take(pull.take.count)) {
            Some(waiter_id) => CursorCall::PullOrWait { pull, token, waiter_id },
            None => CursorCall::Pull { pull, token },
        };
        match handover.call(cursor, token, call).await? {
            (Outcome::Pulled(packed, leased), parts) => {
                if let Some(waiter) = waiter {
                    waiter.end_take(packed.records.len());
                }
                Ok((Page::unpack(packed, &parts), leased))
            }
            (other, _) => Err(unexpected(&other)),
        }
    }

    /// Keeps a cursor that has this time to expire in use, while its slow consumer neither takes nor waits in line.
    /// Returns only once the cursor is gone. Writes nothing; cancel safe.
    pub async fn prevent_expiry(&self, cursor: &Permit<Read, NamedCursor>, expires_ms: Option<i64>) -> StreamError {
        let interval_ms = (expires_ms.unwrap_or(i64::MAX) / 4).clamp(USE_INTERVAL_MS_MIN, USE_INTERVAL_MS_MAX);
        loop {
            sleep(Duration::from_millis(interval_ms.unsigned_abs())).await;
            if let Err(gone) = self.note_in_use(cursor).await {
                return gone;
            }
        }
    }

    /// One step of [`Self::prevent_expiry`]. Fails only if the cursor is gone.
    pub async fn note_in_use(&self, cursor: &Permit<Read, NamedCursor>) -> Result<(), StreamError> {
        match Box::pin(self.streams.call(&cursor.stream, cursor.call(CursorCall::Settle(Vec::new())))).await {
            Ok(_) | Err(StreamError::Unavailable(_)) => Ok(()),
            Err(gone) => Err(gone),
        }
    }

    /// Returns once the verdicts are committed.
    pub async fn settle_leases(
        &self,
        cursor: &Permit<Read, NamedCursor>,
        receipts: &[Receipt],
    ) -> Result<(), StreamError> {
        for some in receipts.chunks(PAGE_MAX) {
            self.streams.call(&cursor.stream, cursor.call(CursorCall::Settle(some.to_vec()))).await?;
        }
        Ok(())
    }

    /// As [`Self::settle_leases`], but fails rather than settle the messages of a later cursor of the same name. A
    /// leader at storage level 4 may not know that call, so there the gateway looks first.
    pub async fn settle_generation(
        &self,
        cursor: &Permit<Read, NamedCursor>,
        generation: u64,
        receipts: &[Receipt],
    ) -> Result<(), StreamError> {
        let is_known = self.streams.context().image().require(Level::V5).is_ok();
        for some in receipts.chunks(PAGE_MAX) {
            let call = if is_known {
                CursorCall::SettleGeneration { generation, receipts: some.to_vec() }
            } else if self.view_of(cursor).await?.generation == generation {
                CursorCall::Settle(some.to_vec())
            } else {
                return Err(StreamRefusal::NoCursor.into());
            };
            self.streams.call(&cursor.stream, cursor.call(call)).await?;
        }
        Ok(())
    }
}

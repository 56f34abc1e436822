//! Serves a share fetch: queues takes for the proposer until one acquires records. `plan` chooses the records.
use std::sync::atomic::Ordering;

use bytes::Bytes;
use model::stream::CursorRef;

use super::ShareGroupLeader;
use crate::delivery::leases::retired;
use crate::delivery::page::PAGE_MAX;
use crate::delivery::proposals::{Result, TakeResult};
use crate::delivery::{Acquired, Handover, Waiter};
use crate::rpc::streams::{ByteLimit, TakeRequest, WaiterId};

/// The takes of one acquisition that only skip offsets or read keys. The consumer's next turn goes on from there.
const TAKES_MAX: usize = 16;

/// What a consumer asks for.
#[derive(Clone, Copy)]
pub struct AcquireRequest<'a> {
    /// The most records. Unless `is_exact`, the rest of the last batch is acquired too, even beyond the cursor's limit
    /// of pending messages.
    pub count: usize,
    pub is_exact: bool,
    /// The most bytes of batches. With `at_least_one`, the first batch passes whatever its size.
    pub bytes: usize,
    pub at_least_one: bool,
    /// One that does not want the rest, for all attempts of a request. After an attempt that has acquired nothing,
    /// `WaitQueueGateway::await_wake_up` waits for unread or due records, and for freed locks.
    pub waiter: &'a Waiter,
    /// Gives the records back uncounted, unless it is told that they are sent. Drop it before a dismissal.
    pub handover: &'a Handover,
}

impl ShareGroupLeader {
    pub(crate) async fn acquire(
        &self,
        which: CursorRef,
        consumer: &str,
        wanted: AcquireRequest<'_>,
    ) -> Result<Acquired> {
        let token = rand::random();
        let waiter_id = wanted.waiter.begin_take(wanted.count);
        wanted.handover.note_acquisition(token, self.log.clone(), which);
        let acquired = self.take_batches(which, consumer, wanted, token, waiter_id).await?;

        wanted.waiter.end_take(acquired.count());
        if acquired.ranges.is_empty() {
            wanted.handover.forget_acquisition(token);
        }
        Ok(acquired)
    }

    /// Cuts the batches here, so that no turn waits for that.
    async fn take_batches(
        &self,
        which: CursorRef,
        consumer: &str,
        wanted: AcquireRequest<'_>,
        token: u64,
        waiter_id: Option<WaiterId>,
    ) -> Result<Acquired> {
        // Spent messages count as due, and would give the line turn after turn until the next round of maintenance.
        let now_ms = self.log.wall_ms();
        let exhausted = self.log.with_cursor(which, |cursor, machine| retired(cursor, machine, now_ms, PAGE_MAX))?;
        self.log.settle(which, exhausted).await?;

        let fit = Some(ByteLimit { bytes: wanted.bytes, overhead: 0, is_strict: !wanted.at_least_one });
        for _ in 0..TAKES_MAX {
            let take = TakeRequest { consumer: consumer.to_owned(), count: wanted.count.clamp(1, PAGE_MAX) };
            let TakeResult { page, acquired } =
                self.log.proposals.take(which, take, fit, token, waiter_id, wanted.is_exact).await?;
            if !acquired.ranges.is_empty() {
                let batches: Vec<Bytes> = acquired.batches.iter().map(|batch| batch.bytes.clone()).collect();
                self.log.local.traffic().note_fetched(&batches, acquired.count());
                self.log.records_read.fetch_add(acquired.count() as u64, Ordering::Relaxed);
                return Ok(acquired.cut());
            }
            if page.left == 0 {
                break;
            }
        }
        Ok(Acquired::default())
    }
}

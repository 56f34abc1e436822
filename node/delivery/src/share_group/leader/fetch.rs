//! Serves a ShareFetch: queues takes for the proposer until one acquires records or nothing is left to examine.
//! `plan.rs` chooses the records.
use std::sync::atomic::Ordering;

use bytes::Bytes;
use model::stream::CursorRef;
use node_cluster::log::without_removed;
use node_peer::rpc::streams::{ByteLimit, CallError, TakeRequest, WaiterId};

use super::ShareGroupLeader;
use crate::excerpts::cache::LogVersion;
use crate::leases::retired;
use crate::page::PAGE_MAX;
use crate::proposals::{Result, TakeResult};
use crate::{Acquired, Handover, Waiter};

/// The maximum number of takes per acquisition. A take may acquire nothing because it only skips offsets or reads
/// ordering keys; after this many, the search continues at the consumer's next wake-up.
const TAKES_MAX: usize = 16;

/// The parameters of a ShareFetch for one partition.
#[derive(Clone, Copy)]
pub struct AcquireRequest<'a> {
    /// The maximum number of records. Unless `is_exact` is set, the rest of the last record batch is acquired too, even
    /// beyond the cursor's limit on pending messages.
    pub count: usize,
    pub is_exact: bool,
    /// The maximum total size of the record batches. With `at_least_one`, the first batch may exceed this limit.
    pub bytes: usize,
    pub at_least_one: bool,
    /// The consumer's entry in the wait queue. Create it with `wants_rest` set to false, and reuse it for all attempts
    /// of one ShareFetch. After an empty attempt, pass it to `WaitQueueGateway::await_wake_up` to wait for unread
    /// records, redeliveries or freed locks.
    pub waiter: &'a Waiter,
    /// The guard that releases the acquired records, without counting the delivery, unless they are marked as sent.
    /// Drop the guard before calling `ShareGroupGateway::dismiss`, which would count the delivery.
    pub handover: &'a Handover,
}

impl ShareGroupLeader {
    /// Locks available records for `consumer` and returns them after the commit. Does not wait for new records.
    pub(crate) async fn acquire(
        &self,
        which: CursorRef,
        consumer: &str,
        wanted: AcquireRequest<'_>,
    ) -> Result<Acquired> {
        let token = rand::random();
        let waiter_id = wanted.waiter.begin_take(wanted.count);
        // Register the token before the take, so that the records are released even if this future is canceled.
        wanted.handover.note_acquisition(token, self.log.clone(), which);
        let acquired = self.take_batches(which, consumer, wanted, token, waiter_id).await?;

        wanted.waiter.end_take(acquired.count());
        if acquired.ranges.is_empty() {
            wanted.handover.forget_acquisition(token);
        }
        Ok(acquired)
    }

    /// Runs up to `TAKES_MAX` takes until one acquires records. Unacquired and removed records are cut from the batches
    /// here, in the request's task, so that the proposer does not wait for that work.
    async fn take_batches(
        &self,
        which: CursorRef,
        consumer: &str,
        wanted: AcquireRequest<'_>,
        token: u64,
        waiter_id: WaiterId,
    ) -> Result<Acquired> {
        // Retire the messages that have reached the delivery limit. They count as due, and would otherwise keep waking
        // waiters until the next round of maintenance.
        let now_ms = self.log.wall_ms();
        let exhausted = self.log.with_cursor(which, |cursor, machine| retired(cursor, machine, now_ms, PAGE_MAX))?;
        self.log.settle(which, exhausted).await?;

        let fit = Some(ByteLimit { bytes: wanted.bytes, overhead: 0, is_strict: !wanted.at_least_one });
        for _ in 0..TAKES_MAX {
            let version = LogVersion::of(&self.log.local);
            let take = TakeRequest { consumer: consumer.to_owned(), count: wanted.count.clamp(1, PAGE_MAX) };
            let TakeResult { page, acquired } =
                self.log.proposals.take(which, take, fit, token, Some(waiter_id), wanted.is_exact).await?;
            if !acquired.ranges.is_empty() {
                let batches: Vec<Bytes> = acquired.batches.iter().map(|batch| batch.bytes.clone()).collect();
                self.log.local.traffic().note_fetched(&batches, acquired.count());
                self.log.records_read.fetch_add(acquired.count() as u64, Ordering::Relaxed);
                let records = self.log.context.records();
                let Acquired { batches, ranges } =
                    acquired.cut(|stored, offsets| records.thinned(&version, stored, offsets));
                let batches = without_removed(&self.log.local, batches).map_err(|_| CallError::Retry)?;
                return Ok(Acquired { batches, ranges });
            }
            if page.left == 0 {
                break;
            }
        }
        Ok(Acquired::default())
    }
}

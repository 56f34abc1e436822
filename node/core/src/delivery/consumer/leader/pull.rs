//! Answers the pulls of a cursor with leases, and the takes of a consumer group. Before a pull the leader runs unread
//! records through the cursor's filter, and retires the due messages that cannot be delivered again.
use std::time::Duration;

use bytes::Bytes;
use model::stream::{CursorRef, StreamRefusal};
use tokio::time::Instant;

use super::ConsumerLeader;
use crate::delivery::consumer::filter::FILTER_TIMEOUT;
use crate::delivery::leases::retired;
use crate::delivery::page::PAGE_MAX;
use crate::delivery::proposals::Result;
use crate::delivery::{ByteLimit, DeliveryNumbers, Leased, Page, PullError, StreamEntry, TakeRequest, digest};
use crate::rpc::streams::{CallError, Outcome, Packed, Pull, WaiterId};

/// The due messages that a pull looks at, unless it asks for more.
const RETIRED_MIN: usize = 64;
/// The pause of a take that is to be repeated because other consumers have yet to take their shares.
const ALLOTMENT_DELAY: Duration = Duration::from_millis(2);

impl ConsumerLeader {
    pub(super) async fn pull(
        &self,
        which: CursorRef,
        pull: Pull,
        token: u64,
        waiter_id: Option<WaiterId>,
    ) -> Result<(Outcome, Vec<Bytes>)> {
        let Pull { take, fit, note } = pull;
        let now_ms = self.log.wall_ms();
        let (is_as_known, retired) = self.log.with_cursor(which, |cursor, machine| {
            let leases = cursor.rules().consumer_leases();
            let is_as_known = leases.is_some_and(|leases| digest(&[leases.protocol_config.as_bytes()]) == note);
            // A repeated pull must get the messages of its first attempt.
            let count = if cursor.knows(token) { 0 } else { take.count.clamp(RETIRED_MIN, PAGE_MAX) };
            (is_as_known, retired(cursor, machine, now_ms, count))
        })?;
        if !is_as_known {
            return Err(PullError::Reconfigured.into());
        }

        let has_retired = !retired.is_empty();
        let dead = self.log.settle(which, retired).await?;
        // The first attempt of a repeated pull may have been committed meanwhile.
        if has_retired && !self.log.with_cursor(which, |cursor, _| cursor.knows(token))? {
            let leased = Leased { dead, ..Leased::default() };
            return Ok((Outcome::Pulled(Packed { left: 1, ..Packed::default() }, leased), Vec::new()));
        }

        let wanted = take.count.min(PAGE_MAX) as u64;
        let end = match self.filters.apply_filter(which, wanted, Instant::now() + FILTER_TIMEOUT).await {
            // Only delivering the due messages again can make room.
            Err(CallError::Refused(StreamRefusal::LogFull | StreamRefusal::CursorFull)) => i64::MAX,
            end => end?,
        };
        let mut page = self.take(which, take, Some(fit), token, waiter_id).await?;
        let mut leased = self.log.with_cursor(which, |cursor, machine| {
            let delivery = |entry: &StreamEntry| {
                let offset = entry.position.offset;
                Some(DeliveryNumbers {
                    count: cursor.leased(offset)?.1.deliveries,
                    sequence: cursor.lease(offset)?.sequence,
                })
            };
            // An acknowledgement of an earlier delivery may have come meanwhile.
            page.entries.retain(|entry| delivery(entry).is_some());
            let deliveries = page.entries.iter().filter_map(delivery).collect();
            let unread = cursor.unread_before(end, machine.stream(), machine.stable_extent());
            Leased { deliveries, unread, dead }
        })?;
        // A take that has left nothing ends a listing, or a busy writer would keep it going for ever.
        if leased.unread == 0 && page.left > 0 {
            leased.unread = Box::pin(self.filters.unread_matches(which, end)).await?;
        }
        let (packed, parts) = page.pack();
        Ok((Outcome::Pulled(packed, leased), parts))
    }

    /// The confirmation of an empty take is awaited here, so that it holds up no turn.
    pub(super) async fn take(
        &self,
        which: CursorRef,
        take: TakeRequest,
        fit: Option<ByteLimit>,
        token: u64,
        waiter_id: Option<WaiterId>,
    ) -> Result<Page> {
        let page = self.log.proposals.take(which, take, fit, token, waiter_id, true).await?.page;
        if page.entries.is_empty() && page.left == 0 {
            self.log.confirm_idle().await?;
        } else if page.entries.is_empty() && waiter_id.is_none() && self.wait_queues.is_awaited(which) {
            tokio::time::sleep(ALLOTMENT_DELAY).await;
        }
        Ok(page)
    }
}

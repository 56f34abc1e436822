//! Removes the records of a stream that are older than its rules allow, but for those that never expire.
//! Invariant: a leader looks at a record that never expires once, so the cost of a round does not grow with them.
use std::ops::Range;
use std::time::Duration;

use model::cursor::ackset::Ranges;
use model::limits::EXPIRED_PER_APPLY_MAX;
use model::partition::PartitionMachine;
use model::stream::Command;
use tokio::time::Instant;

use super::StreamLeader;
use crate::delivery::RangeBound;
use crate::delivery::proposals::Result;
use crate::rpc::streams::CallError;

/// How long one call removes records singly, since a client's request may wait for it.
const EVICTION_TIMEOUT: Duration = Duration::from_millis(250);

impl StreamLeader {
    /// Returns the ms until the oldest record that stays will be too old; `i64::MAX` if there is none to wait for.
    pub(crate) async fn trim_by_age(&self) -> Result<i64> {
        let age_ms =
            self.log.context.image.borrow().subject_stream(&self.log.queue).and_then(|stream| stream.limits.age_ms);
        let is_loading = self.log.machine(|machine| machine.stream().is_loading())?;
        let Some(age_ms) = age_ms.filter(|_| !is_loading) else { return Ok(i64::MAX) };
        let start = self.log.machine(PartitionMachine::log_start)?;
        let from = start.max(self.cache.lock().aged_below);
        let Some(oldest_ms) =
            self.log.context.node_logs().timestamp_at(&self.log.local, from).await.map_err(|_| CallError::Retry)?
        else {
            return Ok(i64::MAX);
        };
        let kept_ms = self.log.wall_ms().saturating_sub(age_ms);
        if oldest_ms >= kept_ms {
            return Ok(oldest_ms - kept_ms + 1);
        }

        let needed = self.log.machine(|machine| machine.needed_from())?.unwrap_or(i64::MAX);
        let before = self.locate(RangeBound::TimeMs(kept_ms)).await?.min(needed);
        if before <= from {
            return Ok(i64::MAX);
        }
        let is_plain_prefix = self.log.machine(|machine| {
            let stream = machine.stream();
            stream.limits().marker_ttl_ms.is_none() && stream.never_expiring(start..before).next().is_none()
        })?;
        if is_plain_prefix {
            self.log.proposals.run(Command::Trim { before }).await?;
        } else {
            Box::pin(self.evict_aged(from..before)).await?;
        }
        Ok(0)
    }

    /// Removes the first records of `aged` that may expire, behind their markers.
    async fn evict_aged(&self, mut aged: Range<i64>) -> Result<()> {
        let until = Instant::now() + EVICTION_TIMEOUT;
        while !aged.is_empty() && Instant::now() < until {
            let (expiring, end) = self.log.machine(|machine| first_expiring(machine, &aged))?;
            let _alone = self.write_markers(&expiring).await?;
            if !expiring.is_empty() {
                let ranges = Ranges::of(expiring.iter().map(|offset| (*offset, offset + 1)));
                self.log.proposals.run(Command::Evict(ranges)).await?;
            }

            aged.start = end;
            let mut cache = self.cache.lock();
            cache.aged_below = cache.aged_below.max(end);
        }
        Ok(())
    }
}

/// The offsets of the records that may expire in a bounded first part of `aged`, and the end of that part.
fn first_expiring(machine: &PartitionMachine, aged: &Range<i64>) -> (Vec<i64>, i64) {
    let stream = machine.stream();
    let mut present = stream.present(aged.start.max(machine.log_start()), aged.end).flat_map(|(from, to)| from..to);
    let may_expire = |offset: &i64| stream.never_expiring(*offset..offset + 1).next().is_none();
    let expiring = present.by_ref().take(EXPIRED_PER_APPLY_MAX).filter(may_expire).collect();
    (expiring, present.next().unwrap_or(aged.end))
}

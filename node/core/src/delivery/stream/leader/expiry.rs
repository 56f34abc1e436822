//! The leader's side of deadlines: reads them, proposes the expiry of those that are due, and deletes an expired log.
//! Invariant: nothing expires before its whole TTL has passed on this node's monotonic clock, unless the cluster's
//! clock is `OVERDUE_MS` past its deadline. A log without deadlines wakes nothing here.
use std::sync::Arc;
use std::time::Duration;

use model::limits::EXPIRED_PER_APPLY_MAX;
use model::named::Report;
use model::planted::{self, Bug};
use model::stream::{Command, DeadlineCommand, Expiring};
use tokio::time::{sleep, timeout};

use super::StreamLeader;
use crate::delivery::proposals::Result;
use crate::delivery::{Lifetime, Topology};
use crate::rpc::streams::{CallError, Outcome};

/// Two clocks may each be a minute from the majority's unnoticed. This rule ends the deadlines that a replica counts
/// from its start, or from a snapshot.
const OVERDUE_MS: i64 = 120_000;
/// The least time between two expiries, unless the first is full.
const BATCH_INTERVAL: Duration = Duration::from_millis(10);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The most time between two looks at a log with deadlines, since the wall clock may be set.
const PAUSE_MS_MAX: i64 = 60_000;

impl StreamLeader {
    /// Never returns. Runs at each replica, and acts at the leader.
    pub(crate) async fn run_expiry(&self, topology: Arc<dyn Topology>) {
        let raft = self.log.local.raft();
        let mut news = self.log.local.news();
        loop {
            news.mark_unchanged();
            let has_expired = self.log.has_expired();
            let wait_ms = if has_expired { Some(0) } else { raft.deadlines(|all| all.until_due(self.overdue_ms())) };

            match wait_ms {
                None => raft.deadline_news().await,
                Some(ms @ 1..) => {
                    let pause = Duration::from_millis(ms.min(PAUSE_MS_MAX).unsigned_abs());
                    let _or_due = timeout(pause, raft.deadline_news()).await;
                }
                Some(_) if !raft.knows_end() => {
                    let _the_handle_has_the_sender = news.changed().await;
                }
                // The keeper ends this loop once the image lacks the log.
                Some(_) if has_expired => {
                    topology.delete(self.log.queue.clone()).await;
                    sleep(RETRY_DELAY).await;
                }
                Some(_) => sleep(Box::pin(self.expire_due()).await.unwrap_or(RETRY_DELAY)).await,
            }
        }
    }

    /// The deadlines up to this time are due, whenever this replica has applied them.
    fn overdue_ms(&self) -> i64 {
        self.log.wall_ms().saturating_sub(if planted::is(Bug::ExpiryTrustsClock) { 0 } else { OVERDUE_MS })
    }

    /// Returns when the next batch may follow.
    async fn expire_due(&self) -> Result<Duration> {
        let due = self.log.local.raft().deadlines(|all| all.due(self.overdue_ms(), EXPIRED_PER_APPLY_MAX));
        if due.is_empty() {
            return Ok(Duration::ZERO);
        }

        let is_full = due.len() == EXPIRED_PER_APPLY_MAX;
        let _alone = self.write_due_markers(&due).await?;
        self.log.change(Command::Deadline(DeadlineCommand::Expire(due))).await?;
        Ok(if is_full || self.log.has_expired() { Duration::ZERO } else { BATCH_INTERVAL })
    }

    pub(crate) async fn lifetime(&self, of: Expiring) -> Result<Outcome> {
        self.log.confirm().await?;
        Ok(Outcome::Lifetime(Report(self.lifetime_now(of)?)))
    }

    /// As this replica has it; `None` if the record is gone, or the log has expired.
    pub(super) fn lifetime_now(&self, of: Expiring) -> Result<Option<Lifetime>> {
        let (is_alive, deadline) = self
            .log
            .machine(|machine| (machine.stream().is_alive(of, machine.extent()), machine.stream().deadline(of)))?;
        let Some(deadline) = deadline.filter(|_| is_alive) else { return Ok(is_alive.then(Lifetime::default)) };

        let left_ms = self.log.local.raft().deadlines(|all| all.left(deadline.generation, self.log.wall_ms()));
        // An entry between the two reads may have replaced the deadline.
        if left_ms.is_none() && deadline.ttl_ms.is_some() {
            return Err(CallError::Retry);
        }
        let left_ms = left_ms.min(deadline.ttl_ms);
        Ok(Some(Lifetime { generation: deadline.generation, at_ms: deadline.at_ms(), left_ms }))
    }
}

//! Serves the long polls with which gateways wait for new records, or for a named cursor to have a message to deliver.
//! A poll writes nothing to the log.
use std::time::Duration;

use model::partition::PartitionMachine;
use model::stream::StreamRejection;
use node_base::rpc::streams::{CallError, Outcome, ReadWatermark};
use tokio::time::timeout;

use super::StreamLeader;
use crate::leases::until_due;
use crate::proposals::Result;
use crate::served_log::POLL_TIMEOUT;

impl StreamLeader {
    /// Waits up to `POLL_TIMEOUT`, and returns `Woken(true)` if the gateway should request messages again.
    ///
    /// Without `cursor`, the wait ends when the last stable offset passes `seen`. With `cursor`, it ends when a message
    /// is due for redelivery, or when the cursor has credit and unread messages and a Raft entry has been applied since
    /// `seen`.
    pub(crate) async fn wait(&self, cursor: Option<&str>, seen: ReadWatermark) -> Result<Outcome> {
        // Yields the time until the next check: zero to wake the gateway now, or `None` if the cursor is missing.
        let until_news = |machine: &PartitionMachine| {
            let Some(name) = cursor else {
                return Some(if machine.last_stable_offset() > seen.next { Duration::ZERO } else { POLL_TIMEOUT });
            };
            let (_, cursor) = machine.stream().cursor(name)?;
            let has_unread = cursor.credit() > 0 && cursor.unread(machine.stable_extent()).next().is_some();
            if machine.applied().0 > seen.applied && has_unread {
                return Some(Duration::ZERO);
            }
            Some(until_due(cursor, machine, self.log.wall_ms()).unwrap_or(POLL_TIMEOUT))
        };

        let mut news = self.log.local.news();
        let waiting = async {
            while self.log.is_open() {
                match self.log.machine(until_news)? {
                    Some(Duration::ZERO) => return Ok(()),
                    Some(pause) => {
                        timeout(pause, news.changed()).await.unwrap_or(Ok(())).map_err(|_| CallError::Retry)?
                    }
                    None => {
                        // A deposed leader may not know a new cursor, so confirm leadership before rejecting.
                        return self.log.confirmed(until_news).await?.map(drop).ok_or(StreamRejection::NoCursor.into());
                    }
                }
            }
            Err(CallError::Retry)
        };
        if let Ok(woken) = timeout(POLL_TIMEOUT, waiting).await {
            return woken.map(|()| Outcome::Woken(true));
        }

        // A cursor that is ordered by key may be waiting for the node's budget to let it read further ahead. No Raft
        // entry announces free budget, so wake the gateway, whose next request for messages finds out.
        let is_blocked = |machine: &PartitionMachine| {
            cursor.and_then(|name| machine.stream().cursor(name)).is_some_and(|(_, cursor)| {
                cursor.rules().ordered_by.is_some() && cursor.unread(machine.stable_extent()).next().is_some()
            })
        };
        self.log.machine(is_blocked).map(Outcome::Woken)
    }
}

//! Answers the long polls of gateways that wait for new records, or for a due message of a named cursor.
use std::time::Duration;

use model::partition::PartitionMachine;
use model::stream::StreamRefusal;
use tokio::time::timeout;

use super::StreamLeader;
use crate::delivery::leases::until_due;
use crate::delivery::proposals::Result;
use crate::delivery::served_log::POLL_TIMEOUT;
use crate::rpc::streams::{CallError, Outcome, ReadWatermark};

impl StreamLeader {
    /// Waits until the stable part of the log has grown since `seen`; or until the cursor has a due message, or unread
    /// ones and something has happened since.
    pub(crate) async fn wait(&self, cursor: Option<&str>, seen: ReadWatermark) -> Result<Outcome> {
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
                        return self.log.confirmed(until_news).await?.map(drop).ok_or(StreamRefusal::NoCursor.into());
                    }
                }
            }
            Err(CallError::Retry)
        };
        if let Ok(woken) = timeout(POLL_TIMEOUT, waiting).await {
            return woken.map(|()| Outcome::Woken(true));
        }

        // No entry tells an ordered cursor that the node's budget lets it look further ahead; only a take finds out.
        let is_blocked = |machine: &PartitionMachine| {
            cursor.and_then(|name| machine.stream().cursor(name)).is_some_and(|(_, cursor)| {
                cursor.rules().ordered_by.is_some() && cursor.unread(machine.stable_extent()).next().is_some()
            })
        };
        self.log.machine(is_blocked).map(Outcome::Woken)
    }
}

//! Appends NATS' delete marker for each subject whose last record is about to expire, by its TTL or by its age.
//! Invariant: a marker replaces that record in the same apply, so no leader writes a second one, or one over a newer
//! record.
use std::time::Duration;

use futures::future::join_all;
use model::stream::{Condition, Expiring, Ttl, WantedId};
use tokio::sync::MutexGuard;
use tokio::time::{sleep, timeout};

use super::StreamLeader;
use crate::access::{Caller, Permit};
use crate::delivery::page::{Fetched, PAGE_BYTES};
use crate::delivery::proposals::Result;
use crate::delivery::{NewEntry, StreamEntry, StreamError, StreamHandle};
use crate::message::{KEY_OPERATION, MARKER_REASON, MESSAGE_TTL};
use crate::rpc::streams::CallError;

/// How long an expiry waits for one page of markers, before it goes on without: a lock must not outlive its TTL.
const MARKER_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(100);

impl StreamLeader {
    /// As [`Self::write_markers`], for the records whose deadlines have these generations.
    pub(super) async fn write_due_markers(&self, due: &[u64]) -> Result<MutexGuard<'_, ()>> {
        let mut offsets: Vec<i64> = self.log.machine(|machine| {
            if machine.stream().limits().marker_ttl_ms.is_none() {
                return Vec::new();
            }
            let record = |generation: &u64| match machine.stream().deadline_named(*generation)?.of {
                Expiring::Record(offset) => Some(offset),
                Expiring::Log => None,
            };
            due.iter().filter_map(record).collect()
        })?;
        offsets.sort_unstable();
        self.write_markers(&offsets).await
    }

    /// Writes the markers for these ascending offsets. The caller keeps the guard until it has removed their records:
    /// of two removals side by side, each would leave a subject's marker to the other.
    pub(super) async fn write_markers(&self, expiring: &[i64]) -> Result<MutexGuard<'_, ()>> {
        let alone = self.expiring.lock().await;
        let markers = self.log.machine(|machine| machine.stream().markers_for(expiring, machine.extent()))?;
        let mut unread: Vec<i64> = markers.iter().map(|(offset, _)| *offset).collect();

        while !unread.is_empty() {
            let term = || self.log.local.raft().status_now().term;
            let first_term = term();
            let page = async {
                loop {
                    match self.mark_page(&markers, &unread).await {
                        Ok(stopped_at) => return stopped_at,
                        Err(_) => sleep(RETRY_DELAY).await,
                    }
                }
            };
            let marked = timeout(MARKER_TIMEOUT, page).await;
            match marked {
                Ok(stopped_at) => unread.retain(|offset| stopped_at.is_some_and(|stopped_at| *offset >= stopped_at)),
                // An election costs no marker. A node that does not lead fails at the removal.
                Err(_) if term() != first_term => return Err(CallError::Retry),
                Err(_) => break,
            }
        }
        Ok(alone)
    }

    /// Writes the markers for the first of the `unread` offsets, and returns where the next page begins.
    async fn mark_page(&self, markers: &[(i64, Condition)], unread: &[i64]) -> Result<Option<i64>> {
        let Fetched { entries, stopped_at } = self.log.entries(unread, PAGE_BYTES).await?;
        let mut appends = Vec::new();
        for last in entries.iter().filter(|last| !is_marker(last)) {
            if let Ok(place) = markers.binary_search_by_key(&last.position.offset, |(offset, _)| *offset) {
                appends.push(self.append_marker(last, markers[place].1));
            }
        }

        // A marker that is refused has met a newer record, a limit or a full disk, none of which delays an expiry.
        if join_all(appends).await.iter().any(|outcome| matches!(outcome, Err(StreamError::Unavailable(_)))) {
            return Err(CallError::Retry);
        }
        Ok(stopped_at)
    }

    async fn append_marker(&self, last: &StreamEntry, condition: Condition) -> std::result::Result<(), StreamError> {
        let Some(Ttl::Ms(ttl_ms)) = condition.ttl else { return Ok(()) };
        let ttl = as_go_writes(ttl_ms / 1_000);
        let headers: [(&[u8], Option<&[u8]>); 3] =
            [(MARKER_REASON, Some(b"MaxAge")), (MESSAGE_TTL, Some(ttl.as_bytes())), (b"Nats-Rollup", Some(b"sub"))];
        let marker = NewEntry {
            writer: &Caller::owner(),
            key: last.record.key.as_deref(),
            value: Some(b""),
            headers: &headers,
            id: WantedId::NextIf(condition),
            once: None,
        };
        let appended = self.gateway.append(&Permit::node(StreamHandle::from_queue(self.log.queue.clone())), &marker)?;
        appended.await.map(drop)
    }
}

/// A bucket's purge counts as a marker too.
fn is_marker(entry: &StreamEntry) -> bool {
    entry.record.headers.clone().any(|header| {
        let value = header.value.as_deref().unwrap_or_default();
        (header.key == MARKER_REASON && !value.is_empty()) || (header.key == KEY_OPERATION && value == b"PURGE")
    })
}

fn as_go_writes(seconds: i64) -> String {
    match (seconds / 3_600, seconds / 60 % 60, seconds % 60) {
        (0, 0, seconds) => format!("{seconds}s"),
        (0, minutes, seconds) => format!("{minutes}m{seconds}s"),
        (hours, minutes, seconds) => format!("{hours}h{minutes}m{seconds}s"),
    }
}

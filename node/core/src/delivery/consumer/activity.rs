//! Tells a log's followers when the consumers of its groups last asked in vain. Such a take writes nothing, so the next
//! leader would show a polling consumer as idle since its last message. A lost notice costs only that figure.
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all};
use model::level::Level;
use tokio::time::{sleep, timeout};

use crate::delivery::{Cursors, Handle};
use crate::rpc::queues::Request;
use crate::rpc::streams::{Call, ConsumerSeen};

/// The least time between two notices of a log, and so the error of an idle time after an election.
const NOTICE_INTERVAL: Duration = Duration::from_secs(1);
/// A notice repeats what the one before has said, in case that was lost.
const RECENT_MS: i64 = 2_500;
/// The consumers of one request.
const CONSUMERS_MAX: usize = 1_024;

impl Cursors {
    /// Never returns.
    pub(crate) async fn share_seen(self, handle: Arc<Handle>) {
        loop {
            handle.of_named.has_seen.notified().await;
            let notices = timeout(NOTICE_INTERVAL, self.tell_followers(&handle));
            let _or_lost = Box::pin(join(notices, sleep(NOTICE_INTERVAL))).await;
        }
    }

    async fn tell_followers(&self, handle: &Handle) {
        if self.image().require(Level::V5).is_err() {
            return;
        }
        let recent = handle.seen_since(self.clock().wall_ms() - RECENT_MS);
        let mut requests = Vec::new();
        for voter in handle.local.raft().status_now().voters {
            let node = voter.node();
            if node == self.node_id() || !self.is_alive(node) {
                continue;
            }
            for some in recent.chunks(CONSUMERS_MAX) {
                let request = Request::Stream(Call::Seen(some.to_vec()));
                requests.push(self.send_request(node, handle.local.group(), request, Vec::new()));
            }
        }
        join_all(requests).await;
    }
}

impl Handle {
    /// The consumers of a cursor with leases are nodes, whose idle time no client sees.
    fn seen_since(&self, since_ms: i64) -> Vec<ConsumerSeen> {
        let mut recent = Vec::new();
        for ((cursor, consumer), at_ms) in &self.of_named.cache().seen_ms {
            if *at_ms >= since_ms {
                recent.push(ConsumerSeen { cursor: *cursor, consumer: consumer.clone(), at_ms: *at_ms });
            }
        }
        recent.retain(|seen| self.named(seen.cursor, |cursor, _| cursor.leases().is_none()) == Ok(true));
        recent
    }

    pub(crate) fn note_seen(&self, notice: Vec<ConsumerSeen>) {
        let mut cache = self.of_named.cache();
        cache.bound_seen();
        for ConsumerSeen { cursor, consumer, at_ms } in notice {
            let known_ms = cache.seen_ms.entry((cursor, consumer)).or_insert(at_ms);
            *known_ms = at_ms.max(*known_ms);
        }
    }
}

//! Retention: moves the log starts of the partitions that this node leads, as their topics' configs say, and lets every local
//! replica free what its log start has passed.
//! Bounded: a look every `storage.retention_check`, `MOVES_AT_ONCE` proposals at a time; one that finds nothing writes nothing.
//! Never deletes by itself: the log start is replicated, and each replica purges up to its own checkpoint below it.
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use model::command::Payload;
use model::controller::Image;
use model::retention::Rules;
use tokio::time::{sleep, timeout};

use crate::base::Context;
use crate::router::LocalPartition;
use crate::router::partition::Placement;

/// Log starts proposed at the same time.
const MOVES_AT_ONCE: usize = 8;
/// A proposal undecided for so long is left to its raft; the next look asks again.
const DEADLINE: Duration = Duration::from_secs(5);

/// A wall clock that gained so much on the steady one has been set, or its machine has slept, ms.
const JUMP_MS: i64 = 60_000;

/// Looks for ever, but not right after the wall clock has jumped: the other nodes have not told yet whether it is right.
pub async fn run(context: Arc<Context>, every: Duration) {
    let steady_ms = || i64::try_from(context.clock.monotonic().as_millis()).unwrap_or(i64::MAX);
    let ahead_of_steady = || context.clock.wall_ms().saturating_sub(steady_ms());
    let mut known = ahead_of_steady();
    loop {
        sleep(every).await;
        let now = ahead_of_steady();
        if now.saturating_sub(std::mem::replace(&mut known, now)) > JUMP_MS {
            tracing::info!("the wall clock has jumped: records are deleted by age again after the next look");
            continue;
        }
        let image = context.image.borrow().clone();
        let locals = futures::stream::iter(context.router.locals());
        locals.for_each_concurrent(MOVES_AT_ONCE, |local| look(&context, &image, local)).await;
    }
}

/// Tells a replica how far apart its topic wants checkpoints: one that does not know takes few, and nothing that is written until it does can
/// be deleted or compacted.
pub fn space_checkpoints(context: &Context, image: &Image, placement: &Placement, raft: &raft::Group) -> Option<Rules> {
    let topic = image.topic(&placement.topic).filter(|topic| topic.id == placement.id)?;
    let rules = image.retention(topic, Some(context.node));
    raft.set_segment(rules.segment);
    Some(rules)
}

async fn look(context: &Context, image: &Image, local: Arc<LocalPartition>) {
    let raft = local.raft();
    let Some(rules) = space_checkpoints(context, image, local.placement(), raft) else { return };
    raft.purge();
    if !raft.knows_end() {
        return;
    }
    let now_ms = context.clock.wall_ms();
    // What one entry did not forget of a large part that was deleted, the next ones do: none may come by itself.
    let unread = || raft.partition(|machine| machine.has_unread().then(|| machine.log_start())).flatten();
    let Some(log_start) = raft.expired(&rules, now_ms).or_else(unread) else { return };
    let proposed = timeout(DEADLINE, raft.propose(vec![Payload::log_start(now_ms, log_start)])).await;
    let moved = matches!(proposed.as_deref(), Ok([Ok(_)]));
    tracing::debug!(group = raft.id().0, log_start, moved, "records are too old or too many");
}

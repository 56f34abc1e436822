//! Lets an operator's request wait briefly for a state that is about to arrive. Scripts send consecutive requests
//! through different nodes, so this node may not have heard yet of a new topic, leader, node or operation.
//!
//! The waits never fail. When the time is over, the request continues with what this node knows.
use std::time::Duration;

use futures::future::BoxFuture;
use model::GroupId;
use node_base::Base;
use tokio::time::{Instant, sleep};

/// Long enough for an election, and for the heartbeat that announces its result.
pub const NEWS_TIMEOUT: Duration = Duration::from_millis(1_500);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Waits until this node's image is current, and this node has heard from every registered node at least once.
pub fn await_news(base: &Base) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        let deadline = Instant::now() + NEWS_TIMEOUT;
        wait_until(deadline, || base.controller().is_some() || base.is_majority_down(GroupId::CONTROLLER)).await;
        if base.controller().is_some() {
            base.check_image_anew().await;
        }
        wait_until(deadline, || has_heard_all(base)).await;
    })
}

fn has_heard_all(base: &Base) -> bool {
    base.image().nodes.keys().all(|node| *node == base.node_id() || base.router.peer(*node).is_some())
}

pub(crate) async fn wait_until(deadline: Instant, holds: impl Fn() -> bool) {
    while !holds() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
}

//! The deadline of a whole stream through `Cursors`: its renewal, the leader's timer, and the stream's deletion.
use std::time::Duration;

use model::controller::topology::Arguments;
use node::access::Permit;
use node::delivery::{Lifetime, StreamError, StreamHandle};
use tokio::time::{Instant, sleep_until};

use super::named::create;
use super::{declare, leader_and_other};
use crate::support::node::{start_three, until};

const TTL: Duration = Duration::from_secs(5);
/// The leader dies this long after the renewal, so a TTL that began again would end this much later.
const LED: Duration = Duration::from_secs(4);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_expires_by_its_last_renewal_and_a_new_leader_counts_on() {
    let mut nodes = start_three().await;
    let stream = create(nodes[0].handles(), "chat").await;
    let (leader, other) = leader_and_other(&nodes, stream.queue()).await;
    let (leader, handles) = (leader.id, other.handles().clone());
    let streams = handles.queues.delivery().streams();
    let described = Permit::node(stream.clone());
    let deletable = Permit::node(stream);

    let queue = StreamHandle::from_queue(declare(&handles, "jobs", Arguments::default()).await);
    let refused = streams.renew_stream(&Permit::node(queue), Lifetime::default(), Some(1)).await;
    assert!(matches!(refused, Err(StreamError::Kind(_))), "{refused:?}");

    assert_eq!(streams.stream_lifetime(&described).await, Ok(Lifetime::default()));
    assert_eq!(streams.renew_stream(&deletable, Lifetime::default(), Some(3_000)).await, Ok(true));
    let first = streams.stream_lifetime(&described).await.expect("a lifetime");
    assert!(first.left_ms.is_some_and(|ms| ms <= 3_000), "{first:?}");
    let renewed = Instant::now();
    assert_eq!(streams.renew_stream(&deletable, first, Some(TTL.as_millis() as i64)).await, Ok(true));
    assert_eq!(streams.renew_stream(&deletable, first, Some(1)).await, Ok(false));

    sleep_until(renewed + LED).await;
    let place = nodes.iter().position(|node| node.id == leader).expect("the leader");
    nodes.remove(place).running.kill().await;
    until("the deletion", || async { matches!(handles.queues.streams().get("chat"), Ok(None)).then_some(()) }).await;
    assert!((TTL..TTL + LED).contains(&renewed.elapsed()), "{:?}", renewed.elapsed());
    assert_eq!(streams.stream_lifetime(&described).await, Err(StreamError::Deleted));
}

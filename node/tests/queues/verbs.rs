//! What operators do to queues, through any node: peek, purge, seek, redrive.
use std::collections::BTreeSet;
use std::sync::Arc;

use crate::queues::{Consumer, content, declare, leader_and_other, numbers, publish, says, text, texts};
use crate::support::node::{start, start_three, until};
use model::controller::topology::{Arguments, Queue};
use model::cursor::ackset::{Reason, Verdict};
use node::access::{Caller, Permit};
use node::handles::NodeHandles;
use node::queues::{MessageReport, PeekState, PublishOptions, QueueCounts, SeekTo};

fn offsets(messages: &[MessageReport]) -> Vec<i64> {
    messages.iter().map(|message| message.offset).collect()
}

async fn when(handles: &NodeHandles, queue: &Arc<Queue>, holds: impl Fn(&QueueCounts) -> bool) -> QueueCounts {
    until("these counts", || async {
        handles.queues.delivery().queues().counts(queue).await.ok().filter(|counts| holds(counts))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_look_at_messages_takes_none() {
    let nodes = start_three().await;
    let queue = declare(nodes[0].handles(), "looked-at", Arguments::default()).await;
    let (_, other) = leader_and_other(&nodes, &queue).await;
    let handles = other.handles();
    publish(handles, &queue, numbers(0..4)).await;
    handles
        .queues
        .delivery()
        .queues()
        .publish_to(
            Permit::node(queue.clone()),
            says(PublishOptions { delay_ms: Some(60_000), ..PublishOptions::default() }, "late"),
        )
        .await
        .expect("confirmed");
    let mut holder = Consumer::of(handles, &queue, 1).await;
    let held = holder.next().await;
    let seen = handles.queues.inspection().peek(&Permit::node(queue.clone()), 0, 10, true).await.expect("a look");
    let states: Vec<PeekState> = seen.iter().map(|message| message.state).collect();
    use PeekState::{Delayed, Ready, Unacked};
    assert_eq!(states, [Unacked, Ready, Ready, Ready, Delayed]);
    let bodies: Vec<_> = seen.iter().map(|message| message.body.as_deref().unwrap_or_default()).collect();
    assert_eq!(bodies, ["0", "1", "2", "3", "late"]);
    let late = &seen[4];
    assert_eq!((&*late.routing_key, late.body_bytes, late.published_ms), ("größe", 4, 1));
    assert!(late.not_before_ms.is_some() && late.body_encoding.as_deref() == Some("string"), "{late:?}");
    let some = handles.queues.inspection().peek(&Permit::node(queue.clone()), 2, 2, false).await.expect("a look");
    assert_eq!((offsets(&some), some[0].body.clone()), (vec![2, 3], None));
    holder.settle(&held, Verdict::Accept);
    let next = holder.next().await;
    assert!(!next.redelivered, "a look is no delivery: {next:?}");
    let left = async || {
        Some(offsets(&handles.queues.inspection().peek(&Permit::node(queue.clone()), 0, 10, false).await.ok()?))
            .filter(|left| left.len() < 5)
    };
    assert_eq!(until("the end of the first", left).await, [1, 2, 3, 4]);
    assert!(
        handles.queues.inspection().peek(&Permit::node(queue.clone()), 77, 10, false).await.expect("a look").is_empty()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_seek_delivers_again_and_leaves_consumers_what_they_hold() {
    let node = start().await;
    let handles = node.handles();
    let queue = declare(handles, "replayed", Arguments::default()).await;
    publish(handles, &queue, numbers(0..10)).await;
    let mut consumer = Consumer::of(handles, &queue, 7).await;
    let first = consumer.take(7).await;
    first[..6].iter().for_each(|delivered| consumer.settle(delivered, Verdict::Accept));
    let rest = consumer.take(3).await;
    rest.iter().for_each(|delivered| consumer.settle(delivered, Verdict::Accept));
    when(handles, &queue, |counts| counts.unacked == 1).await;

    let change = handles.queues.seek(&Permit::node(queue.clone()), SeekTo::Offset(2)).await.expect("a seek");
    assert_eq!((change.before.ready, change.before.unacked, change.changed), (0, 1, 7));
    let again = consumer.take(6).await;
    assert_eq!(texts(&again), ["2", "3", "4", "5", "7", "8"], "6 is with its consumer still");
    assert!(again.iter().all(|delivered| delivered.redelivered), "{again:?}");
    consumer.settle(&first[6], Verdict::Accept);
    let last = consumer.next().await;
    assert_eq!(text(&last), "9");
    again.iter().chain([&last]).for_each(|delivered| consumer.settle(delivered, Verdict::Accept));
    when(handles, &queue, |counts| counts.unacked == 0).await;
    drop(consumer);

    for (to, ready) in [(SeekTo::Start, 10), (SeekTo::End, 0), (SeekTo::TimeMs(1), 10), (SeekTo::TimeMs(2), 0)] {
        let change = handles.queues.seek(&Permit::node(queue.clone()), to).await.expect("a seek");
        assert_eq!((change.after.ready, change.changed), (ready, 10), "{to:?}");
    }
    handles.queues.seek(&Permit::node(queue.clone()), SeekTo::Offset(8)).await.expect("a seek");
    let change = handles.queues.purge_and_report(&Permit::node(queue.clone())).await.expect("a purge");
    assert_eq!((change.before.ready, change.after.ready, change.changed), (2, 0, 2));
    publish(handles, &queue, numbers(10..11)).await;
    let got = handles
        .queues
        .delivery()
        .queues()
        .get(&Permit::node(queue.clone()))
        .await
        .expect("an answer")
        .expect("a message");
    assert_eq!((text(&got.delivered), got.delivered.redelivered), ("10".to_owned(), false));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_letters_go_back_to_where_they_died() {
    let nodes = start_three().await;
    let handles = nodes[0].handles();
    let (exchange, key) = (Some(String::new()), Some("graves".to_owned()));
    let arguments = Arguments { dead_letter_exchange: exchange, dead_letter_routing_key: key, ..Arguments::default() };
    let graves = declare(handles, "graves", Arguments::default()).await;
    let work = declare(handles, "work", arguments).await;
    publish(handles, &work, numbers(0..5)).await;
    let mut consumer = Consumer::of(handles, &work, 5).await;
    for delivered in consumer.take(5).await {
        consumer.settle(&delivered, Verdict::Reject(Reason::Rejected));
    }
    when(handles, &graves, |counts| counts.ready == 5).await;
    publish(handles, &graves, ["stranger".to_owned()]).await;

    let first = handles
        .queues
        .redrive(&Caller::owner(), &Permit::node(graves.clone()), None, 3, None)
        .await
        .expect("a redrive");
    assert_eq!((first.before.ready, first.after.ready, first.moved), (6, 3, 3));
    assert!(first.stayed.is_empty() && first.after.unacked == 0, "{first:?}");
    let second = handles
        .queues
        .redrive(&Caller::owner(), &Permit::node(graves.clone()), None, 100, None)
        .await
        .expect("a redrive");
    assert_eq!((second.after.ready, second.moved), (1, 2), "{second:?}");
    let stays: Vec<_> = second.stayed.iter().collect();
    assert!(matches!(stays[..], [(why, 1)] if why.contains("not a dead letter")), "{stays:?}");
    let back = consumer.take(5).await;
    assert_eq!(texts(&back).into_iter().collect::<BTreeSet<_>>(), numbers(0..5).into_iter().collect());
    for delivered in &back {
        let content = content(delivered);
        assert_eq!((&*content.exchange, &*content.routing_key), (&b""[..], "größe".as_bytes()), "as it was published");
        assert!(content.properties.read().headers.is_some_and(|headers| headers.get("x-death").is_some()));
        consumer.settle(delivered, Verdict::Accept);
    }
    let none = handles
        .queues
        .redrive(&Caller::owner(), &Permit::node(graves.clone()), Some(&Permit::node(graves.clone())), 100, None)
        .await
        .expect("a redrive");
    assert_eq!((none.moved, none.after.ready), (0, 1), "{none:?}");
    let other = handles
        .queues
        .redrive(&Caller::owner(), &Permit::node(graves.clone()), Some(&Permit::node(work.clone())), 100, None)
        .await
        .expect("a redrive");
    assert_eq!((other.moved, other.after.ready), (1, 0), "{other:?}");
    assert_eq!(text(&consumer.next().await), "stranger");
}

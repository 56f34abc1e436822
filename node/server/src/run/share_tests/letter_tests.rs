//! The dead letters of share groups: what they hold, and that they wait for a topic that takes them.
use model::config::share::{DEAD_LETTER_TOPIC, DEAD_LETTER_VALUES, TAKES_DEAD_LETTERS};
use model::controller::topology::{Arguments, DEFAULT_VHOST, Overflow, QueueSpec};
use node_base::message::record;
use node_cluster::log::{Isolation, ReadRequest, placed};
use wire::kafka::batch::Record;

use super::*;

const TARGET: &str = "dlq.orders";

impl Scene {
    async fn enable_target(&self) {
        self.set(ConfigResource::Topic(TARGET.to_owned()), TAKES_DEAD_LETTERS, "true").await;
    }

    /// Appends the record of this offset, and rejects it.
    async fn reject(&self, session: &ShareSession, offset: i64) {
        self.append(JOBS).await;
        assert_eq!(acquire(session, JOBS).await, [(offset, 1)]);
        assert_eq!(acknowledge(session, offset, LeaseVerdict::Reject).await, Ok(()));
    }

    async fn waiting_letters(&self) -> u64 {
        settle().await;
        self.view().await.unwrap().dead_pending
    }

    async fn letter(&self, offset: i64) -> Record {
        let partition = Permit::node(PartitionRef { topic: self.handles.image().topic(TARGET).unwrap().id, ..JOBS });
        let isolation = Isolation::Committed;
        let read = ReadRequest { partition, offset, max_bytes: 1, leader_epoch: None, at_least_one: true, isolation };
        record(&placed(&self.handles.log.read(read).await.unwrap().batches[0]), offset).unwrap()
    }
}

/// The values of the headers, in order.
fn headers(letter: &Record) -> Vec<String> {
    letter.headers.clone().map(|header| String::from_utf8(header.value.unwrap().to_vec()).unwrap()).collect()
}

#[tokio::test(start_paused = true)]
async fn letters_wait_for_their_topic_and_have_a_value_only_on_request() {
    let scene = Scene::new().await;
    scene.configure(DEAD_LETTER_TOPIC, TARGET).await;
    scene.configure("share.delivery.count.limit", "2").await;
    let session = scene.started().await;
    scene.reject(&session, 0).await;
    assert_eq!(scene.waiting_letters().await, 1);
    scene.create_topic(TARGET, TopicId([9; 16])).await;
    scene.reject(&session, 1).await;
    assert_eq!(scene.waiting_letters().await, 2, "the topic has not agreed");

    scene.enable_target().await;
    assert_eq!(scene.waiting_letters().await, 0);
    let letter = scene.letter(1).await;
    assert_eq!(headers(&letter), ["orders", "0", "1", GROUP, "1", "a consumer has rejected the message"]);
    assert_eq!((letter.key, letter.value), (None, None));

    scene.configure(DEAD_LETTER_VALUES, "true").await;
    scene.append(JOBS).await;
    for deliveries in [1, 2] {
        assert_eq!(acquire(&session, JOBS).await, [(2, deliveries)]);
        assert_eq!(acknowledge(&session, 2, LeaseVerdict::Release { delay_ms: 0 }).await, Ok(()));
    }
    assert_eq!(scene.waiting_letters().await, 0);
    let letter = scene.letter(2).await;
    assert_eq!(headers(&letter)[4..], ["2", "the message has reached its delivery limit"]);
    assert_eq!((letter.key, letter.value), (Some("key".into()), Some("job".into())));
    scene.node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_full_target_holds_up_only_the_letters() {
    let scene = Scene::new().await;
    let arguments = Arguments { max_length: Some(1), overflow: Overflow::RejectPublish, ..Arguments::default() };
    let spec = QueueSpec { arguments, ..QueueSpec::default() };
    let queue =
        scene.handles.queues.topology().declare_queue(&Caller::owner(), DEFAULT_VHOST, TARGET, spec).await.unwrap();
    scene.enable_target().await;
    scene.configure(DEAD_LETTER_TOPIC, TARGET).await;

    let session = scene.started().await;
    for offset in 0..3 {
        scene.reject(&session, offset).await;
    }
    let queue = Permit::node(queue);
    for waiting in [2, 1, 0] {
        assert_eq!(scene.waiting_letters().await, waiting);
        assert_eq!(scene.handles.queues.delivery().queues().purge(&queue).await, Ok(1));
    }
    scene.node.stop().await;
}

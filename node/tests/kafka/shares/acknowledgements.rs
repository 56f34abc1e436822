//! What each kind of acknowledgement does, who may send it, and how records die.
use std::ops::Range;

use wire::kafka::ErrorCode::{InvalidRecordState, InvalidRequest};
use wire::kafka::Str;
use wire::kafka::batch::read_batches;
use wire::kafka::messages::ShareFetchRequest;

use super::clients::{
    ACCEPT, EARLIEST, GAP, Member, OK, Queue, REJECT, RELEASE, RENEW, SHORT_LOCK, acquired, delivered, partitions,
};
use crate::kafka::fetch::{fetch, only};
use crate::kafka::transactions::clients::error;
use crate::support::node::{set_config, until};

/// A member holds the topic's first batch, of four records.
async fn holding(configs: &[(&str, &str)]) -> (Queue, Member) {
    let mut queue = Queue::start(1, &[EARLIEST]).await;
    queue.configure(configs).await;
    queue.write(0, 4).await;
    let mut ann = queue.join("ann").await;
    assert_eq!(ann.take().await, delivered(0..4, 1));
    (queue, ann)
}

#[tokio::test]
async fn only_a_released_record_comes_again() {
    for version in 1..=2 {
        let (queue, mut ann) = holding(&[]).await;
        ann.version = version;
        assert_eq!(ann.acknowledge(0..4, &[GAP, ACCEPT, RELEASE, REJECT]).await, OK);
        assert_eq!(ann.take().await, [(2, 2)]);
        assert_eq!(ann.acknowledge(2..3, &[ACCEPT]).await, OK);
        assert!(ann.poll().await.is_empty());
        queue.reaches(4, 0).await;
    }
}

#[tokio::test]
async fn a_fetch_acknowledges_and_acquires() {
    let (mut queue, mut ann) = holding(&[]).await;
    queue.write(0, 2).await;
    let request = ann.request_with(0..4, ACCEPT);
    assert_eq!(acquired(&ann.send(&request).await), delivered(4..6, 1));
    queue.reaches(4, 2).await;

    queue.write(0, 1).await;
    let request = ann.request_with(4..99, ACCEPT);
    let response = ann.send(&request).await;
    let partition = partitions(&response)[0];
    assert_eq!((error(partition.acknowledge_error_code), error(partition.error_code)), (InvalidRecordState, OK));
    assert_eq!(partition.acquired_records[0].first_offset, 6, "a refused acknowledgement does not stop the fetch");
}

#[tokio::test]
async fn a_fetch_that_waits_has_committed_its_acknowledgements() {
    let (queue, mut ann) = holding(&[]).await;
    let request = ShareFetchRequest { max_wait_ms: 60_000, ..ann.request_with(0..4, ACCEPT) };
    ann.client.send(2, &request).await;
    queue.reaches(4, 0).await;
}

#[tokio::test]
async fn an_acknowledgement_of_a_record_that_the_member_does_not_hold_changes_nothing() {
    let (mut queue, mut ann) = holding(&[]).await;
    queue.write(0, 1).await;
    let mut bob = queue.join("bob").await;
    assert_eq!(bob.take().await, [(4, 1)]);

    assert_eq!(bob.acknowledge(0..1, &[ACCEPT]).await, InvalidRecordState);
    assert_eq!(ann.acknowledge(0..5, &[ACCEPT]).await, InvalidRecordState, "the last record is bob's");
    assert_eq!(ann.acknowledge(0..i64::MAX, &[REJECT]).await, InvalidRecordState);
    assert_eq!(ann.acknowledge(0..4, &[RELEASE]).await, OK);
    assert_eq!(bob.take().await, delivered(0..4, 2));
}

#[tokio::test]
async fn malformed_acknowledgements_are_rejected_whole() {
    let (_queue, mut ann) = holding(&[]).await;
    let malformed: [(Range<i64>, &[i8]); 6] =
        [(1..1, &[ACCEPT]), (1..4, &[]), (1..4, &[ACCEPT, ACCEPT]), (1..4, &[5]), (1..4, &[-1]), (0..4, &[ACCEPT])];
    for (offsets, types) in malformed {
        let request = ann.acknowledgement(&[(0..1, &[ACCEPT]), (offsets, types)]);
        assert_eq!(ann.send_acknowledgement(&request).await, InvalidRequest, "{request:?}");
    }
    ann.version = 1;
    assert_eq!(ann.acknowledge(0..4, &[RENEW]).await, InvalidRequest, "version 1 has no renewal");
    assert_eq!(ann.acknowledge(0..4, &[RELEASE]).await, OK);
    assert_eq!(ann.take().await, delivered(0..4, 2));
}

#[tokio::test]
async fn an_expired_lock_uses_up_a_delivery_and_a_renewed_one_lasts() {
    let (mut queue, mut ann) = holding(&[SHORT_LOCK]).await;
    let mut bob = queue.join("bob").await;
    let expired = loop {
        assert_eq!(ann.acknowledge(0..1, &[RENEW]).await, OK);
        let taken = acquired(&bob.fetch_with(|request| request.max_wait_ms = 100).await);
        if !taken.is_empty() {
            break taken;
        }
    };
    assert_eq!(expired, delivered(1..4, 2));
    assert_eq!(ann.acknowledge(1..2, &[ACCEPT]).await, InvalidRecordState);
    assert_eq!(ann.acknowledge(0..1, &[ACCEPT]).await, OK);
}

#[tokio::test]
async fn a_renewal_fetches_nothing_and_may_be_turned_off() {
    let (mut queue, mut ann) = holding(&[]).await;
    queue.write(0, 1).await;
    let request = ShareFetchRequest { is_renew_ack: true, max_wait_ms: 60_000, ..ann.request_with(0..4, RENEW) };
    let response = ann.send(&request).await;
    assert_eq!((acquired(&response).len(), response.acquisition_lock_timeout_ms), (0, 30_000));

    let (_queue, mut ann) = holding(&[("share.renew.acknowledge.enable", "false")]).await;
    assert_eq!(ann.acknowledge(0..4, &[RENEW]).await, InvalidRecordState);
}

#[tokio::test]
async fn a_poison_record_dies_alone() {
    const POISON: i64 = 1;
    let (queue, mut ann) = holding(&[]).await;
    let mut taken = delivered(0..4, 1);
    let mut done = Vec::new();
    let mut has_died = false;
    loop {
        // The poison fails all that comes with it, as when the worker crashes.
        let is_poisoned = taken.iter().any(|delivery| delivery.0 == POISON);
        for (offset, _) in &taken {
            assert_eq!(ann.acknowledge(*offset..offset + 1, &[if is_poisoned { RELEASE } else { ACCEPT }]).await, OK);
            if !is_poisoned {
                done.push(*offset);
            }
        }
        has_died |= taken == [(POISON, 5)];
        if has_died && done.len() == 3 {
            break;
        }
        taken = ann.take().await;
    }
    done.sort_unstable();
    assert_eq!(done, [0, 2, 3]);
    queue.reaches(4, 0).await;
}

/// Waits for a dead letter, and returns its value and its headers.
async fn letter(queue: &Queue, offset: i64) -> (Option<String>, Vec<String>) {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let mut request = fetch(offset);
    request.topics[0].topic = Str::from_static("dlq.t");
    until("a dead letter", || async {
        let response = queue.node.client().await.call(12, &request).await;
        let batch = read_batches(only(&response).records.clone()?).next()?.unwrap();
        let record = batch.records(1 << 20).unwrap().next()?.unwrap();
        let headers = record.headers.map(|of| format!("{}={}", text(&of.key), text(&of.value.unwrap_or_default())));
        Some((record.value.as_deref().map(text), headers.collect()))
    })
    .await
}

#[tokio::test]
async fn a_dead_letter_has_the_true_count_and_a_value_only_on_request() {
    let mut queue = Queue::start(1, &[EARLIEST, ("share.delivery.count.limit", "2")]).await;
    queue.node.topic("dlq.t", 1).await;
    set_config(&mut queue.admin, (2, "dlq.t"), &[("errors.deadletterqueue.group.enable", "true")]).await;
    queue.configure(&[("errors.deadletterqueue.topic.name", "dlq.t")]).await;
    let has = |headers: &[String], own: &str| headers.contains(&format!("__dlq.errors.{own}"));
    let mut ann = queue.join("ann").await;

    queue.write(0, 1).await;
    assert_eq!(ann.take().await, [(0, 1)]);
    assert_eq!(ann.acknowledge(0..1, &[REJECT]).await, OK);
    let (value, headers) = letter(&queue, 0).await;
    assert_eq!((value, headers.len()), (None, 6));
    assert!(["topic=t", "offset=0", "group=g", "delivery.count=1"].iter().all(|own| has(&headers, own)), "{headers:?}");

    queue.configure(&[("errors.deadletterqueue.copy.record.enable", "true")]).await;
    queue.write(0, 1).await;
    for count in 1..=2 {
        assert_eq!(ann.take().await, [(1, count)]);
        assert_eq!(ann.acknowledge(1..2, &[RELEASE]).await, OK);
    }
    let (value, headers) = letter(&queue, 1).await;
    assert_eq!(value.as_deref(), Some("job"));
    assert!(has(&headers, "offset=1") && has(&headers, "delivery.count=2"), "{headers:?}");
}

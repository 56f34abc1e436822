//! Examples of the requests about queues, direct replies, migrations and subjects, and the samples that they share with
//! other tests.
use bytes::Bytes;
use model::GroupId;
use model::cursor::ackset::{CursorId, Verdict};
use model::stream::{IdRejection, WantedId};

use super::reports::GROUP as LOG;
use super::requests::ExampleCheck;
use super::streams::AT;
use crate::rpc::log_requests::queues::*;
use crate::rpc::mirrors::{MirrorError, MirrorStatus, MirrorStep, PlacedBatch};
use crate::rpc::queues::{
    Attachment, ConsumerState, ConsumerStatus, ConsumersSynced, DeadLetter, Deaths, GatewayState, Got, Hold, Item,
    PeekState, Peeked, PeekedMessages, PublishOptions, PublishSequence, PublishedMessage, QueueCounts, QueueStats,
    QueueTraffic, ReplyOutcome, SeekTo, Settled, Unpublished,
};
use crate::rpc::requests::{DirectReply, ForwardSubjects, MirrorPartition, ReportConsumers};
use crate::rpc::streams::CallError;
use crate::rpc::subjects::{Interest, MemberLogin, Role, Taken};

pub(crate) const ATTACHMENT: Attachment = Attachment { session: u64::MAX / 3, number: 2 };
pub(crate) const ITEM: Item = Item { consumer: 4, offset: 300, failures: 2, redelivered: true, part: 1 };

pub(crate) const OPTIONS: PublishOptions = PublishOptions {
    priority: Some(9),
    delay_ms: Some(1_000),
    ttl_ms: Some(60_000),
    key: Some(1 << 127 | 2),
    is_kept: true,
};

pub(crate) fn batch() -> Bytes {
    Bytes::from_static(b"batch")
}

pub(crate) fn batches() -> Vec<Bytes> {
    vec![batch(), Bytes::from_static(b"another batch")]
}

pub(crate) fn letter() -> DeadLetter {
    DeadLetter { source: CursorId { group: GroupId(1030), queue: 7 }, number: 9, lowest: 8, options: OPTIONS }
}

pub(crate) fn consumer_state() -> ConsumerState {
    ConsumerState {
        consumer: 4,
        credit: 250,
        priority: -1,
        exclusive: true,
        max_rate: Some(100),
        gets: true,
        holds: vec![Hold { first: 5, end: 300, failures: 1 }],
        status: Some(ConsumerStatus { joins: true, settles: true, rank: Some(3), renews: true }),
    }
}

pub(crate) fn settled(verdict: Verdict) -> Settled {
    Settled { consumer: 4, offset: 300, failures: 1, verdict }
}

pub(super) fn examples(test: &mut impl ExampleCheck) {
    appends(test);
    consumers(test);
    clients(test);

    for renews in [false, true] {
        test.check(CountQueue { log: LOG, renews }, Ok(stats().counts));
    }
    let peeked =
        Peeked { offset: 2, state: PeekState::Delayed, failures: 1, not_before: Some(9), expires_at: None, part: 1 };
    let peeked = PeekedMessages { messages: vec![peeked], batches: batches() };
    test.check(PeekQueue { log: LOG, from: -1, count: 50 }, Ok(peeked));
    for response in [Ok(300), Err(CallError::NotHere), Err(CallError::Retry)] {
        test.check(PurgeQueue { log: LOG }, response);
        test.check(SeekQueue { log: LOG, to: SeekTo::Offset(5) }, response);
    }

    let placed = vec![PlacedBatch { bytes: batch(), ..PlacedBatch::default() }];
    let step = MirrorStep::Append { epoch: 2, from: 5, to: 300, batches: placed };
    test.check(MirrorPartition { log: LOG, step }, Ok(MirrorStatus { end: 300, ..MirrorStatus::default() }));
    test.check(MirrorPartition { log: LOG, step: MirrorStep::Status }, Err(MirrorError::UnknownPartition));
}

fn appends(test: &mut impl ExampleCheck) {
    let plain = PublishedMessage { options: OPTIONS, ..PublishedMessage::default() };
    let resent = PublishedMessage { id: Some(WantedId::Next), floor: Some(5), allows_duplicate: true, ..plain };
    let publish = |sequence: Option<PublishSequence>, second: PublishedMessage| Publish {
        log: LOG,
        term: Some(7),
        sequence,
        messages: vec![plain, second],
        batches: batches(),
    };
    let sequence = Some(PublishSequence { number: 8, after: Some(7) });

    test.check(Publish { term: None, ..publish(None, plain) }, Ok(vec![Ok(None), Err(Unpublished::Full)]));
    test.check(publish(None, resent), Ok(vec![Err(Unpublished::MaybeAppended), Ok(Some(AT))]));
    test.check(publish(sequence, plain), Err(CallError::NotHere));
    for reason in [
        Unpublished::NotHere,
        Unpublished::FirstCopyUnknown,
        Unpublished::Failed("the disk is full".to_owned()),
        Unpublished::Id(IdRejection::NotGreater),
    ] {
        test.check(publish(sequence, resent), Ok(vec![Ok(None), Err(reason)]));
    }

    let letters = AppendDeadLetters { log: LOG, letters: vec![letter(), letter()], batches: batches() };
    test.check(letters, Ok(vec![Ok(None), Err(Unpublished::Early)]));
}

fn consumers(test: &mut impl ExampleCheck) {
    let attachment = ATTACHMENT;
    let consumers = vec![consumer_state(), ConsumerState { consumer: 5, status: None, ..consumer_state() }];
    let sync = SyncConsumers { log: LOG, attachment, all: true, consumers, gone: vec![3, 1_000] };
    test.check(sync.clone(), Ok(ConsumersSynced { rejected: vec![5], ranks: [(4, 3)].into() }));
    test.check(sync, Err(CallError::NotHere));

    for response in [Ok(()), Err(CallError::NotHere)] {
        let push = Deliver { log: LOG, attachment, push: 1, items: vec![ITEM], may_decline: false, batches: batches() };
        test.check(push, response.map(|()| Vec::new()));
        test.check(Settle { log: LOG, settled: vec![settled(Verdict::Accept)] }, response);
    }
    for got in [Ok(Some(Got { item: ITEM, remaining: 7, batch: batch() })), Ok(None), Err(CallError::NotHere)] {
        test.check(GetMessage { log: LOG, attachment, consumer: 4 }, got);
    }
    for state in [GatewayState::Idle, GatewayState::WillSync] {
        test.check(ReportConsumers { log: LOG }, state);
    }
}

fn clients(test: &mut impl ExampleCheck) {
    let secret = u128::MAX / 3;
    test.check(DirectReply { secret, batch: Some(batch()) }, ReplyOutcome::Taken);
    test.check(DirectReply { secret, batch: Some(Bytes::new()) }, ReplyOutcome::Full);
    test.check(DirectReply { secret, batch: None }, ReplyOutcome::Gone);

    let plain = forwarded();
    test.check(plain.clone(), Taken { knows_sender: false });
    let login = MemberLogin { user: "ann".to_owned(), address: [10, 0, 0, 7].into() };
    let restricted =
        ForwardSubjects { logins: [(0, [login].into())].into(), streams: [(0, "ORDERS".to_owned())].into(), ..plain };
    test.check(restricted, Taken { knows_sender: true });
}

/// One interest, and one message without a stream.
pub(crate) fn forwarded() -> ForwardSubjects {
    let role = Role::Member("workers".to_owned());
    ForwardSubjects {
        is_whole: true,
        counts: vec![(Interest { vhost: "/".to_owned(), subject: "orders.>".to_owned(), role }, 300)],
        logins: Default::default(),
        messages: vec![[1, 1, 0, 1, 0, 0, 2]],
        streams: Default::default(),
        bytes: Bytes::from_static(b"/aahi"),
    }
}

/// A queue in all its numbers.
pub(crate) fn stats() -> QueueStats {
    let counts =
        QueueCounts { ready: 300, unacked: 2, delayed: 3, dead_pending: 4, consumers: 5, oldest_unacked_ms: Some(6) };
    let dead = Deaths { rejected: 1, expired: 2, delivery_limit: 3, maxlen: 4 };
    let traffic =
        QueueTraffic { published: 300, publish_rate: 1.5, delivered: 200, deliver_rate: 0.25, redelivered: 9 };
    QueueStats { counts, dead, traffic }
}

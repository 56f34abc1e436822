//! Requests about transactions, and their responses.
use std::fmt::Debug;

use model::assign::TopicPartition;
use model::coordinator::transaction::{Marker, Participants, TransactionCode};
use model::limits::GROUP_ID_BYTES_MAX;
use model::named::Named;
use model::transaction::{End, Outcome, ProducerEpoch};
use model::{GroupId, NodeId, PartitionIndex, TopicId};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Golden, check, variants};
use crate::rpc::peer_requests::PeerRequest;
use crate::rpc::transactions::{
    AddressedMarker, Consent, ITEMS_PER_REQUEST, PartitionTransactions, ShardTransactions, TransactionFilter,
    TransactionKey, TransactionPartition, TransactionQuery, TransactionReport, TransactionResponse, Verification,
};

const KEY: TransactionKey = TransactionKey { shard: 3, producer_id: 7, number: 300 };

/// A response is a `Report`, which has the same bytes.
pub(super) fn pin<T: Clone + Debug + PartialEq + Serialize + DeserializeOwned>(
    golden: &mut Golden,
    name: &str,
    value: &T,
) {
    super::pin(golden, name, &Named(value.clone()));
}

#[test]
fn peer_requests() {
    let producer = ProducerEpoch { id: 7, epoch: 2 };
    let to = TopicPartition { topic: TopicId([7; 16]), partition: PartitionIndex(1) };
    let participants = Participants { partitions: [to].into(), groups: ["readers".to_owned()].into() };
    let consent = Consent { id: "till".to_owned(), producer, number: 300, participants: participants.clone() };
    let verification = Verification { id: "till".to_owned(), producer, participants, adds: true };
    let marker = |outcome| Marker { producer, end: End { number: 300, outcome, next_epoch: 3 } };
    let markers = [Outcome::Abort, Outcome::Commit].map(|outcome| AddressedMarker {
        to,
        marker: marker(outcome),
        coordinator_epoch: 5,
    });
    let list = |filter| TransactionQuery::List { shard: 3, filter };

    check("18/transaction-questions", |golden| {
        variants!(golden, TransactionQuery as TransactionQuestion {
            Verify: TransactionQuery::Verify(verification);
            WriteMarkers: TransactionQuery::WriteMarkers(markers.into());
            List: list(TransactionFilter::All), list(TransactionFilter::Unfinished),
                list(TransactionFilter::Id("till".to_owned())), list(TransactionFilter::Keys([KEY].into()));
            Abort: TransactionQuery::Abort { id: "till".to_owned(), number: 300 };
            Open: TransactionQuery::Open(None), TransactionQuery::Open(Some(GroupId(1024)));
            Announce: TransactionQuery::Announce(consent);
        });
    });
}

#[test]
fn answers() {
    let report = TransactionReport {
        id: "till".to_owned(),
        state: "Ongoing".to_owned(),
        coordinator: NodeId(2),
        producer_id: 7,
        producer_epoch: 2,
        timeout_ms: 60_000,
        started_ms: Some(1_700_000_000_000),
        age_ms: Some(300),
        partitions: vec![TransactionPartition { topic: "orders".to_owned(), partition: 1 }],
        groups: vec!["readers".to_owned()],
    };
    let open = PartitionTransactions {
        log: GroupId(1024),
        topic: "orders".to_owned(),
        partition: 1,
        last_stable_offset: 5,
        high_watermark: 9,
        open: 2,
        oldest: KEY,
        oldest_age_ms: 300,
    };

    check("18/transaction-answers", |golden| {
        variants!(golden, TransactionResponse as TransactionAnswer {
            Verify: TransactionResponse::Verify(Ok(300)), TransactionResponse::Verify(Err(TransactionCode::ProducerFenced));
            WriteMarkers: TransactionResponse::WriteMarkers(vec![true, false]);
            List: TransactionResponse::List(ShardTransactions { rows: vec![(KEY, report)], is_cut: true });
            Abort: TransactionResponse::Abort(Ok(())), TransactionResponse::Abort(Err(TransactionCode::InvalidTxnState));
            Open: TransactionResponse::Open(vec![open]);
            Announce: TransactionResponse::Announce;
        });
    });
}

#[test]
fn the_largest_requests_can_be_decoded() {
    let id = "\u{1}".repeat(GROUP_ID_BYTES_MAX);
    let producer = ProducerEpoch { id: i64::MAX, epoch: i16::MAX };
    let marker = Marker { producer, end: End { number: u64::MAX, outcome: Outcome::Commit, next_epoch: i16::MAX } };
    let numbers = || (0..i32::MAX).rev().take(ITEMS_PER_REQUEST);
    let topic_partitions =
        || numbers().map(|index| TopicPartition { topic: TopicId([255; 16]), partition: PartitionIndex(index) });

    let participants = Participants { partitions: topic_partitions().collect(), groups: [id.clone()].into() };
    let markers = topic_partitions().map(|to| AddressedMarker { to, marker, coordinator_epoch: i32::MAX });
    let keys = numbers().map(|shard| TransactionKey { shard, producer_id: i64::MAX, number: u64::MAX });
    let consent = Consent { id: id.clone(), producer, number: u64::MAX, participants: participants.clone() };
    for request in [
        TransactionQuery::Announce(consent),
        TransactionQuery::Verify(Verification { id, producer, participants, adds: false }),
        TransactionQuery::WriteMarkers(markers.collect()),
        TransactionQuery::List { shard: 0, filter: TransactionFilter::Keys(keys.collect()) },
    ] {
        let request = PeerRequest::Transactions(Named(request));
        assert_eq!(PeerRequest::decode(&request.encode()).unwrap(), request);
    }
}

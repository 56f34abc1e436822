//! Encoding, splitting and length checks of appends. `golden_tests/wire` pins their bytes.

use bytes::Bytes;
use model::NodeId;
use model::command::Payload;
use openraft::raft::AppendEntriesRequest;

use super::*;
use crate::types::{Data, EntryPayload, Members, Vote};

fn replica(node: u32) -> ReplicaId {
    ReplicaId::new(NodeId(node), 1)
}

fn ballot() -> Ballot {
    Ballot { term: 7, replica: replica(2), committed: true }
}

fn entries() -> Vec<Entry> {
    let data = Payload::append(5, vec![Bytes::from_static(b"first"), Bytes::from_static(b"second")]);
    let voters = [replica(1), replica(2)].into();
    let members = Members { voters: vec![voters], everybody: [replica(1), replica(2), replica(3)].into() };
    vec![
        Entry::new(log_id(7, 10), EntryPayload::Blank),
        Entry::new(log_id(7, 11), EntryPayload::Normal(Data(data))),
        Entry::new(log_id(7, 12), EntryPayload::Membership(members.to_raft().unwrap())),
    ]
}

fn request() -> AppendEntriesRequest<TypeConfig> {
    AppendEntriesRequest {
        vote: Vote::from(ballot()),
        prev_log_id: Some(log_id(6, 9)),
        entries: entries(),
        leader_commit: Some(log_id(6, 8)),
    }
}

#[test]
fn an_append_survives_the_way_in_any_slicing() {
    let (head, body) = append(request(), None, false);
    assert_eq!(body.len(), 6, "three heads, two batches, one membership: slices of what is stored, no copies");
    let whole = Bytes::from(body.concat());
    let frame = Request { from: replica(2), to: replica(1), call: Call::Append(head) }.to_frame(body);
    for frame in [Frame { head: frame.head.clone(), body: vec![whole] }, frame] {
        let back = Request::from_frame(&frame).unwrap();
        let Call::Append(head) = back.call else { panic!("{back:?}") };
        let back = head.into_raft(frame.joined()).unwrap();
        assert_eq!(
            (back.vote, back.prev_log_id, back.leader_commit),
            (request().vote, Some(log_id(6, 9)), Some(log_id(6, 8)))
        );
        assert_eq!(back.entries.len(), 3);
        for (back, sent) in back.entries.into_iter().zip(entries()) {
            assert_eq!(back.log_id, sent.log_id);
            assert_eq!(to_payload(back.payload), to_payload(sent.payload));
        }
    }
}

#[test]
fn an_append_is_cut_into_some_that_follow_each_other() {
    let entry = |index| {
        let data = Payload::append(5, vec![Bytes::from(vec![0; 100 * index as usize])]);
        Entry::new(log_id(7, index), EntryPayload::Normal(Data(data)))
    };
    let whole = |entries| AppendEntriesRequest { entries, prev_log_id: Some(log_id(7, 0)), ..request() };
    let parts = split(whole((1..=5).map(entry).collect()), 400);
    let indexes =
        |part: &AppendEntriesRequest<TypeConfig>| part.entries.iter().map(|entry| entry.log_id.index).collect();
    let found: Vec<Vec<u64>> = parts.iter().map(indexes).collect();
    assert_eq!(found, [vec![1, 2], vec![3], vec![4], vec![5]], "a larger entry goes alone");
    let before: Vec<_> = parts.iter().map(|part| part.prev_log_id.unwrap().index).collect();
    assert_eq!(before, [0, 2, 3, 4]);
    assert!(parts.iter().all(|part| part.vote == request().vote && part.leader_commit == request().leader_commit));
    let nothing = split(whole(Vec::new()), 400);
    assert_eq!((nothing.len(), nothing[0].prev_log_id), (1, Some(log_id(7, 0))), "a request without entries is one");
}

#[test]
fn a_compressed_entry_is_sent_as_stored_and_counts_with_its_uncompressed_size() {
    let mut payload = Payload::append(5, vec![vec![7; 100_000].into()]);
    compression::Compressor::default().compress(&mut payload, || Some(compression::Codec::Lz4));
    let compressed = payload.compressed.clone().unwrap();
    let lookalike = Payload::append(5, vec![compressed.clone()]);
    let mut sent = request();
    sent.entries[1].payload = EntryPayload::Normal(Data(lookalike));
    sent.entries[2].payload = EntryPayload::Normal(Data(payload.clone()));
    assert!(entry_bytes(&sent) > 100_000);

    let (head, body) = append(sent, None, false);
    assert_eq!(body.last(), Some(&compressed));
    let frame = Request { from: replica(2), to: replica(1), call: Call::Append(head.clone()) }.to_frame(body);
    assert_eq!(compression_saved_bytes(&frame.head, &frame.body), payload.len() - compressed.len());
    let joined = [Bytes::from(frame.body.concat())];
    assert_eq!(compression_saved_bytes(&frame.head, &joined), payload.len() - compressed.len());
    let received = head.into_raft(frame.joined()).unwrap().entries.remove(2);
    assert_eq!(to_payload(received.payload), payload);
}

#[test]
fn lengths_that_lie_are_rejected() {
    let (head, body) = append(request(), None, false);
    let whole = Bytes::from(body.concat());
    for end in 0..whole.len() {
        assert!(head.clone().into_raft(whole.slice(..end)).is_err(), "cut at {end}");
    }
    let mut longer = whole.to_vec();
    longer.push(0);
    assert!(head.clone().into_raft(Bytes::from(longer)).is_err());
    let mut hole = head.clone();
    hole.entries[1].at.index += 1;
    assert!(hole.into_raft(whole.clone()).is_err(), "a hole in the indexes");
    let mut huge = head;
    huge.entries[0].bytes = u64::MAX;
    assert!(huge.into_raft(whole).is_err());
}

#[test]
fn a_transfer_overrides_only_the_lease_of_the_previous_terms_leader() {
    let overridden = |term, transfer| {
        let candidate = Ballot { term, replica: replica(3), committed: false };
        Candidacy { candidate, last: None, transfer }.into_raft(Some(ballot())).leadership_transfer_from
    };
    assert_eq!(overridden(8, true), Some(ballot().into()));
    assert_eq!([overridden(8, false), overridden(7, true), overridden(9, true)], [None; 3]);
}

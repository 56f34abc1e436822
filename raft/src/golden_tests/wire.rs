//! The calls of Raft between nodes, and their responses.

use bytes::Bytes;
use model::command::Payload;

use super::{Golden, at, ballot, check, members, pin, replica, variants};
use crate::Frame;
use crate::sleep::rules::SleepAgreement;
use crate::types::{Entry, EntryPayload, from_payload, log_id, to_payload};
use crate::wire::{Answer, Append, Call, Candidacy, EntryHead, LogDigest, Rejection, Request, append};

fn append_of(entries: Vec<EntryHead>) -> Append {
    Append {
        leader: ballot(),
        previous: Some(at(9)),
        committed: Some(at(300)),
        entries,
        digest: Some(LogDigest { index: 2, digest: u64::MAX / 3 }),
        asleep: true,
    }
}

#[test]
fn calls() {
    /// Pins the call with its sender and receiver, as it is sent.
    fn pin(golden: &mut Golden, name: &str, call: &Call) {
        super::pin(golden, name, &Request { from: replica(2), to: replica(1), call: call.clone() });
    }
    check("14/calls", |golden| {
        let candidacy = Candidacy { candidate: ballot(), last: Some(at(300)), transfer: true };
        let first = Candidacy { last: None, transfer: false, ..candidacy };
        let entries = vec![EntryHead { at: at(10), bytes: 300 }, EntryHead { at: at(11), bytes: 24 }];
        let bare = Append { previous: None, committed: None, digest: None, asleep: false, ..append_of(Vec::new()) };
        variants!(golden, Call {
            Append: Call::Append(append_of(entries)), Call::Append(bare);
            Vote: Call::Vote(candidacy), Call::Vote(first);
            PreVote: Call::PreVote(candidacy);
            Transfer: Call::Transfer { leader: ballot(), target: replica(1), last: Some(at(300)) },
                Call::Transfer { leader: ballot(), target: replica(1), last: None };
            Snapshot: Call::Snapshot { leader: ballot(), last: Some(at(300)), members: members() };
            Sleep: Call::Sleep(SleepAgreement { leader: replica(2), term: 7, last: at(9) });
            Wake: Call::Wake;
            Term: Call::Term;
        });
    });
}

#[test]
fn answers() {
    check("14/answers", |golden| {
        variants!(golden, Answer {
            Appended: Answer::Appended;
            Conflict: Answer::Conflict;
            HigherVote: Answer::HigherVote(ballot());
            Vote: Answer::Vote { vote: ballot(), granted: true, last: Some(at(300)) },
                Answer::Vote { vote: ballot(), granted: false, last: None };
            Transferred: Answer::Transferred;
            NotTransferred: Answer::NotTransferred("it lacks entries".to_owned());
            Snapshot: Answer::Snapshot(ballot());
            Refused: Answer::Refused(Rejection::Stopped);
            Asleep: Answer::Asleep;
            Awake: Answer::Awake("its log is another one".to_owned());
            Term: Answer::Term(300);
        });
        variants!(golden, Rejection as Refusal {
            NotOpen: Rejection::NotOpen;
            OtherReplica: Rejection::OtherReplica(replica(3));
            Stopped: Rejection::Stopped;
            Malformed: Rejection::Malformed("entry 9 ends after the frame".to_owned());
            Asleep: Rejection::Asleep;
        });
    });
}

/// The body of an append: stored entries, one after the other.
#[test]
fn entries_of_an_append() {
    let batches = vec![Bytes::from_static(b"first"), Bytes::from_static(b"second")];
    let membership = EntryPayload::Membership(members().members.to_raft().unwrap());
    let payloads = [EntryPayload::Blank, from_payload(Payload::append(5, batches)).unwrap(), membership];
    let entries: Vec<Entry> =
        (10..).zip(payloads).map(|(index, payload)| Entry { log_id: log_id(7, index), payload }).collect();
    let request = openraft::raft::AppendEntriesRequest {
        vote: ballot().into(),
        prev_log_id: Some(log_id(6, 9)),
        entries: entries.clone(),
        leader_commit: Some(log_id(6, 8)),
    };
    let (head, body) = append(request, None, false);
    check("14/append", |golden| {
        let request = Request { from: replica(2), to: replica(1), call: Call::Append(head) };
        pin(golden, "head", &request);
        let stored = golden.bytes("body", &body.concat());
        let Call::Append(head) = request.call else { panic!("an append") };
        let frame = Frame { head: Bytes::new(), body: vec![Bytes::from(stored)] };
        let read = head.into_raft(frame.joined()).unwrap().entries;
        let all = |entries: Vec<Entry>| entries.into_iter().map(|entry| (entry.log_id, to_payload(entry.payload)));
        assert!(all(read).eq(all(entries)));
    });
}

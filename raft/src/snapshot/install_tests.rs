//! A follower installs snapshots while it still has entries to write or apply.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use model::coordinator::CoordinatorMachine;
use model::{GroupId, NodeId, ReplicaId};
use openraft::raft::AppendEntriesRequest;
use storage::engine::sim::SimDisk;

use crate::types::{Ballot, Entry, EntryPayload, LogId, Members, Position, SetMembers, log_id};
use crate::wire::{self, Answer, Call, Request};
use crate::{Error, Frame, Kind, Lane, Options, RaftGroups, Transport, TransportError};

const GROUP: GroupId = GroupId(1024);
const SYNC: Duration = Duration::from_millis(20);

type Answering = BoxFuture<'static, Result<Frame, Error>>;

struct Silent;

impl Transport for Silent {
    fn call(&self, _: NodeId, _: Lane, _: GroupId, _: Frame) -> BoxFuture<'static, Result<Frame, TransportError>> {
        futures::future::pending().boxed()
    }
}

fn replica(node: u32) -> ReplicaId {
    ReplicaId::new(NodeId(node), 1)
}

fn leader(term: u64) -> Ballot {
    Ballot { term, replica: replica(1), committed: true }
}

/// A follower with a slow disk. It holds the entries 1 to 9 of term 1, and does not know that any is committed.
struct Follower {
    groups: RaftGroups,
    disk: SimDisk,
}

impl Follower {
    async fn new() -> Self {
        let disk = SimDisk::new(1);
        disk.set_fsync(SYNC, SYNC);
        let follower = Self::open(disk).await;
        follower.append(leader(1), 9).await.unwrap();
        follower
    }

    async fn open(disk: SimDisk) -> Self {
        let (writer, reader) = storage::open(disk.open(), storage::Options::default()).unwrap();
        let groups = RaftGroups::new(Options::default(), writer, reader, std::sync::Arc::new(Silent));
        groups.open(GROUP, Kind::Coordinator, replica(2), Some(vec![replica(1), replica(2)])).await.unwrap();
        Self { groups, disk }
    }

    fn send(&self, call: Call, body: Vec<Bytes>) -> Answering {
        self.groups.handle(NodeId(1), GROUP, Request { from: replica(1), to: replica(2), call }.to_frame(body))
    }

    fn append(&self, leader: Ballot, last: u64) -> Answering {
        self.append_after(leader, log_id(0, 0), log_id(1, last))
    }

    /// Sends the entries up to `last`, all in its term.
    fn append_after(&self, leader: Ballot, previous: LogId, last: LogId) -> Answering {
        let blank = |index| Entry { log_id: LogId { index, ..last }, payload: EntryPayload::Blank };
        let entries = (previous.index + 1..=last.index).map(blank).collect();
        let request =
            AppendEntriesRequest { vote: leader.into(), prev_log_id: Some(previous), entries, leader_commit: None };
        let (head, body) = wire::append(request, None, false);
        self.send(Call::Append(head), body)
    }

    fn snapshot(&self, index: u64) -> Answering {
        let everybody = BTreeSet::from([replica(1), replica(2)]);
        let members = Members { voters: vec![everybody.clone()], everybody };
        let members = SetMembers { at: Some(Position { term: 0, index: 0 }), members };
        let call = Call::Snapshot { leader: leader(3), last: Some(Position { term: 1, index }), members };
        self.send(call, vec![storage::codec::encode(&CoordinatorMachine::default())])
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_does_not_overtake_entries_that_wait_to_be_applied() {
    for has_earlier_snapshot in [false, true] {
        for pause_ms in 0..30 {
            let pause = || tokio::time::sleep(Duration::from_millis(pause_ms));
            let follower = Follower::new().await;
            if has_earlier_snapshot {
                drop(follower.snapshot(3));
                pause().await;
            }
            let _repeated = [5, 6].map(|last| follower.append(leader(3), last));
            pause().await;
            let answer = Answer::from_frame(&follower.snapshot(20).await.unwrap()).unwrap();
            assert_eq!(answer, Answer::Snapshot(leader(3)), "{has_earlier_snapshot}, {pause_ms} ms");
            assert_eq!(follower.groups.get(GROUP).unwrap().published().last(), Some(log_id(1, 20)));
        }
    }
}

/// The follower holds an uncommitted entry of term 2, and the snapshot ends at a higher index in term 1. The simulation
/// cannot run this case, because a debug assertion of openraft rejects it.
#[tokio::test(start_paused = true)]
async fn a_snapshot_replaces_entries_of_a_later_term_also_across_a_power_failure() {
    for failure_ms in (0..100).step_by(5).map(Some).chain([None]) {
        let mut follower = Follower::new().await;
        follower.append_after(leader(2), log_id(1, 9), log_id(2, 10)).await.unwrap();
        if let Some(failure_ms) = failure_ms {
            drop(follower.snapshot(20));
            tokio::time::sleep(Duration::from_millis(failure_ms)).await;
            follower.disk.crash(0);
            follower.groups.close(GROUP).await.ok();
            follower = Follower::open(follower.disk).await;
        }

        follower.snapshot(20).await.unwrap();
        let response = follower.append_after(leader(3), log_id(1, 20), log_id(3, 21)).await.unwrap();
        assert_eq!(Answer::from_frame(&response).unwrap(), Answer::Appended, "{failure_ms:?}");
        tokio::time::sleep(SYNC * 2).await;
        let metrics = follower.groups.get(GROUP).unwrap().metrics();
        assert_eq!([metrics.purged, metrics.applied, metrics.last], [Some(20), Some(20), Some(21)], "{failure_ms:?}");
    }
}

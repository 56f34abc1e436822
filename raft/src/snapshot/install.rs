//! Hands the snapshots that a replica receives to openraft, one at a time.
//! openraft forgets the ids of the entries below a snapshot when the snapshot arrives, and panics if it still has to
//! apply some of them (databendlabs/openraft#2116). Entries wait to be applied like that only behind an earlier
//! snapshot that is being written.

use std::sync::Arc;

use openraft::errors::Fatal;
use tokio::sync::Mutex;

use crate::state_machine::Raft;
use crate::types::{Snapshot, TypeConfig, Vote};

/// Installs the snapshots of one replica.
#[derive(Default)]
pub(crate) struct Installer {
    turn: Arc<Mutex<()>>,
}

impl Installer {
    /// Installs `snapshot` once the one before it is installed. Returns the replica's vote.
    pub(crate) async fn install(
        &self,
        raft: Raft,
        leader: Vote,
        snapshot: Snapshot,
    ) -> Result<Vote, Fatal<TypeConfig>> {
        let turn = self.turn.clone().lock_owned().await;
        // A task of its own keeps the turn when the leader's connection ends, since openraft goes on installing.
        let installing = tokio::spawn(async move {
            let _turn = turn;
            raft.install_full_snapshot(leader, snapshot).await.map(|response| response.vote)
        });
        installing.await.unwrap_or(Err(Fatal::Stopped))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use bytes::Bytes;
    use futures::FutureExt;
    use futures::future::BoxFuture;
    use model::coordinator::CoordinatorMachine;
    use model::{GroupId, NodeId, ReplicaId};
    use openraft::raft::AppendEntriesRequest;
    use storage::engine::sim::SimDisk;

    use crate::types::{Ballot, Entry, EntryPayload, Members, Position, SetMembers, log_id};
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
    struct Follower(RaftGroups);

    impl Follower {
        async fn new() -> Self {
            let disk = SimDisk::new(1);
            disk.set_fsync(SYNC, SYNC);
            let (writer, reader) = storage::open(disk.open(), storage::Options::default()).unwrap();
            let follower = Self(RaftGroups::new(Options::default(), writer, reader, std::sync::Arc::new(Silent)));
            follower.0.open(GROUP, Kind::Coordinator, replica(2), Some(vec![replica(1), replica(2)])).await.unwrap();
            follower.append(leader(1), 9).await.unwrap();
            follower
        }

        fn send(&self, call: Call, body: Vec<Bytes>) -> Answering {
            self.0.handle(NodeId(1), GROUP, Request { from: replica(1), to: replica(2), call }.to_frame(body))
        }

        fn append(&self, leader: Ballot, last: u64) -> Answering {
            let request = AppendEntriesRequest {
                vote: leader.into(),
                prev_log_id: Some(log_id(0, 0)),
                entries: (1..=last)
                    .map(|index| Entry { log_id: log_id(1, index), payload: EntryPayload::Blank })
                    .collect(),
                leader_commit: None,
            };
            let (head, body) = wire::append(request, None, false);
            self.send(Call::Append(head), body)
        }

        fn snapshot(&self, index: u64) -> Answering {
            let everybody = BTreeSet::from([replica(1), replica(2)]);
            let members = Members { voters: vec![everybody.clone()], everybody };
            let members = SetMembers { at: Some(Position { term: 0, index: 0 }), members };
            let call = Call::Snapshot { leader: leader(2), last: Some(Position { term: 1, index }), members };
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
                let _repeated = [5, 6].map(|last| follower.append(leader(2), last));
                pause().await;
                let answer = Answer::from_frame(&follower.snapshot(20).await.unwrap()).unwrap();
                assert_eq!(answer, Answer::Snapshot(leader(2)), "{has_earlier_snapshot}, {pause_ms} ms");
                assert_eq!(follower.0.get(GROUP).unwrap().published().last(), Some(log_id(1, 20)));
            }
        }
    }
}

//! The copy of a replica that has lost its majority: it holds the entries that the replica has synced and not applied.

use std::ops::RangeInclusive;
use std::time::Duration;

use model::command::{Payload, Tag};
use model::controller::{Command, Registration};
use model::coordinator::{self, Join, Member, Protocol, Who};
use model::{NodeId, StoreId};
use raft::backup::{Cut, Frame};
use raft::{Group, Kind};
use storage::codec;

use crate::harness::*;

/// An entry that changes a machine of this kind.
fn change(kind: Kind) -> Payload {
    match kind {
        Kind::Partition => payload("confirmed"),
        Kind::Controller => {
            let node = Registration { id: NodeId(1), store: StoreId(1), listeners: [].into(), rack: None };
            Payload::command(Tag::Controller, 1, codec::encode(&Command::RegisterNode(node)))
        }
        Kind::Coordinator => {
            let protocols = vec![Protocol { name: "range".to_owned(), metadata: b"t".to_vec() }];
            let join = Join {
                who: Who { group: "g".to_owned(), member: "a".to_owned(), generation: -1, ..Who::default() },
                is_new: true,
                member: Member { protocols, ..Member::default() },
                protocol_type: "consumer".to_owned(),
                members_max: u32::MAX,
                gathers: false,
                embedded: None,
                migration: Default::default(),
            };
            Payload::command(Tag::Coordinator, 1, codec::encode(&coordinator::Command::Join(join)))
        }
    }
}

async fn cut_of(group: &Group) -> Cut {
    Cut::take(group).await.0
}

/// Reads in the smallest pieces.
async fn frames(cut: &Cut, indexes: RangeInclusive<u64>) -> Vec<Frame> {
    let mut frames = Vec::new();
    for index in indexes {
        let piece = cut.read(index, 1).await.unwrap();
        frames.push(Frame::read(&mut &piece[..]).unwrap().expect("a frame"));
    }
    frames
}

#[tokio::test(start_paused = true)]
async fn the_last_replica_gives_what_its_leader_had_confirmed() {
    for kind in [Kind::Partition, Kind::Controller, Kind::Coordinator] {
        let mut cluster = Cluster::new(3, 3, kind).await;
        let leader = cluster.leader().await;
        let survivor = leader % 3 + 1;
        cluster.crash(survivor % 3 + 1, 0).await;

        // The survivor syncs the entry, and its power fails before it hears of the commit.
        let led = cluster.group(leader);
        let index = led.propose(vec![change(kind)]).await.remove(0).unwrap().index;
        cluster.crash(survivor, 0).await;
        let of_leader = cut_of(&led).await;
        let confirmed = frames(&of_leader, of_leader.indexes()).await;
        cluster.crash(leader, 0).await;

        let mut cut = cut_of(&cluster.restart(survivor).await).await;
        assert!(*cut.indexes().end() < index, "{kind:?}: the survivor has applied the entry");
        assert_eq!(frames(&cut, cut.log_end().unwrap().indexes).await, confirmed, "{kind:?}");

        assert!(cut.digest().is_some());
        cut.hide_security();
        assert_eq!(cut.digest(), None, "{kind:?}: the digest tells of what is hidden");
    }
}

#[tokio::test(start_paused = true)]
async fn unapplied_entries_that_a_new_leader_has_replaced_are_not_copied() {
    let cluster = Cluster::new(3, 3, Kind::Partition).await;
    let old = cluster.leader().await;
    let deposed = cluster.group(old);
    write(&deposed, "confirmed").await.unwrap();
    cluster.isolate(old);
    assert!(write(&deposed, "unconfirmed").await.is_err());

    let cut = cut_of(&deposed).await;
    let unapplied = cut.indexes().end() + 1;
    assert!(cut.read(unapplied, usize::MAX).await.unwrap().ends_with(b"unconfirmed"));

    let new = cluster.leader_among(&[old % 3 + 1, (old + 1) % 3 + 1]).await;
    write(&cluster.group(new), "later").await.unwrap();
    cluster.heal();
    tokio::time::sleep(Duration::from_secs(1)).await;
    cluster.converge().await;
    assert!(cut.read(unapplied, usize::MAX).await.is_err());
}

/// The backlog is several times as large as what a replica reads ahead of its state machine.
#[tokio::test(start_paused = true)]
async fn replicas_apply_all_large_writes_that_were_committed_during_a_pause() {
    let cluster = Cluster::new(3, 3, Kind::Partition).await;
    let leader = cluster.leader().await;
    cluster.group(leader).wake().await.unwrap();
    let first_index = cluster.converge().await + 1;
    let pauses = [Cut::take(&cluster.group(leader)).await, Cut::take(&cluster.group(leader % 3 + 1)).await];
    let writes = cluster.group(leader).propose((10..40).map(|n| payload(&n.to_string().repeat(256 << 10))).collect());
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(cluster.group(leader).metrics().committed, Some(first_index + 29));

    drop(pauses);
    let indexes: Vec<u64> = writes.await.into_iter().map(|written| written.unwrap().index).collect();
    assert_eq!(indexes, Vec::from_iter(first_index..first_index + 30));
    cluster.converge().await;
    assert_eq!(cluster.group(leader).partition(|log| log.next_offset()), Some(30));
}

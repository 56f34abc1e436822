//! A coordinator shard: commands and replies, and that its groups outlive the leader, restarts and a purged log.

use std::time::Duration;

use model::assign::TopicPartition;
use model::command::{Payload, Tag};
use model::coordinator::{self, Command, Commit, CoordinatorMachine, Join, Member, Offset, Phase, Protocol, Who};
use model::{PartitionIndex, Reply, TopicId};
use raft::{Group, Kind};
use storage::codec;

use crate::harness::*;

fn joins(member: &str) -> Command {
    let who = Who { group: "g".to_owned(), member: member.to_owned(), generation: -1, ..Who::default() };
    let protocols = vec![Protocol { name: "range".to_owned(), metadata: b"t".to_vec() }];
    let member = Member { protocols, ..Member::default() };
    let protocol_type = "consumer".to_owned();
    Command::Join(Join {
        who,
        is_new: true,
        member,
        protocol_type,
        members_max: u32::MAX,
        gathers: false,
        embedded: None,
        migration: Default::default(),
    })
}

async fn ask(group: &Group, commands: Vec<Command>) -> Vec<coordinator::Reply> {
    let payload = |command: &Command| Payload::command(Tag::Coordinator, 1, codec::encode(command));
    let proposed = group.propose(commands.iter().map(payload).collect()).await;
    let reply = |reply| match reply {
        Reply::Coordinator(reply) => reply,
        other => panic!("{other:?}"),
    };
    proposed.into_iter().map(|proposed| reply(proposed.unwrap().reply)).collect()
}

/// Waits until the shard is equal everywhere.
async fn same(cluster: &Cluster) -> CoordinatorMachine {
    let shard = |group: Group| group.coordinator(CoordinatorMachine::clone).unwrap();
    for _ in 0..1_000 {
        let shards: Vec<_> = cluster.nodes.values().map(|groups| shard(groups.get(GROUP).unwrap())).collect();
        if shards.windows(2).all(|pair| pair[0] == pair[1]) {
            return shards[0].clone();
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("shards differ for 10 s");
}

#[tokio::test(start_paused = true)]
async fn a_shard_goes_on_under_another_leader_and_after_a_restart() {
    let mut cluster = Cluster::new(3, 3, Kind::Coordinator).await;
    let leader = cluster.leader().await;
    let done = coordinator::Reply::Done(Ok(()));
    assert_eq!(ask(&cluster.group(leader), vec![joins("a"), joins("b")]).await, [done.clone(), done.clone()]);
    cluster.crash(leader, 0).await;
    let next = cluster.group(cluster.leader().await);
    let phase = |shard: &CoordinatorMachine| shard.group("g").unwrap().classic().map(|group| group.phase);
    assert_eq!(next.coordinator(phase).unwrap(), Some(Phase::Preparing), "in the middle of a rebalance");
    let turn = coordinator::Turn { group: "g".to_owned(), generation: 1 };
    assert_eq!(ask(&next, vec![Command::EndJoin(turn)]).await, [done]);
    cluster.restart(leader).await;
    let shard = same(&cluster).await;
    assert_eq!((phase(&shard), next.image()), (Some(Phase::Completing), None));
}

#[tokio::test(start_paused = true)]
async fn a_late_replica_gets_a_snapshot() {
    let cluster = Cluster::new(4, 3, Kind::Coordinator).await;
    let leader = cluster.group(cluster.leader().await);
    for hundred in 0..105 {
        let commands = (0..100).map(|number| joins(&format!("m{}", (hundred + number) % 40))).collect();
        ask(&leader, commands).await;
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(leader.metrics().purged > Some(8_000), "{:?}", leader.metrics());
    cluster.nodes[&4].open(GROUP, Kind::Coordinator, replica(4), None).await.unwrap();
    leader.add_learner(replica(4)).await.unwrap();
    leader.caught_up(replica(4), Duration::from_secs(10)).await.unwrap();
    let members = same(&cluster).await.group("g").and_then(|group| group.classic()).map(|group| group.members.len());
    assert_eq!(members, Some(40));
    assert!(cluster.group(4).metrics().snapshot.is_some(), "the replica got a snapshot");
}

/// One commit each, of a group whose id is as long as Kafka's strings may be.
fn commits(count: usize) -> Vec<Command> {
    let commit = |number: usize| {
        let who = Who { group: format!("{number:032700}"), generation: -1, ..Who::default() };
        let topic_partition = TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(0) };
        let metadata = String::new();
        let name = "t".to_owned();
        let offset = Offset { offset: 1, leader_epoch: -1, metadata, retention_ms: None, committed_ms: 0, name };
        Command::Commit(Commit { who, offsets: vec![(topic_partition, offset)] })
    };
    (0..count).map(commit).collect()
}

/// A snapshot is due every 16 MiB, and 4,200 of these groups exceed its size limit. Only a leader of an older build
/// lets a shard grow so large; the replica then keeps its log and can still restart.
#[tokio::test(start_paused = true)]
async fn a_shard_too_large_for_a_snapshot_starts_again_and_can_shrink() {
    let mut cluster = Cluster::new(1, 1, Kind::Coordinator).await;
    let group = cluster.group(cluster.leader().await);
    for commits in commits(4_700).chunks(100) {
        ask(&group, commits.to_vec()).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(group.outgrown() > Some(codec::LIMIT_MAX as u64), "{:?}", group.outgrown());
    cluster.crash(1, 0).await;
    let group = cluster.restart(1).await;
    cluster.leader().await;
    assert_eq!(group.coordinator(|shard| shard.groups().count()), Some(4_700));

    let purged = group.metrics().purged;
    let gone = |number: usize| Command::DeleteGroup(format!("{number:032700}"));
    for first in (0..2_400).step_by(100) {
        ask(&group, (first..first + 100).map(gone).collect()).await;
    }
    // Deletions name what they delete: 16 MiB of them make the next snapshot due.
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(group.outgrown(), None);
    assert!(group.metrics().purged > purged, "{:?}", group.metrics());
}

#[tokio::test(start_paused = true)]
async fn a_shard_takes_no_more_bytes_than_its_leader_counts() {
    let cluster = Cluster::new(1, 1, Kind::Coordinator).await;
    let group = cluster.group(cluster.leader().await);
    let turn = coordinator::Turn { group: "g".to_owned(), generation: 0 };
    ask(&group, (0..50).map(|number| joins(&format!("m{number}"))).chain([Command::EndJoin(turn)]).collect()).await;
    ask(&group, commits(3)).await;
    let shard = group.coordinator(CoordinatorMachine::clone).unwrap();
    let bytes = codec::encode(&shard).len();
    let counted = shard.stored_bytes();
    assert!(bytes <= counted && counted < bytes + bytes / 2, "{bytes} bytes, {counted} counted");
}

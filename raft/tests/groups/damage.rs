//! Bad sectors under a replica: replication survives them, and a quarantine never takes the majority away.

use std::time::Duration;

use model::command::{Payload, Tag};
use model::controller::{AllocateProducerIds, Command};
use model::{NodeId, ReplicaId};
use raft::{Error, Kind};
use storage::{RowKind, codec};
use tokio::time::sleep;

use crate::harness::*;

/// Long enough for a commit to reach every disk, and for a leader to retry a follower several times.
const SETTLE: Duration = Duration::from_secs(3);

/// Restarts a node, which empties its cache of entries.
async fn reboot(cluster: &mut Cluster, node: u32) {
    cluster.stop(node).await;
    cluster.restart(node).await;
}

/// Makes `node` the leader.
async fn lead(cluster: &Cluster, node: u32) {
    cluster.group(cluster.leader().await).transfer_leader(NodeId(node)).await.unwrap();
    cluster.leader_among(&[node]).await;
}

/// Writes 60 entries to a partition and restarts its first `nodes` nodes. Returns the index of the first entry.
async fn write_and_reboot(cluster: &mut Cluster, nodes: u32) -> u64 {
    let leader = cluster.group(cluster.leader().await);
    let first = write(&leader, "first").await.unwrap().index;
    for _ in 1..60 {
        write(&leader, "later").await.unwrap();
    }
    sleep(SETTLE).await;
    for node in 1..=nodes {
        reboot(cluster, node).await;
    }
    sleep(SETTLE).await;
    first
}

/// Opens an empty replica on `node`, and adds it as a learner.
async fn add_learner(cluster: &Cluster, node: u32) {
    let learner = ReplicaId::new(NodeId(node), 2);
    cluster.nodes[&node].open(GROUP, cluster.kind, learner, None).await.unwrap();
    cluster.group(cluster.leader().await).add_learner(learner).await.unwrap();
    sleep(SETTLE).await;
}

/// Three voters, of which the nodes 1 and 2 have found bad sectors at different entries while they replicated to the
/// learner on node 4. Node 2 leads. Returns the index of the entry that node 2 cannot read.
async fn two_damaged_voters() -> (Cluster, u64) {
    let mut cluster = Cluster::new(4, 3, Kind::Partition).await;
    let first = write_and_reboot(&mut cluster, 3).await;
    lead(&cluster, 1).await;
    assert!(cluster.disks[&1].add_bad_sector_at(GROUP, first + 5));
    assert!(cluster.disks[&2].add_bad_sector_at(GROUP, first + 40));

    add_learner(&cluster, 4).await;
    assert_eq!(cluster.group(4).metrics().last, Some(first + 4));
    lead(&cluster, 2).await;
    sleep(SETTLE).await;
    (cluster, first + 40)
}

#[tokio::test(start_paused = true)]
async fn leaders_with_different_bad_sectors_keep_running_and_fill_a_learner_together() {
    let (cluster, unreadable) = two_damaged_voters().await;
    assert_eq!(cluster.group(4).metrics().last, Some(unreadable - 1));
    write(&cluster.group(2), "still works").await.unwrap();

    lead(&cluster, 1).await;
    cluster.converge().await;
    assert_eq!(cluster.group(4).partition(|log| log.next_offset()), Some(61));
}

#[tokio::test(start_paused = true)]
async fn only_one_of_two_damaged_voters_is_quarantined() {
    let (mut cluster, _) = two_damaged_voters().await;
    assert!(!cluster.nodes[&3].quarantine_if_redundant(GROUP).await, "node 3 is intact");
    let at_once = tokio::join!(
        cluster.nodes[&1].quarantine_if_redundant(GROUP),
        cluster.nodes[&2].quarantine_if_redundant(GROUP)
    );
    assert_eq!(at_once, (false, false));

    cluster.cut(1, 3);
    assert!(!cluster.nodes[&1].quarantine_if_redundant(GROUP).await, "node 3 does not respond");
    cluster.heal();
    assert!(cluster.nodes[&1].quarantine_if_redundant(GROUP).await);
    assert!(!cluster.nodes[&2].quarantine_if_redundant(GROUP).await, "node 1 is quarantined");
    write(&cluster.group(2), "still works").await.unwrap();

    // Release 0.4.0 reads the same row.
    sleep(SETTLE).await;
    let mark = cluster.disks[&1].durable_row(GROUP, RowKind::Verdict).unwrap();
    assert!(String::from_utf8_lossy(&mark).contains("(os error 5)"));
    cluster.crash(1, 0).await;
    cluster.boot(1);
    let opened = cluster.nodes[&1].open(GROUP, Kind::Partition, replica(1), None).await;
    assert!(matches!(opened, Err(Error::Quarantined { .. })), "{opened:?}");
}

/// Node 1 leads without having committed: its search for the end of node 2's log has stopped at an entry that both
/// have. Node 3 is stopped.
async fn stuck_leader() -> Cluster {
    let mut cluster = Cluster::new(3, 3, Kind::Partition).await;
    let last_of_node_2 = write_and_reboot(&mut cluster, 3).await + 59;
    lead(&cluster, 1).await;
    cluster.converge().await;
    cluster.isolate(2);
    write(&cluster.group(1), "node 2 lacks this").await.unwrap();
    sleep(SETTLE).await;

    cluster.stop(3).await;
    reboot(&mut cluster, 1).await;
    assert!(cluster.disks[&1].add_bad_sector_at(GROUP, last_of_node_2));
    cluster.heal();
    sleep(2 * SETTLE).await;
    assert_eq!(cluster.group(1).metrics().matched[&replica(2)], Some(last_of_node_2 - 1));
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_damaged_leader_that_wins_again_finds_the_end_of_a_followers_log_in_its_vote() {
    let cluster = stuck_leader().await;
    assert!(cluster.nodes[&1].resign(GROUP, NodeId(2)));
    cluster.leader_among(&[1]).await;
    write(&cluster.group(1), "works again").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_followers_of_a_damaged_leader_elect_another_after_it_resigns() {
    let mut cluster = stuck_leader().await;
    cluster.restart(3).await;
    sleep(SETTLE).await;
    assert!(cluster.nodes[&1].resign(GROUP, NodeId(2)));
    cluster.leader_among(&[3]).await;
    write(&cluster.group(3), "works again").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_damaged_sole_voter_keeps_accepting_writes() {
    let mut cluster = Cluster::new(2, 1, Kind::Partition).await;
    let first = write_and_reboot(&mut cluster, 1).await;
    assert!(cluster.disks[&1].add_bad_sector_at(GROUP, first + 5));
    add_learner(&cluster, 2).await;
    assert_eq!(cluster.group(2).metrics().last, Some(first + 4));

    assert!(!cluster.nodes[&1].quarantine_if_redundant(GROUP).await);
    write(&cluster.group(1), "still works").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_cannot_apply_an_entry_is_quarantined_without_being_reopened() {
    let mut cluster = Cluster::new(3, 3, Kind::Partition).await;
    assert_eq!(cluster.leader().await, 1);
    let index = write(&cluster.group(1), "committed").await.unwrap().index;

    // The follower stores the entry, and loses power before it learns of the commit.
    while cluster.disks[&2].durable(GROUP, index).is_none() {
        sleep(DELAY).await;
    }
    cluster.crash(2, 0).await;
    cluster.isolate(2);
    let follower = cluster.restart(2).await;
    assert!(follower.metrics().applied < Some(index));
    assert!(cluster.disks[&2].add_bad_sector_at(GROUP, index));
    cluster.heal();
    sleep(SETTLE).await;

    assert!(follower.status_now().stopped.is_some());
    cluster.nodes[&2].quarantine_if_stopped_by_damage(GROUP);
    assert!(follower.quarantined().unwrap().contains("(os error 5)"));
    assert_eq!(cluster.disks[&2].written_row(GROUP, RowKind::Verdict), None);
}

#[tokio::test(start_paused = true)]
async fn a_controller_replaces_its_damaged_log_and_snapshot_from_memory() {
    let mut cluster = Cluster::new(3, 1, Kind::Controller).await;
    let allocate = Command::AllocateProducerIds(AllocateProducerIds { node: NodeId(1), count: 1 });
    let payloads = vec![Payload::command(Tag::Controller, 1, codec::encode(&allocate)); 20];
    let results = cluster.group(cluster.leader().await).propose(payloads).await;
    assert!(results.iter().all(Result::is_ok));
    sleep(SETTLE).await;
    reboot(&mut cluster, 1).await;
    let leader = cluster.group(cluster.leader().await);

    assert!(cluster.disks[&1].add_bad_sector_at(GROUP, 10));
    add_learner(&cluster, 2).await;
    assert_eq!(cluster.group(2).metrics().last, Some(9));
    cluster.nodes[&1].rewrite_from_memory(GROUP);
    sleep(SETTLE).await;
    assert!(!cluster.disks[&1].has_bad_rows());
    assert_eq!(cluster.group(2).image(), leader.image());

    assert!(cluster.disks[&1].add_bad_sector_in_rows(GROUP, RowKind::Snapshot));
    add_learner(&cluster, 3).await;
    assert_eq!(cluster.group(3).image(), leader.image());
    cluster.nodes[&1].rewrite_from_memory(GROUP);
    sleep(SETTLE).await;
    assert!(!cluster.disks[&1].has_bad_rows());
    assert_eq!(leader.status_now().stopped, None);
}

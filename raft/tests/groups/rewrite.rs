//! The steps of a recovery from a lost majority: forcing a replica, and freezing and replacing the controller's log.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use model::controller::recovery::{ForcedReplica, Installation, LogPosition, RecoveryRecord};
use model::controller::{ControllerMachine, Snapshot};
use model::{GroupId, ReplicaId};
use raft::{Error, Group, Kind};
use tokio::time::{sleep, timeout};

use crate::harness::*;

const TERM: u64 = 100_000;
const TOKEN: u64 = 7;
/// Tells the recovered metadata from the old one.
const NEXT_PRODUCER_ID: i64 = 77;

async fn force(cluster: &Cluster, node: u32, term: u64) -> io::Result<Vec<String>> {
    let forced = ForcedReplica { group: GROUP, replica: replica(node), term };
    cluster.nodes[&node].force(forced, cluster.kind, Vec::new()).await
}

/// Opens the group on `node`, and waits until the node leads it.
async fn reopen_as_leader(cluster: &Cluster, node: u32) -> Group {
    let group = cluster.nodes[&node].open(GROUP, cluster.kind, replica(node), None).await.unwrap();
    cluster.leader_among(&[node]).await;
    group
}

/// A partition with one committed record, whose leader is the only node that is left.
async fn last_survivor() -> (Cluster, u32) {
    let mut cluster = Cluster::new(3, 3, Kind::Partition).await;
    let leader = cluster.leader().await;
    write(&cluster.group(leader), "committed").await.unwrap();
    for node in (1..=3).filter(|node| *node != leader) {
        cluster.crash(node, 0).await;
    }
    (cluster, leader)
}

#[tokio::test(start_paused = true)]
async fn a_forced_replica_keeps_its_uncommitted_tail_and_leads_in_a_higher_term() {
    let (cluster, survivor) = last_survivor().await;
    assert!(write(&cluster.group(survivor), "tail").await.is_err());

    force(&cluster, survivor, TERM).await.unwrap();
    let group = reopen_as_leader(&cluster, survivor).await;
    write(&group, "after").await.unwrap();
    assert_eq!(texts(&cluster.disks[&survivor], &group).await, ["committed", "tail", "after"]);
    assert!(group.status_now().term > TERM);

    assert!(force(&cluster, survivor, TERM).await.is_err(), "a term must never be used twice");
}

#[tokio::test(start_paused = true)]
async fn forcing_can_be_repeated_after_a_crash_at_any_time() {
    for milliseconds in 0..12 {
        let (mut cluster, survivor) = last_survivor().await;
        cluster.crash(survivor, 0).await;
        cluster.boot(survivor);
        timeout(Duration::from_millis(milliseconds), force(&cluster, survivor, TERM)).await.ok();
        cluster.crash(survivor, milliseconds as usize % 2).await;

        let group = cluster.restart(survivor).await;
        assert_eq!(group.quarantined(), None, "after {milliseconds} ms");
        force(&cluster, survivor, 2 * TERM).await.unwrap();
        let group = reopen_as_leader(&cluster, survivor).await;
        write(&group, "after").await.unwrap();
        assert_eq!(texts(&cluster.disks[&survivor], &group).await, ["committed", "after"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_forced_learner_leads_and_other_replicas_can_join_it() {
    let mut cluster = Cluster::new(3, 1, Kind::Partition).await;
    let old = cluster.group(cluster.leader().await);
    cluster.nodes[&2].open(GROUP, Kind::Partition, replica(2), None).await.unwrap();
    old.add_learner(replica(2)).await.unwrap();
    write(&old, "committed").await.unwrap();
    cluster.converge().await;
    cluster.crash(1, 0).await;

    force(&cluster, 2, TERM).await.unwrap();
    let group = reopen_as_leader(&cluster, 2).await;
    let joined = cluster.nodes[&3].open(GROUP, Kind::Partition, replica(3), None).await.unwrap();
    group.add_learner(replica(3)).await.unwrap();
    write(&group, "after").await.unwrap();
    cluster.converge().await;
    assert_eq!(texts(&cluster.disks[&3], &joined).await, ["committed", "after"]);
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_does_not_exist_is_forced_with_an_empty_log() {
    for kind in [Kind::Partition, Kind::Coordinator] {
        let cluster = Cluster::new(1, 0, kind).await;
        assert!(force(&cluster, 1, TERM).await.unwrap().is_empty());
        let group = reopen_as_leader(&cluster, 1).await;
        assert_eq!(group.quarantined(), None);
    }
}

async fn open_controller(cluster: &Cluster, node: u32) -> Result<Group, Error> {
    let founders: Vec<ReplicaId> = (1..=5).map(replica).collect();
    cluster.nodes[&node].open(GroupId::CONTROLLER, Kind::Controller, replica(node), Some(founders)).await
}

/// Two of the controller's five voters, frozen.
async fn frozen_minority() -> Cluster {
    let cluster = Cluster::new(2, 0, Kind::Controller).await;
    for node in [1, 2] {
        open_controller(&cluster, node).await.unwrap();
        cluster.nodes[&node].freeze_controller(TOKEN).await.unwrap();
    }
    cluster
}

/// Installs metadata in which node 1 votes, node 2 learns, and [`GROUP`] is unknown.
async fn install(cluster: &Cluster, node: u32) -> io::Result<()> {
    let installation = Installation {
        last: LogPosition { term: TERM, index: 1_000 },
        voters: [replica(1)].into(),
        learners: [replica(2)].into(),
        unknown: [GROUP].into(),
        ..Installation::default()
    };
    let metadata = Snapshot { next_producer_id: NEXT_PRODUCER_ID, ..ControllerMachine::default().snapshot() };
    cluster.nodes[&node].install_metadata(replica(node), installation, raft::encode_metadata(&metadata)).await
}

#[tokio::test(start_paused = true)]
async fn a_freeze_survives_a_restart_and_ends_with_the_installation() {
    let mut cluster = frozen_minority().await;
    cluster.crash(1, 0).await;
    cluster.boot(1);
    assert!(matches!(open_controller(&cluster, 1).await, Err(Error::Stopped { .. })));
    assert_eq!(cluster.nodes[&1].recovery_record().unwrap().token, Some(TOKEN));

    let mut groups = Vec::new();
    for node in [1, 2] {
        install(&cluster, node).await.unwrap();
        assert!(install(&cluster, node).await.is_err(), "the replica is not frozen any more");
        groups.push(open_controller(&cluster, node).await.unwrap());
    }

    sleep(Duration::from_secs(10)).await;
    assert!(groups[0].status_now().is_leader);
    for group in groups {
        assert_eq!(group.image().unwrap().next_producer_id, NEXT_PRODUCER_ID);
        assert!(group.metrics().applied > Some(1_000), "the new leader's first entry has arrived");
    }
}

#[tokio::test(start_paused = true)]
async fn a_crash_during_the_installation_leaves_the_controller_frozen_or_installed() {
    let mut outcomes = BTreeSet::new();
    for milliseconds in 0..20 {
        let mut cluster = frozen_minority().await;
        timeout(Duration::from_millis(milliseconds), install(&cluster, 1)).await.ok();
        cluster.crash(1, milliseconds as usize % 2).await;
        cluster.boot(1);

        let is_frozen = cluster.nodes[&1].recovery_record().unwrap().is_frozen;
        if is_frozen {
            install(&cluster, 1).await.unwrap();
        }
        let group = open_controller(&cluster, 1).await.unwrap();
        assert_eq!(group.image().unwrap().next_producer_id, NEXT_PRODUCER_ID);
        outcomes.insert(is_frozen);
    }
    assert_eq!(outcomes.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_the_recovered_metadata_does_not_know_is_never_destroyed() {
    let cluster = frozen_minority().await;
    let groups = &cluster.nodes[&1];
    groups.open(GROUP, Kind::Partition, replica(1), Some(vec![replica(1)])).await.unwrap();
    install(&cluster, 1).await.unwrap();
    groups.finish_recovery().await.unwrap();
    let expected = RecoveryRecord { unknown: [GROUP].into(), ..RecoveryRecord::default() };
    assert_eq!(groups.recovery_record().unwrap(), expected);

    groups.destroy(GROUP, ANY).await.unwrap();
    assert!(groups.on_disk().unwrap().contains(&(GROUP, replica(1))));
}

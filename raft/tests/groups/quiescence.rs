//! Idle partitions sleep and wake (docs/adr/006): the harness's cuts and deaths stand for what heartbeats between nodes
//! say.

use std::time::Duration;

use raft::{Kind, ProposeError};

use crate::harness::{Cluster, write};

const SECOND: Duration = Duration::from_secs(1);

/// Three replicas that sleep, and the node of their leader.
async fn sleeping() -> (Cluster, u32) {
    let cluster = Cluster::new(3, 3, Kind::Partition).await;
    let leader = cluster.leader().await;
    write(&cluster.group(leader), "one").await.unwrap();
    cluster.check_idle(2 * SECOND).await;
    assert_eq!(cluster.asleep(), [1, 2, 3]);
    (cluster, leader)
}

/// Writes as a partition's actor does.
async fn wake_and_write(cluster: &Cluster, node: u32, text: &str) -> Result<u64, ProposeError> {
    let group = cluster.group(node);
    group.wake().await?;
    write(&group, text).await.map(|proposed| proposed.index)
}

#[tokio::test(start_paused = true)]
async fn a_sleeping_leader_sends_nothing_and_stays_leader() {
    let (cluster, leader) = sleeping().await;
    let term = cluster.group(leader).status_now().term;
    let before = cluster.net.lock().unwrap().bytes;
    cluster.check_idle(60 * SECOND).await;
    assert_eq!(cluster.net.lock().unwrap().bytes, before, "not a byte in a minute");
    let status = cluster.group(leader).status_now();
    assert!(status.leads() && status.term == term, "{status:?}");
}

#[tokio::test(start_paused = true)]
async fn a_write_wakes_and_a_linearizable_read_does_not() {
    let (cluster, leader) = sleeping().await;
    assert_eq!(cluster.group(leader).linearize().await, Ok(1 + 1));
    assert_eq!(cluster.asleep(), [1, 2, 3]);
    let begun = tokio::time::Instant::now();
    wake_and_write(&cluster, leader, "two").await.unwrap();
    assert!(begun.elapsed() < Duration::from_millis(50), "{:?}", begun.elapsed());
    cluster.check_idle(SECOND / 2).await;
    assert_eq!(cluster.asleep(), [] as [u32; 0]);
    cluster.check_idle(2 * SECOND).await;
    assert_eq!(cluster.asleep(), [1, 2, 3]);
    cluster.converge().await;
}

#[tokio::test(start_paused = true)]
async fn the_first_write_after_sleep_takes_one_round_trip() {
    let (cluster, leader) = sleeping().await;
    cluster.net.lock().unwrap().latency = Duration::from_millis(50);
    let begun = tokio::time::Instant::now();
    wake_and_write(&cluster, leader, "two").await.unwrap();
    assert_eq!(begun.elapsed().as_millis() / 100, 1);
    cluster.converge().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_wakes_without_a_quorum_confirms_no_read_and_no_write() {
    let (cluster, leader) = sleeping().await;
    cluster.isolate(leader);
    let group = cluster.group(leader);

    let (during, woken) = tokio::join!(group.linearize(), async {
        group.wake().await.expect("the lease is renewed locally");
        tokio::join!(group.linearize(), write(&group, "lost"))
    });
    let (after, written) = woken;
    assert!(during.is_err() && after.is_err() && written.is_err(), "{during:?} {after:?} {written:?}");
    assert!(!group.status_now().leads());
}

#[tokio::test(start_paused = true)]
async fn an_idle_leader_notices_that_running_nodes_have_lost_their_replicas() {
    let (mut cluster, leader) = sleeping().await;
    for follower in (1..=3).filter(|node| *node != leader) {
        cluster.crash(follower, 0).await;
        cluster.boot(follower);
    }
    cluster.check_idle(3 * SECOND).await;
    for _ in 0..20 {
        assert!(!cluster.group(leader).status_now().leads());
        cluster.check_idle(SECOND / 4).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_reads_wakes_sleeps_and_changes_its_leader_with_round_trips_of_300_ms() {
    let (cluster, leader) = sleeping().await;
    cluster.net.lock().unwrap().latency = Duration::from_millis(150);
    cluster.group(leader).linearize().await.unwrap();
    wake_and_write(&cluster, leader, "two").await.unwrap();
    cluster.check_idle(5 * SECOND).await;
    assert_eq!(cluster.asleep(), [1, 2, 3]);

    let successor = model::NodeId(1 + leader % 3);
    cluster.group(leader).transfer_leader(successor).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_leader_does_not_sleep_on_an_unreplicated_entry() {
    let cluster = Cluster::new(3, 3, Kind::Partition).await;
    let leader = cluster.leader().await;
    let one = 1 + leader % 3;
    let other = 1 + (leader + 1) % 3;
    cluster.isolate(one);
    cluster.isolate(other);
    let lost = tokio::spawn({
        let group = cluster.group(leader);
        async move { write(&group, "nowhere else").await }
    });
    cluster.check_idle(3 * SECOND).await;
    assert!(!cluster.group(leader).is_asleep());
    cluster.heal();
    cluster.check_idle(5 * SECOND).await;
    assert_eq!(cluster.asleep(), [1, 2, 3]);
    drop(lost);
    cluster.converge().await;
}

#[tokio::test(start_paused = true)]
async fn the_death_of_a_leader_wakes_and_another_leads() {
    let (mut cluster, leader) = sleeping().await;
    cluster.crash(leader, 0).await;
    cluster.check_idle(2 * SECOND).await;
    let new = cluster.leader().await;
    assert_ne!(new, leader);
    wake_and_write(&cluster, new, "two").await.unwrap();
    cluster.check_idle(3 * SECOND).await;
    assert_eq!(cluster.asleep().len(), 2, "a dead node keeps nobody awake");
    cluster.restart(leader).await;
    cluster.check_idle(5 * SECOND).await;
    assert_eq!(cluster.asleep(), [1, 2, 3]);
    cluster.converge().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_cut_off_in_its_sleep_stops_leading() {
    let (cluster, leader) = sleeping().await;
    cluster.isolate(leader);
    cluster.check_idle(Duration::from_millis(1_500)).await;
    let status = cluster.group(leader).status_now();
    assert!(!status.leads(), "{status:?}");
    let others: Vec<u32> = (1..=3).filter(|node| *node != leader).collect();
    let new = cluster.leader_among(&others).await;
    wake_and_write(&cluster, new, "two").await.unwrap();
    assert!(wake_and_write(&cluster, leader, "lost").await.is_err());
    cluster.heal();
    cluster.check_idle(5 * SECOND).await;
    assert_eq!(cluster.asleep(), [1, 2, 3]);
    assert_eq!(cluster.group(leader).status_now().leader.map(|node| node.0), Some(new));
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_restarts_does_not_depose_a_sleeping_leader() {
    let (mut cluster, leader) = sleeping().await;
    let term = cluster.group(leader).status_now().term;
    let follower = 1 + leader % 3;
    cluster.crash(follower, 0).await;
    cluster.restart(follower).await;
    cluster.check_idle(5 * SECOND).await;
    assert_eq!(cluster.asleep(), [1, 2, 3]);
    let status = cluster.group(follower).status_now();
    assert_eq!((status.leader.map(|node| node.0), status.term), (Some(leader), term));
}

#[tokio::test(start_paused = true)]
async fn followers_that_wake_before_the_first_heartbeat_do_not_depose_the_leader() {
    let (cluster, leader) = sleeping().await;
    let term = cluster.group(leader).status_now().term;
    cluster.check_idle(5 * SECOND).await;

    cluster.net.lock().unwrap().delayed_sender = Some(model::NodeId(leader));
    for group in [1, 2, 3].map(|node| cluster.group(node)) {
        tokio::spawn(async move { group.wake().await });
    }
    cluster.check_idle(SECOND / 5).await;
    cluster.net.lock().unwrap().delayed_sender = None;
    cluster.check_idle(2 * SECOND).await;

    assert_eq!([1, 2, 3].map(|node| cluster.group(node).status_now().term), [term; 3]);
    wake_and_write(&cluster, leader, "two").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn leadership_moves_out_of_sleep() {
    let (cluster, leader) = sleeping().await;
    let target = 1 + leader % 3;
    cluster.group(leader).transfer_leader(model::NodeId(target)).await.unwrap();
    assert_eq!(cluster.leader().await, target);
    cluster.check_idle(3 * SECOND).await;
    assert_eq!(cluster.asleep(), [1, 2, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_busy_group_whose_ticks_rest_replaces_its_leader_in_the_usual_time() {
    let cluster = Cluster::new(3, 3, Kind::Partition).await;
    let leader = cluster.leader().await;
    for _ in 0..20 {
        write(&cluster.group(leader), "busy").await.unwrap();
        cluster.check_idle(SECOND / 20).await;
    }

    cluster.isolate(leader);
    cluster.check_idle(SECOND * 13 / 10).await;
    let term = |node| cluster.group(node).status_now().term;
    let others: Vec<u32> = (1..=3).filter(|node| *node != leader).collect();
    assert!(others.iter().any(|node| term(*node) > term(leader)), "a follower has campaigned");
}

#[tokio::test(start_paused = true)]
async fn followers_learn_of_the_last_commit_with_a_heartbeat() {
    let cluster = Cluster::new(3, 3, Kind::Partition).await;
    let leader = cluster.group(cluster.leader().await);
    let mut last = 0;
    for _ in 0..20 {
        cluster.check_idle(SECOND / 20).await;
        last = write(&leader, "busy").await.unwrap().index;
    }

    cluster.check_idle(SECOND * 3 / 10).await;
    assert_eq!([1, 2, 3].map(|node| *cluster.group(node).applied().borrow()), [last; 3]);
}

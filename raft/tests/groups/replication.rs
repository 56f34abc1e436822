//! Three replicas over an in-memory transport: writing, losing leaders, disks and connections, and losing nothing.

use std::time::Duration;

use model::machine::AppendReply;
use model::{NodeId, ReplicaId, Reply};
use raft::{Kind, ProposeError, Witness, confirm_read};

use crate::harness::*;

#[tokio::test(start_paused = true)]
async fn writes_reach_every_replica_in_the_order_proposed() {
    let cluster = Cluster::new(3, 3, Kind::Partition).await;
    let leader = cluster.group(cluster.leader().await);
    let waiting: Vec<_> =
        (0..50u32).map(|turn| leader.propose((0..4).map(|n| payload(&format!("{turn}.{n}"))).collect())).collect();
    let mut offset = 0;
    let mut index = 0;
    for turn in futures::future::join_all(waiting).await {
        assert_eq!(turn.len(), 4);
        for result in turn {
            let proposed = result.unwrap();
            assert!(proposed.index > index);
            index = proposed.index;
            assert_eq!(proposed.reply, Reply::Append(vec![AppendReply::Ok { base_offset: offset }]));
            offset += 1;
        }
    }
    cluster.converge().await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    let want: Vec<String> = (0..50).flat_map(|turn| (0..4).map(move |n| format!("{turn}.{n}"))).collect();
    for node in 1..=3 {
        assert_eq!(texts(&cluster.disks[&node], &cluster.group(node)).await, want);
        assert_eq!(cluster.group(node).partition(|machine| machine.high_watermark()), Some(200));
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_group_has_its_first_founder_as_leader_at_once() {
    let start = tokio::time::Instant::now();
    let cluster = Cluster::new(3, 3, Kind::Partition).await;
    assert_eq!(cluster.leader().await, 1);
    assert!(start.elapsed() < Duration::from_millis(200), "{:?}", start.elapsed());
}

/// Clients arrive as soon as a leader is known, before a quorum has answered it.
#[tokio::test(start_paused = true)]
async fn a_newly_elected_leader_accepts_entries() {
    let cluster = Cluster::new(3, 3, Kind::Partition).await;
    let leader = cluster.group(1);
    leader.status().wait_for(raft::Status::leads).await.unwrap();
    write(&leader, "first").await.unwrap();
}

/// A stalled disk or a busy machine must not look like a leader change to clients.
#[tokio::test(start_paused = true)]
async fn a_quorum_that_answers_late_is_waited_for() {
    let cluster = Cluster::new(3, 3, Kind::Partition).await;
    let leader = cluster.leader().await;
    write(&cluster.group(leader), "x").await.unwrap();
    cluster.isolate(leader);
    let group = cluster.group(leader);
    let asked = tokio::spawn(async move { group.linearize().await });
    tokio::time::sleep(Duration::from_millis(800)).await;
    cluster.heal();
    assert!(asked.await.unwrap().is_ok());
    cluster.isolate(leader);
    let refused = cluster.group(leader).linearize().await;
    assert_eq!(refused, Err(ProposeError::NotLeader { leader: None }), "a lost quorum is not waited for");
}

#[tokio::test(start_paused = true)]
async fn answers_from_before_a_read_do_not_confirm_a_deposed_leader() {
    let cluster = Cluster::new(3, 3, Kind::Partition).await;
    let deposed = cluster.leader().await;
    let followers = [deposed % 3 + 1, (deposed + 1) % 3 + 1];
    let links = followers.map(|follower| (NodeId(follower), NodeId(deposed)));
    write(&cluster.group(deposed), "first").await.unwrap();
    cluster.converge().await;

    cluster.net.lock().unwrap().held.extend(links);
    let _accepted_by_both = cluster.group(deposed).propose(vec![payload("x")]);
    tokio::time::sleep(20 * DELAY).await;
    cluster.isolate(deposed);
    cluster.leader_among(&followers).await;

    let group = cluster.group(deposed);
    let read = tokio::spawn(async move { group.linearize().await });
    for link in links {
        tokio::time::sleep(5 * DELAY).await;
        cluster.net.lock().unwrap().held.remove(&link);
    }
    assert_eq!(read.await.unwrap(), Err(ProposeError::NotLeader { leader: None }));
}

#[tokio::test(start_paused = true)]
async fn a_witness_confirms_a_read_without_a_message_until_it_has_a_later_term() {
    let cluster = Cluster::new(3, 3, Kind::Partition).await;
    let first = cluster.leader().await;
    let followers = [first % 3 + 1, (first + 1) % 3 + 1];
    let leader = cluster.group(first);
    write(&leader, "x").await.unwrap();
    cluster.converge().await;
    let index = leader.linearize().await.unwrap();
    assert_eq!(confirm_read(&leader, None).await, Ok(index));

    let [one, other] = followers.map(|follower| cluster.group(follower));
    assert!(confirm_read(&one, Witness::of(&other)).await.is_err(), "a follower confirms no read");

    cluster.isolate(first);
    let witness = Witness::of(&one).unwrap();
    assert_eq!(confirm_read(&leader, Some(witness)).await, Ok(index));

    let later = Witness { term: witness.term + 1, ..witness };
    let stranger = Witness { replica: ReplicaId::new(NodeId(9), 1), ..witness };
    let reads = [None, Witness::of(&leader), Some(later), Some(stranger)].map(|witness| confirm_read(&leader, witness));
    assert!(futures::future::join_all(reads).await.iter().all(Result::is_err));

    cluster.leader_among(&followers).await;
    assert!(Witness::of(&one).unwrap().term > witness.term);
}

#[tokio::test(start_paused = true)]
async fn a_read_is_confirmed_while_either_follower_is_cut_off() {
    let cluster = Cluster::new(3, 3, Kind::Partition).await;
    let first = cluster.leader().await;
    let leader = cluster.group(first);
    write(&leader, "x").await.unwrap();
    for follower in [first % 3 + 1, (first + 1) % 3 + 1] {
        confirm_read(&leader, None).await.unwrap();
        cluster.isolate(follower);
        confirm_read(&leader, None).await.unwrap();
        cluster.heal();
    }
}

#[tokio::test(start_paused = true)]
async fn one_witness_is_not_a_majority_of_five() {
    let cluster = Cluster::new(5, 5, Kind::Partition).await;
    let first = cluster.leader().await;
    let leader = cluster.group(first);
    write(&leader, "x").await.unwrap();
    cluster.converge().await;

    let follower = cluster.group(first % 5 + 1);
    confirm_read(&leader, Witness::of(&follower)).await.unwrap();
    cluster.isolate(first);
    assert!(confirm_read(&leader, Witness::of(&follower)).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_process_has_ended_holds_no_lease() {
    let mut cluster = Cluster::new(3, 3, Kind::Partition).await;
    let dead = cluster.leader().await;
    write(&cluster.group(dead), "x").await.unwrap();
    cluster.crash(dead, 0).await;
    let next = dead % 3 + 1;
    let succeeds = async || {
        cluster.group(next).succeed(NodeId(dead)).await.unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
        cluster.group(next).status_now().is_leader
    };
    assert!(!succeeds().await, "the other voter has not noticed that it has ended");
    cluster.check_idle(Duration::from_millis(50)).await;
    assert!(succeeds().await);
}

#[tokio::test(start_paused = true)]
async fn followers_say_who_leads() {
    let cluster = Cluster::new(3, 3, Kind::Partition).await;
    let leader = cluster.leader().await;
    let follower = if leader == 2 { 3 } else { 2 };
    let refused = write(&cluster.group(follower), "x").await.unwrap_err();
    assert_eq!(refused, ProposeError::NotLeader { leader: Some(NodeId(leader)) });
    let linearized = cluster.group(follower).linearize().await.unwrap_err();
    assert_eq!(linearized, ProposeError::NotLeader { leader: Some(NodeId(leader)) });
    write(&cluster.group(leader), "y").await.unwrap();
    let index = cluster.group(leader).linearize().await.unwrap();
    assert!(*cluster.group(leader).applied().borrow() >= index);
}

#[tokio::test(start_paused = true)]
async fn a_leader_knows_when_each_replica_last_answered() {
    let cluster = Cluster::new(3, 3, Kind::Partition).await;
    let leader = cluster.leader().await;
    write(&cluster.group(leader), "x").await.unwrap();
    let silent = if leader == 2 { 3 } else { 2 };
    tokio::time::sleep(Duration::from_secs(1)).await;
    let heard_ago = |node| cluster.group(leader).metrics().heard_ago[&replica(node)].unwrap();
    assert!(heard_ago(silent) < Duration::from_millis(500), "{:?}", heard_ago(silent));
    cluster.isolate(silent);
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(heard_ago(silent) > Duration::from_millis(4_500), "{:?}", heard_ago(silent));
    assert!(heard_ago(6 - leader - silent) < Duration::from_millis(500));
}

#[tokio::test(start_paused = true)]
async fn a_crashed_leader_is_replaced_and_nothing_acknowledged_is_lost() {
    let mut cluster = Cluster::new(3, 3, Kind::Partition).await;
    let mut acknowledged = Vec::new();
    let mut leaderless = Vec::new();
    for round in 0..10 {
        let leader = cluster.leader().await;
        let group = cluster.group(leader);
        for n in 0..20 {
            let text = format!("{round}.{n}");
            write(&group, &text).await.unwrap();
            acknowledged.push(text);
        }
        let start = tokio::time::Instant::now();
        cluster.crash(leader, 0).await;
        let next = cluster.leader().await;
        assert_ne!(next, leader);
        leaderless.push(start.elapsed());
        cluster.restart(leader).await;
    }
    // A vote may be split, rarely even twice. Each split costs another election timeout.
    leaderless.sort();
    assert!(leaderless[8] < Duration::from_secs(2) && leaderless[9] < Duration::from_secs(5), "{leaderless:?}");
    cluster.converge().await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    for node in 1..=3 {
        assert_eq!(texts(&cluster.disks[&node], &cluster.group(node)).await, acknowledged, "node {node}");
    }
}

/// The case that would lose data if a leader kept its term after a restart: it loses its unsynced tail and is back
/// before its followers notice, although both have committed that tail.
#[tokio::test(start_paused = true)]
async fn a_leader_back_at_once_without_its_tail_does_not_lead_with_a_shorter_log() {
    for slow in [20, 100, 400] {
        let mut cluster = Cluster::new(3, 3, Kind::Partition).await;
        let leader = cluster.leader().await;
        cluster.disks[&leader].set_fsync(Duration::from_millis(slow), Duration::from_millis(slow));
        let group = cluster.group(leader);
        let mut acknowledged = Vec::new();
        for n in 0..10 {
            let text = format!("{n}");
            write(&group, &text).await.unwrap();
            acknowledged.push(text);
        }
        let term = group.status_now().term;
        cluster.crash(leader, 0).await;
        cluster.restart(leader).await;
        let next = cluster.leader().await;
        assert!(cluster.group(next).status_now().term > term, "the old term has its leader back");
        for n in 10..20 {
            let text = format!("{n}");
            write(&cluster.group(next), &text).await.unwrap();
            acknowledged.push(text);
        }
        cluster.converge().await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        for node in 1..=3 {
            assert_eq!(texts(&cluster.disks[&node], &cluster.group(node)).await, acknowledged, "node {node}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_power_failure_of_all_loses_nothing_acknowledged() {
    for keep in 0..4 {
        let mut cluster = Cluster::new(3, 3, Kind::Partition).await;
        let leader = cluster.group(cluster.leader().await);
        let mut acknowledged = Vec::new();
        for n in 0..30 {
            let text = format!("{n}");
            write(&leader, &text).await.unwrap();
            acknowledged.push(text);
        }
        let unanswered = leader.propose((0..5).map(|n| payload(&format!("late {n}"))).collect());
        for node in 1..=3 {
            cluster.crash(node, keep).await;
        }
        assert!(unanswered.await.iter().all(|result| result.is_err()));
        for node in 1..=3 {
            cluster.restart(node).await;
        }
        cluster.leader().await;
        cluster.converge().await;
        tokio::time::sleep(Duration::from_millis(100)).await;
        for node in 1..=3 {
            let texts = texts(&cluster.disks[&node], &cluster.group(node)).await;
            assert_eq!(&texts[..acknowledged.len()], &acknowledged, "node {node}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_isolated_leader_says_so_and_its_tail_is_truncated() {
    let cluster = Cluster::new(3, 3, Kind::Partition).await;
    let old = cluster.leader().await;
    write(&cluster.group(old), "before").await.unwrap();
    cluster.isolate(old);
    let lost = cluster.group(old).propose((0..5).map(|n| payload(&format!("lost {n}"))).collect());
    let others: Vec<u32> = (1..=3).filter(|node| *node != old).collect();
    let new = cluster.leader_among(&others).await;
    write(&cluster.group(new), "after").await.unwrap();
    tokio::time::sleep(Duration::from_millis(2_500)).await;
    let status = cluster.group(old).status_now();
    assert!(!status.leads(), "a leader without a quorum: {status:?}");
    assert!(!cluster.group(old).knows_end());
    cluster.heal();
    for result in lost.await {
        let error = result.unwrap_err();
        assert!(matches!(error, ProposeError::Lost { .. } | ProposeError::NotLeader { .. }), "{error:?}");
    }
    cluster.converge().await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    for node in 1..=3 {
        assert_eq!(texts(&cluster.disks[&node], &cluster.group(node)).await, ["before", "after"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_sync_stops_the_group_and_acknowledges_nothing() {
    let cluster = Cluster::new(3, 3, Kind::Partition).await;
    let leader = cluster.leader().await;
    let group = cluster.group(leader);
    write(&group, "good").await.unwrap();
    cluster.disks[&leader].fail_next_sync();
    let mut status = group.status();
    let outcome = write(&group, "doubtful").await;
    status.wait_for(|status| status.stopped.is_some()).await.unwrap();
    assert!(!group.status_now().leads());
    let next = cluster.leader().await;
    assert_ne!(next, leader);
    assert!(matches!(write(&group, "never").await, Err(ProposeError::Closed(_))));
    write(&cluster.group(next), "on").await.unwrap();
    let texts = texts(&cluster.disks[&next], &cluster.group(next)).await;
    assert!(outcome.is_err() || texts.contains(&"doubtful".to_owned()), "{outcome:?} {texts:?}");
    assert!(!texts.contains(&"never".to_owned()));
    let groups = &cluster.nodes[&leader];
    let id = group.id();
    assert!(groups.close(id).await.is_err());
    let again = groups.open(id, Kind::Partition, replica(leader), None).await;
    assert!(matches!(again, Err(raft::Error::Stopped { .. })), "the group holds entries that are not on disk");
}

async fn stop_all(cluster: &mut Cluster) {
    for node in 1..=3 {
        cluster.stop(node).await;
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_clean_restart_the_previous_leader_wins_the_first_election() {
    let mut cluster = Cluster::new(3, 3, Kind::Partition).await;
    let leader = cluster.leader().await;
    write(&cluster.group(leader), "one").await.unwrap();
    let term = cluster.group(leader).status_now().term;
    stop_all(&mut cluster).await;
    for node in (1..=3).filter(|node| *node != leader) {
        cluster.restart(node).await;
    }
    // The followers wait for a leader that starts later.
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    cluster.restart(leader).await;
    assert_eq!(cluster.leader().await, leader);
    let two = write(&cluster.group(leader), "two").await.unwrap();
    assert_eq!((two.term, two.index), (term + 1, 4), "founders, one, and a blank entry of each term");
    cluster.converge().await;

    // A replica that is reopened after a failure does not raise its term without a pre-vote.
    cluster.isolate(leader);
    cluster.nodes[&leader].close(GROUP).await.unwrap();
    let reopened = cluster.nodes[&leader].open(GROUP, Kind::Partition, replica(leader), None).await.unwrap();
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(reopened.status_now().term, term + 1);
}

/// The leader's last entry may have reached a majority without the leader learning of it before it stopped.
#[tokio::test(start_paused = true)]
async fn a_reelected_leader_knows_the_end_when_it_has_applied_all_that_it_had() {
    let mut cluster = Cluster::new(3, 3, Kind::Partition).await;
    let leader = cluster.leader().await;
    write(&cluster.group(leader), "one").await.unwrap();
    cluster.isolate(leader);
    let group = cluster.group(leader);
    let doubtful = tokio::spawn(async move { write(&group, "doubtful").await });
    tokio::time::sleep(Duration::from_millis(20)).await;
    stop_all(&mut cluster).await;
    assert!(doubtful.await.unwrap().is_err());
    cluster.heal();
    cluster.disks[&leader].set_read(Duration::from_millis(50));
    for node in 1..=3 {
        cluster.restart(node).await;
    }
    let group = cluster.group(leader);
    group.status().wait_for(|status| status.leads()).await.unwrap();
    while !group.knows_end() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(group.metrics().applied, Some(4), "founders, one, doubtful, and a blank entry of each term");
}

/// The stored vote still names the node as leader, but its disk has lost entries that the followers acknowledged.
#[tokio::test(start_paused = true)]
async fn a_leader_that_crashed_loses_nothing_after_a_later_clean_stop() {
    let mut cluster = Cluster::new(3, 3, Kind::Partition).await;
    let leader = cluster.leader().await;
    write(&cluster.group(leader), "one").await.unwrap();
    let slow = Duration::from_secs(1);
    cluster.disks[&leader].set_fsync(slow, slow);
    write(&cluster.group(leader), "two").await.unwrap();
    for node in 1..=3 {
        cluster.crash(node, 0).await;
    }
    cluster.disks[&leader].set_fsync(Duration::ZERO, Duration::ZERO);
    cluster.restart(leader).await;
    cluster.stop(leader).await;
    for node in [leader].into_iter().chain((1..=3).filter(|node| *node != leader)) {
        cluster.restart(node).await;
    }
    let next = cluster.leader().await;
    write(&cluster.group(next), "three").await.unwrap();
    cluster.converge().await;
    assert_eq!(texts(&cluster.disks[&next], &cluster.group(next)).await, ["one", "two", "three"]);
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_stopped_in_order_and_stays_away_is_replaced() {
    let mut cluster = Cluster::new(3, 3, Kind::Partition).await;
    let leader = cluster.leader().await;
    stop_all(&mut cluster).await;
    let others: Vec<u32> = (1..=3).filter(|node| *node != leader).collect();
    for node in &others {
        cluster.restart(*node).await;
    }
    let next = cluster.leader_among(&others).await;
    write(&cluster.group(next), "one").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_restarted_leader_neither_serves_nor_deposes_its_successor() {
    let mut cluster = Cluster::new(3, 3, Kind::Partition).await;
    let leader = cluster.leader().await;
    write(&cluster.group(leader), "one").await.unwrap();
    cluster.stop(leader).await;
    let others: Vec<u32> = (1..=3).filter(|node| *node != leader).collect();
    let next = cluster.leader_among(&others).await;
    write(&cluster.group(next), "two").await.unwrap();
    cluster.isolate(leader);
    let old = cluster.restart(leader).await;
    for _ in 0..200 {
        tokio::time::sleep(Duration::from_millis(10)).await;
        let status = old.status_now();
        assert!(!status.leads() && !old.knows_end(), "{status:?}");
    }
    cluster.heal();
    let lost = tokio::time::timeout(Duration::from_secs(5), write(&old, "three")).await;
    assert!(!matches!(lost, Ok(Ok(_))), "{lost:?}");
    cluster.converge().await;
    assert_eq!(old.status_now().leader, Some(NodeId(next)));
}

/// Stops all nodes cleanly, and restores the volume of the `nth` node after the leader to its state one stop earlier.
/// Returns the cluster and that node.
async fn with_an_old_volume(nth: u32, between: u32) -> (Cluster, u32) {
    let mut cluster = Cluster::new(3, 3, Kind::Partition).await;
    let leader = cluster.leader().await;
    let old = (leader - 1 + nth) % 3 + 1;
    write(&cluster.group(leader), "first").await.unwrap();
    stop_all(&mut cluster).await;
    cluster.copy_volume(old);
    for node in 1..=3 {
        cluster.restart(node).await;
    }
    assert_eq!(cluster.leader().await, leader, "the leader stays");
    for n in 0..between {
        write(&cluster.group(leader), &n.to_string()).await.unwrap();
    }
    stop_all(&mut cluster).await;
    cluster.put_volume_back(old);
    (cluster, old)
}

/// The last node to start finds the others waiting for it, or for the leader.
#[tokio::test(start_paused = true)]
async fn an_old_volume_among_new_ones_costs_nothing_that_was_acknowledged() {
    for (nth, between, first) in [(0, 1, 0), (0, 30, 1), (0, 30, 2), (1, 30, 0), (2, 30, 1)] {
        let (mut cluster, old) = with_an_old_volume(nth, between).await;
        for node in 0..3 {
            cluster.restart((old - 1 + first + node) % 3 + 1).await;
        }
        let since = tokio::time::Instant::now();
        let next = cluster.leader().await;
        assert!(since.elapsed() < Duration::from_secs(4), "{:?} without a leader", since.elapsed());
        write(&cluster.group(next), "last").await.unwrap();
        cluster.converge().await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        let between = (0..between).map(|n| n.to_string());
        let want: Vec<String> = ["first".to_owned()].into_iter().chain(between).chain(["last".to_owned()]).collect();
        for node in 1..=3 {
            assert_eq!(cluster.group(node).quarantined(), None);
            assert_eq!(texts(&cluster.disks[&node], &cluster.group(node)).await, want, "node {node}, {nth} {first}");
        }
    }
}

/// The previous leader campaigns first, but its log is too short to win.
#[tokio::test(start_paused = true)]
async fn a_leader_with_an_old_volume_does_not_serve() {
    let (mut cluster, old) = with_an_old_volume(0, 5).await;
    for node in 1..=3 {
        cluster.restart(node).await;
    }
    let group = cluster.group(old);
    let taken = write(&group, "lost").await;
    assert!(taken.is_err(), "{taken:?}");
    assert_ne!(cluster.leader().await, old);
}

#[tokio::test(start_paused = true)]
async fn a_restarted_follower_gets_a_fixed_goal_that_covers_its_backlog() {
    let mut cluster = Cluster::new(3, 3, Kind::Partition).await;
    let leader_node = cluster.leader().await;
    let leader = cluster.group(leader_node);
    let node = leader_node % 3 + 1;
    cluster.converge().await;
    cluster.crash(node, 0).await;
    let missed = write(&leader, "missed").await.unwrap().index;

    cluster.cut(leader_node, node);
    tokio::time::sleep(Duration::from_secs(1)).await;
    let follower = cluster.restart(node).await;
    assert_eq!(follower.mark().catch_up_goal, None);

    cluster.heal();
    cluster.converge().await;
    write(&leader, "later").await.unwrap();
    cluster.converge().await;
    assert_eq!(follower.mark().catch_up_goal, Some(missed));
}

#[tokio::test(start_paused = true)]
async fn a_proposal_is_accepted_without_a_round_trip_but_not_after_the_lease() {
    let cluster = Cluster::new(3, 3, Kind::Partition).await;
    let node = cluster.leader().await;
    let leader = cluster.group(node);
    write(&leader, "before").await.unwrap();
    cluster.isolate(node);

    let (sender, accepted) = tokio::sync::oneshot::channel();
    let pending = raft::propose_in_order(&leader, vec![payload("accepted")], move || sender.send(()).unwrap());
    assert!(tokio::time::timeout(Duration::from_secs(1), pending).await.is_err(), "there is no quorum");
    accepted.await.unwrap();

    let refused = raft::propose_in_order(&leader, vec![payload("refused")], || panic!("the lease has expired")).await;
    assert!(matches!(refused[..], [Err(ProposeError::NotLeader { .. })]), "{refused:?}");
}

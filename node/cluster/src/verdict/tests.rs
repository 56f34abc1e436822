//! Tests when node 1 of a small cluster judges itself as slow, failed or unable to serve clients.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use model::{GroupId, NodeId};
use node_base::router::{NodeFault, ProgressReport, Verdict};
use storage::WriteDelay;

use super::delays::{Delays, SAMPLE_INTERVAL};
use super::overdue::{Message, Wait};
use super::rules::{Observation, Rules};
use super::survey::Survey;

const WORKING: Observation = Observation { is_disk_hung: false, heartbeats_reach_majority: true, logs_work: true };
const STALLED: Observation = Observation { logs_work: false, ..WORKING };
const ALONE: Observation = Observation { heartbeats_reach_majority: false, ..STALLED };
const HUNG: Observation = Observation { is_disk_hung: true, ..WORKING };

/// Builds the health reports of a cluster of `nodes` nodes. Entry `i` of `unreachable` lists the nodes that node
/// `i + 1` cannot reach. Nodes without an entry have sent no report.
fn survey(nodes: u32, unreachable: &[&[u32]]) -> Survey {
    let report =
        |ids: &&[u32]| ProgressReport { unreachable: ids.iter().copied().map(NodeId).collect(), ..Default::default() };
    let reports = (1..).map(NodeId).zip(unreachable.iter().map(report)).collect();
    Survey { me: NodeId(1), nodes: (1..=nodes).map(NodeId).collect(), reports }
}

fn after_seconds(seconds: u32, rules: &mut Rules, survey: &Survey, observation: Observation) -> Verdict {
    for _ in 1..2 * seconds {
        rules.decide(survey, observation);
    }
    rules.decide(survey, observation)
}

fn lasting(survey: &Survey, observation: Observation) -> Verdict {
    after_seconds(60, &mut Rules::default(), survey, observation)
}

/// The health checks for which a message is overdue that has not arrived during `pings`, one for each check. The pings
/// are in milliseconds. The previous message arrived when pings took 1 ms.
fn overdue_rounds(pings: &[Option<u64>]) -> u32 {
    let mut wait = Wait::default();
    wait.advance(Message::Arrived, Some(Duration::from_millis(1)));
    for ping in pings {
        wait.advance(Message::Missing, ping.map(Duration::from_millis));
    }
    wait.overdue_rounds()
}

/// Three nodes that answer all pings within 1 ms. For `rounds` health checks, the `probes` (from, to) have had no
/// response, and node 1 has had no heartbeat of the nodes `unheard`.
fn stalling(rounds: usize, probes: &[(u32, u32)], unheard: &[u32]) -> Survey {
    let overdue = overdue_rounds(&[Some(1)].repeat(rounds));
    let mut survey = survey(3, &[&[], &[], &[]]);
    for &(from, to) in probes {
        survey.reports.get_mut(&NodeId(from)).unwrap().overdue.insert(NodeId(to), overdue);
    }
    let heartbeats: BTreeMap<NodeId, u32> = unheard.iter().map(|node| (NodeId(*node), overdue)).collect();
    survey.weigh_overdue(heartbeats);
    survey
}

#[test]
fn a_blocked_port_or_a_wrong_mtu_moves_the_leaders_at_the_fourth_check_and_the_clients_later() {
    let check = |probes: &[(u32, u32)], unheard: &[u32], observation: Observation, fault: NodeFault| {
        let mut rules = Rules::default();
        let faults = [1, 2, 3, 4].map(|rounds| rules.decide(&stalling(rounds, probes, unheard), observation).fault);
        assert_eq!(faults, [None, None, None, Some(fault)]);

        let stalled = stalling(4, probes, unheard);
        assert_eq!(stalled.successor(GroupId(0), &[1, 2, 3].map(NodeId), &BTreeSet::new()), Some(NodeId(2)));
        assert_eq!(after_seconds(4, &mut rules, &stalled, observation).outage(), None);
        assert_eq!(after_seconds(1, &mut rules, &stalled, observation).outage(), Some(fault));
    };
    check(&[], &[2, 3], ALONE, NodeFault::PeerPortBlocked);
    check(&[(1, 2), (1, 3)], &[], STALLED, NodeFault::LargePacketsDropped);
    check(&[(2, 1), (3, 1)], &[], STALLED, NodeFault::LargePacketsDropped);
}

#[test]
fn one_stalled_link_is_no_fault_of_the_node_and_fails_only_if_both_ends_agree() {
    let mut rules = Rules::default();
    assert_eq!(after_seconds(9, &mut rules, &stalling(4, &[(1, 2)], &[]), WORKING), Verdict::default());
    assert!(rules.failing_links().is_empty());
    assert_eq!(rules.decide(&stalling(4, &[(1, 2), (2, 1)], &[]), WORKING), Verdict::default());
    assert_eq!(rules.failing_links(), [[NodeId(1), NodeId(2)]].into());
}

#[test]
fn the_first_nodes_to_notice_a_wrong_mtu_on_all_links_move_no_leader() {
    let mut everywhere = stalling(1, &[(2, 3), (3, 1), (3, 2)], &[]);
    everywhere.reports.get_mut(&NodeId(1)).unwrap().overdue = [(NodeId(2), 4), (NodeId(3), 4)].into();
    everywhere.reports.get_mut(&NodeId(2)).unwrap().overdue.insert(NodeId(1), 4);
    everywhere.weigh_overdue(BTreeMap::new());
    assert!(everywhere.is_stalled_to_majority() && !everywhere.has_healthy_majority());
    assert_eq!(everywhere.successor(GroupId(0), &[1, 2, 3].map(NodeId), &BTreeSet::new()), None);
    assert_eq!(everywhere.stalled_pair(), None);
}

#[test]
fn congestion_a_cut_or_a_restart_makes_no_message_overdue() {
    assert_eq!(overdue_rounds(&[Some(1); 3]), 3);
    assert_eq!(overdue_rounds(&[Some(1), Some(250), Some(1), Some(1)]), 0, "a slow ping allows two more seconds");
    assert_eq!(overdue_rounds(&[Some(700); 11]), 0, "a flooded link delays the pings too");
    assert_eq!(overdue_rounds(&[Some(1), None, Some(1), Some(1), Some(1)]), 0, "the link was cut for a moment");
    assert_eq!(overdue_rounds(&[Some(1), Some(1), Some(1), Some(1), None]), 5, "a stalled link stays stalled");
    assert_eq!(overdue_rounds(&[Some(1); 21]), 0, "the evidence is too old");

    let mut never_arrived = Wait::default();
    for message in [Message::NotNeeded, Message::Missing, Message::Missing] {
        never_arrived.advance(message, Some(Duration::from_millis(1)));
    }
    assert_eq!(never_arrived.overdue_rounds(), 0);
}

#[test]
fn a_failed_node_beside_a_healthy_majority_goes_out_of_service_with_the_cause() {
    assert_eq!(lasting(&survey(3, &[&[], &[1], &[1]]), ALONE).outage(), Some(NodeFault::PeerPortBlocked));
    assert_eq!(lasting(&survey(3, &[&[2, 3], &[], &[]]), STALLED).outage(), Some(NodeFault::LargePacketsDropped));
    assert_eq!(lasting(&survey(3, &[&[], &[], &[]]), HUNG).outage(), Some(NodeFault::DiskHung));
}

#[test]
fn a_failed_node_stays_in_service_if_no_node_is_better() {
    let wrong_mtu_everywhere = lasting(&survey(3, &[&[2, 3], &[1, 3], &[1, 2]]), STALLED);
    let single_node = lasting(&survey(1, &[&[]]), HUNG);
    let another_node_is_down = lasting(&survey(3, &[&[3], &[3]]), HUNG);
    let only_possible_leader = lasting(&survey(3, &[&[3], &[1, 3]]), Observation { logs_work: true, ..ALONE });
    for verdict in [wrong_mtu_everywhere, single_node, another_node_is_down, only_possible_leader] {
        assert!(verdict.has_failed() && !verdict.is_out_of_service, "{verdict:?}");
    }
}

#[test]
fn an_isolated_node_keeps_its_clients_for_ten_seconds_or_while_a_log_works() {
    let isolated = survey(3, &[&[2, 3]]);
    let mut rules = Rules::default();
    assert_eq!(after_seconds(10, &mut rules, &isolated, ALONE).outage(), None);
    assert_eq!(after_seconds(1, &mut rules, &isolated, ALONE).outage(), Some(NodeFault::Isolated));
    assert_eq!(after_seconds(1, &mut rules, &survey(3, &[&[3], &[3]]), WORKING), Verdict::default());

    let minority = survey(5, &[&[3, 4, 5], &[3, 4, 5]]);
    assert_eq!(lasting(&minority, Observation { logs_work: true, ..ALONE }), Verdict::default());
}

#[test]
fn the_end_of_a_short_isolation_starts_no_outage() {
    let mut rules = Rules::default();
    assert!(after_seconds(5, &mut rules, &survey(3, &[&[2, 3]]), ALONE).has_failed());
    let only_heartbeats = survey(3, &[&[2, 3], &[1], &[1]]);
    assert_eq!(after_seconds(3, &mut rules, &only_heartbeats, STALLED).outage(), None);
    assert_eq!(after_seconds(3, &mut rules, &only_heartbeats, STALLED).outage(), Some(NodeFault::LargePacketsDropped));
}

#[test]
fn a_disk_that_has_resumed_starts_no_outage() {
    let linked = survey(3, &[&[], &[], &[]]);
    let mut rules = Rules::default();
    assert!(after_seconds(2, &mut rules, &linked, HUNG).has_failed());
    assert_eq!(after_seconds(1, &mut rules, &linked, WORKING).outage(), None);
    assert_eq!(after_seconds(2, &mut rules, &linked, HUNG).outage(), Some(NodeFault::DiskHung));
    assert_eq!(after_seconds(1, &mut rules, &linked, WORKING).outage(), Some(NodeFault::DiskHung));
}

#[test]
fn the_first_node_to_notice_a_stall_of_all_disks_keeps_its_clients() {
    let mut stalled = survey(3, &[&[], &[], &[]]);
    stalled.reports.values_mut().for_each(|report| report.disk_wait_percent = 50);
    assert_eq!(lasting(&stalled, HUNG).outage(), Some(NodeFault::DiskHung), "a slow disk is better than a hung one");

    let mut rules = Rules::default();
    assert_eq!(after_seconds(8, &mut rules, &stalled, HUNG).outage(), None);
    stalled.reports.values_mut().for_each(|report| report.verdict.fault = Some(NodeFault::DiskHung));
    assert_eq!(after_seconds(60, &mut rules, &stalled, HUNG).outage(), None);
}

#[test]
fn a_short_or_single_link_failure_is_no_fault_of_the_node() {
    let mut rules = Rules::default();
    for _ in 0..10 {
        assert_eq!(after_seconds(3, &mut rules, &survey(3, &[&[], &[1], &[1]]), ALONE), Verdict::default());
        assert!(rules.failing_links().is_empty());
        rules.decide(&survey(3, &[&[], &[], &[]]), WORKING);
    }
    assert_eq!(after_seconds(60, &mut rules, &survey(3, &[&[], &[1], &[]]), WORKING), Verdict::default());
    assert_eq!(rules.failing_links(), [[NodeId(1), NodeId(2)]].into());
}

#[test]
fn a_node_is_slow_only_beside_a_fast_majority_and_recovers_slowly() {
    let delayed = |percents: [u32; 3]| {
        let mut survey = survey(3, &[&[], &[], &[]]);
        survey.reports.values_mut().zip(percents).for_each(|(report, percent)| report.cpu_wait_percent = percent);
        survey
    };
    assert_eq!(lasting(&delayed([90, 30, 2]), WORKING), Verdict::default());

    let mut busy = delayed([30, 30, 30]);
    busy.reports.get_mut(&NodeId(1)).unwrap().disk_wait_percent = 75;
    assert_eq!(lasting(&busy, WORKING).fault, Some(NodeFault::DiskSlow), "busy CPUs do not hide a slow disk");

    let mut rules = Rules::default();
    let verdict = after_seconds(60, &mut rules, &delayed([90, 2, 2]), WORKING);
    assert_eq!((verdict.fault, verdict.is_out_of_service), (Some(NodeFault::Starved), false));
    assert_eq!(after_seconds(19, &mut rules, &delayed([2, 2, 2]), WORKING), verdict);
    assert_eq!(after_seconds(1, &mut rules, &delayed([2, 2, 2]), WORKING), Verdict::default());
}

#[test]
fn a_successor_must_be_able_to_commit() {
    let voters = [1, 2, 3].map(NodeId);
    let blocked = survey(3, &[&[], &[1], &[1]]);
    let successors = |behind: BTreeSet<NodeId>| [0, 1].map(|group| blocked.successor(GroupId(group), &voters, &behind));
    assert_eq!(successors(BTreeSet::new()), [Some(NodeId(2)), Some(NodeId(3))]);
    assert_eq!(successors([NodeId(2)].into()), [Some(NodeId(3)); 2]);
    assert_eq!(blocked.successor(GroupId(0), &voters[..2], &BTreeSet::new()), None);
    assert_eq!(survey(3, &[&[3], &[1, 3]]).successor(GroupId(0), &voters, &BTreeSet::new()), None);
}

#[tokio::test(start_paused = true)]
async fn repeated_pauses_add_up_and_a_single_long_pause_does_not() {
    let mut delays = Delays::default();
    let mut cpu_percent = async |pauses: u32, millis: u64| {
        for _ in 0..pauses {
            tokio::time::advance(SAMPLE_INTERVAL + Duration::from_millis(millis)).await;
            delays.sample(Duration::from_millis(millis), WriteDelay::default());
        }
        delays.cpu_percent()
    };
    assert_eq!(cpu_percent(1, 60_000).await, 18);
    assert_eq!(cpu_percent(20, 450).await, 90);
    assert_eq!(cpu_percent(160, 0).await, 0);
}

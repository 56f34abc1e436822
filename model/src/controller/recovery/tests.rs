//! Plans for chosen losses, and the properties of plans for random ones.

use proptest::prelude::*;

use super::*;
use crate::controller::image::change_automation;
use crate::controller::topology::{DEFAULT_VHOST, NewQueue, Owner, QueueSpec};
use crate::controller::{Node, Operate, OperationKind, Partition, STORAGE_VERSION, Topic};
use crate::controller::{operations, topology};
use crate::ids::{PartitionIndex, StoreId, TopicId};
use crate::level::Level;

const GROUP: GroupId = GroupId(2_000);
const NEXT_GROUP: GroupId = GroupId(3_000);

fn replica(node: u32) -> ReplicaId {
    ReplicaId::new(NodeId(node), 1)
}

fn replicas(nodes: &[u32]) -> BTreeSet<ReplicaId> {
    nodes.iter().copied().map(replica).collect()
}

fn node_ids(nodes: &[u32]) -> BTreeSet<NodeId> {
    nodes.iter().copied().map(NodeId).collect()
}

fn registered(id: u32) -> Node {
    let store = StoreId(id.into());
    Node { id: NodeId(id), store, listeners: BTreeMap::new(), rack: None, epoch: 1, incarnation: 1 }
}

/// Five nodes, and one partition on the nodes `placed`.
fn image(placed: &[u32]) -> Image {
    let placed: Vec<NodeId> = placed.iter().copied().map(NodeId).collect();
    let partitions = vec![Partition::new(GROUP, &placed)];
    let topic = Topic { id: TopicId([1; 16]), name: "orders".to_owned(), configs: BTreeMap::new(), partitions };
    let nodes = (1..=5).map(registered).collect();
    let empty = Image::default().snapshot();
    Image::restore(Snapshot { founders: 5, nodes, topics: vec![topic], next_group: NEXT_GROUP, ..empty })
}

fn stored(node: u32, term: u64, index: u64, voters: &[u32]) -> StoredReplica {
    let last = Some(LogPosition { term, index });
    StoredReplica { id: replica(node), term, last, voters: vec![replicas(voters)], is_quarantined: false }
}

/// The controller's voters are the nodes 1, 2 and 3. `partition` holds the surviving replicas of [`GROUP`].
fn survey(survivors: &[u32], partition: Vec<StoredReplica>) -> Survey {
    let mut survey = Survey::default();
    for &node in survivors {
        let replicas = [(GroupId::CONTROLLER, stored(node, 2, 9, &[1, 2, 3]))].into();
        survey.0.insert(NodeId(node), NodeSurvey { replicas, ..NodeSurvey::default() });
    }
    for replica in partition {
        of_node(&mut survey, replica.id.node().0).replicas.insert(GROUP, replica);
    }
    survey
}

fn of_node(survey: &mut Survey, node: u32) -> &mut NodeSurvey {
    survey.0.get_mut(&NodeId(node)).unwrap()
}

/// The plan for the loss of the nodes 4 and 5.
fn plan(image: &Image, survey: &Survey) -> Plan {
    Plan::new(image, &node_ids(&[4, 5]), survey).unwrap()
}

fn placement(plan: &Plan) -> Partition {
    Image::restore(plan.metadata.clone()).placed(GROUP).unwrap().clone()
}

/// The survey after the installation of `plan`, once its replicas are forced and the run has finished.
fn survey_after(plan: &Plan, before: &Survey) -> Survey {
    let mut survey = before.clone();
    for node in survey.0.values_mut() {
        let controller = node.replicas.get_mut(&GroupId::CONTROLLER).unwrap();
        controller.last = Some(plan.installation.last);
        controller.voters = vec![plan.installation.voters.clone()];
    }
    for ForcedReplica { group, replica: id, term } in plan.forced_replicas(before) {
        let last = Some(LogPosition { term, index: 99 });
        let forced = StoredReplica { id, term, last, voters: vec![[id].into()], is_quarantined: false };
        of_node(&mut survey, id.node().0).replicas.insert(group, forced);
    }
    survey
}

#[test]
fn a_partition_with_a_majority_is_placed_again_and_not_forced() {
    let voters = [4, 1, 2];
    let survey = survey(&[1, 2, 3], vec![stored(1, 3, 7, &voters), stored(2, 3, 8, &voters)]);
    let plan = plan(&image(&voters), &survey);

    assert_eq!((plan.logs[0].outcome, plan.logs[0].source), (LogOutcome::Intact, Some(replica(2))));
    assert!(plan.installation.forced.is_empty() && plan.forced_replicas(&survey).is_empty());
    let placed = placement(&plan);
    let added = ReplicaId::new(NodeId(3), placed.revision);
    assert_eq!(placed.replicas, [replica(1), replica(2), added]);
    assert_eq!(placed.adding, BTreeSet::from([added]));
    assert!(placed.is_changing && placed.is_settled);
}

#[test]
fn a_partition_regains_the_replicas_for_which_too_few_nodes_survive() {
    let voters = [1, 2, 3, 4, 5];
    let mut image = image(&voters);
    Arc::make_mut(&mut image.settings).features.insert(STORAGE_VERSION.name.to_owned(), Level::V8.number());
    change_automation(&mut image, |state| state.pins.extend([GROUP]));
    let plan = plan(&image, &survey(&[1, 2, 3], vec![stored(1, 3, 7, &voters)]));

    let recovered = Image::restore(plan.metadata.clone());
    assert_eq!((placement(&plan).wanted().count(), desired::replicas(&recovered, &placement(&plan))), (3, 5));
    assert!(recovered.automation().pins.is_empty(), "a pin would keep the partition from growing");
}

#[test]
fn a_partition_without_a_lost_replica_keeps_its_placement() {
    let image = image(&[1, 2, 3]);
    // The second survey finds a partition so new that no replica has opened.
    for partition in [vec![stored(1, 1, 3, &[1, 2, 3]), stored(2, 1, 3, &[1, 2, 3])], Vec::new()] {
        let plan = plan(&image, &survey(&[1, 2, 3], partition));
        assert!(plan.logs.is_empty());
        assert_eq!(Partition { revision: 1, ..placement(&plan) }, *image.placed(GROUP).unwrap());
    }
}

#[test]
fn the_highest_term_continues_before_the_highest_index() {
    let voters = [1, 2, 4, 5];
    let survey = survey(&[1, 2, 3], vec![stored(1, 3, 90, &voters), stored(2, 4, 50, &voters)]);
    let plan = plan(&image(&voters), &survey);

    assert_eq!(plan.logs[0].outcome, LogOutcome::Forced);
    let expected = ForcedReplica { group: GROUP, replica: replica(2), term: 4 + TERMS_SKIPPED };
    assert_eq!(plan.forced_replicas(&survey), [expected]);
    assert_eq!(plan.logs[0].nodes, [1, 2, 3].map(NodeId), "only three nodes remain");
}

#[test]
fn a_joint_membership_needs_a_majority_in_both_halves() {
    let halves = vec![replicas(&[1, 2, 3]), replicas(&[1, 4, 5])];
    let joint = |node| StoredReplica { voters: halves.clone(), ..stored(node, 3, 8, &[]) };
    let outcome = |partition| plan(&image(&[1, 2, 3, 4, 5]), &survey(&[1, 2, 3], partition)).logs[0].outcome;
    assert_eq!(outcome(vec![joint(1), joint(2), joint(3)]), LogOutcome::Forced);

    // The joint membership is not committed, and the nodes 2 and 3 elect a leader without it.
    let old = |node| stored(node, 3, 7, &[1, 2, 3]);
    assert_eq!(outcome(vec![joint(1), old(2), old(3)]), LogOutcome::Intact);
}

#[test]
fn a_voter_counts_only_with_its_own_replica_id() {
    let voters = [1, 2, 4];
    let rebuilt = StoredReplica { id: ReplicaId::new(NodeId(2), 2), ..stored(2, 3, 1, &voters) };
    let plan = plan(&image(&voters), &survey(&[1, 2, 3], vec![stored(1, 3, 7, &voters), rebuilt.clone()]));

    assert_eq!(plan.logs[0].outcome, LogOutcome::Forced);
    assert!(placement(&plan).replicas.contains(&rebuilt.id), "a replica that the metadata lacks is adopted");
}

#[test]
fn a_quarantined_replica_is_rebuilt_unless_it_is_the_last() {
    let voters = [1, 2, 4];
    let quarantined = StoredReplica { is_quarantined: true, ..stored(1, 3, 9, &voters) };

    let with_other = plan(&image(&voters), &survey(&[1, 2, 3], vec![quarantined.clone(), stored(2, 3, 5, &voters)]));
    assert_eq!((with_other.logs[0].outcome, with_other.logs[0].source), (LogOutcome::Forced, Some(replica(2))));
    assert!(!placement(&with_other).replicas.contains(&replica(1)));

    let alone = plan(&image(&voters), &survey(&[1, 2, 3], vec![quarantined]));
    assert_eq!(alone.logs[0].source, Some(replica(1)));
    assert!(placement(&alone).replicas.contains(&replica(1)));
}

#[test]
fn a_partition_without_a_survivor_restarts_from_its_first_new_replica() {
    let survey = survey(&[1, 2, 3], Vec::new());
    let plan = plan(&image(&[4, 5]), &survey);

    let placed = placement(&plan);
    assert_eq!(plan.logs[0].outcome, LogOutcome::Empty);
    assert_eq!(plan.forced_replicas(&survey)[0].replica, placed.replicas[0]);
    assert_eq!(Vec::from_iter(placed.before()), [placed.replicas[0]]);
}

#[test]
fn the_controller_gets_an_odd_number_of_surviving_voters() {
    for (survivors, lost, voters, is_forced) in [
        (vec![1, 2, 3], vec![4, 5], vec![1, 2, 3], false),
        (vec![1, 2, 5], vec![3, 4], vec![1, 2, 5], false),
        (vec![1, 2], vec![3, 4, 5], vec![1], false),
        (vec![3, 4, 5], vec![1, 2], vec![3], true),
        (vec![5], vec![1, 2, 3, 4], vec![5], true),
    ] {
        let plan = Plan::new(&image(&[1]), &node_ids(&lost), &survey(&survivors, Vec::new())).unwrap();
        assert_eq!(plan.installation.voters, replicas(&voters), "{lost:?}");
        assert_eq!(plan.installation.learners, &replicas(&survivors) - &replicas(&voters), "{lost:?}");
        assert_eq!(plan.installation.forced.contains_key(&GroupId::CONTROLLER), is_forced, "{lost:?}");
    }
}

#[test]
fn lost_nodes_are_retired_with_their_queues_and_operations() {
    let mut before = image(&[1, 2, 3]);
    let owner = Owner { node: NodeId(4), boot: 1, connection: 1 };
    let spec = QueueSpec { exclusive: Some(owner), ..QueueSpec::default() };
    let queue = NewQueue { name: "replies".to_owned(), spec, topic: TopicId([2; 16]), server_named: false };
    let declare = TopologyCommand { vhost: DEFAULT_VHOST.to_owned(), change: TopologyChange::DeclareQueue(queue) };
    assert!(topology::change_topology(&mut before, declare, &Terms::default()).0);

    let from = [1, 2, 3].map(NodeId).to_vec();
    let to = [1, 2, 5].map(NodeId).to_vec();
    let to_lost_node = Move { topic: "orders".to_owned(), index: PartitionIndex(0), from, to, bytes: 0 };
    for (token, kind, moves) in [
        (1, OperationKind::Decommission(NodeId(4)), Vec::new()),
        (2, OperationKind::Move, vec![to_lost_node]),
        (3, OperationKind::Drain(NodeId(1)), Vec::new()),
    ] {
        operations::operate(&mut before, Operate::Start { token, kind, moves, total: 0 }, 0).unwrap();
    }

    let plan = plan(&before, &survey(&[1, 2, 3], Vec::new()));
    let after = Image::restore(plan.metadata);
    assert_eq!(Vec::from_iter(plan.logs.iter().map(|log| log.outcome)), [LogOutcome::Deleted]);
    assert!(after.topic("replies").is_none());
    assert_eq!(Vec::from_iter(after.open_operations().map(|operation| operation.token)), [3]);
    assert_eq!(after.duties, BTreeMap::from([(NodeId(1), Duty::Drained)]));
    assert_eq!((after.nodes.len(), after.founders), (3, 3));
    assert!(after.retired.has(NodeId(4), StoreId(4)) && after.retired.has(NodeId(5), StoreId(5)));
    assert!(after.retired.next_incarnation(NodeId(4)) > INCARNATIONS_SKIPPED);
}

#[test]
fn a_group_that_the_metadata_does_not_know_stays_unknown_in_later_recoveries() {
    let mut survey = survey(&[1, 2, 3], Vec::new());
    of_node(&mut survey, 2).replicas.insert(NEXT_GROUP, stored(2, 1, 5, &[2, 4, 5]));
    let first = plan(&image(&[1, 2, 3]), &survey);
    assert_eq!(first.installation.unknown, BTreeSet::from([NEXT_GROUP]));

    of_node(&mut survey, 2).record.unknown.insert(NEXT_GROUP);
    assert_eq!(plan(&Image::restore(first.metadata), &survey).installation.unknown, BTreeSet::from([NEXT_GROUP]));
}

#[test]
fn a_repeated_run_reports_what_the_interrupted_run_has_forced() {
    for (on_disks, outcome) in [(vec![stored(1, 3, 7, &[1, 4, 5])], LogOutcome::Forced), (vec![], LogOutcome::Empty)] {
        let before = survey(&[1, 2, 3], on_disks);
        let first = plan(&image(&[1, 4, 5]), &before);
        let mut after = survey_after(&first, &before);
        let Installation { forced, emptied, unknown, .. } = first.installation.clone();
        of_node(&mut after, 3).record = RecoveryRecord { token: Some(7), is_frozen: false, forced, emptied, unknown };

        let second = plan(&Image::restore(first.metadata), &after);
        assert!(second.is_needed && second.lost.is_empty());
        assert_eq!((first.logs[0].outcome, second.logs[0].outcome), (outcome, outcome));
        assert_eq!(second.installation.forced, first.installation.forced);
        assert_eq!(second.installation.emptied, first.installation.emptied);
        assert!(second.forced_replicas(&after).is_empty());
    }
}

#[test]
fn a_plan_names_the_damaged_replicas_that_may_hold_the_last_copy_of_an_entry() {
    let voters = [1, 2, 4];
    let unreadable = StoredReplica { id: replica(1), is_quarantined: true, ..StoredReplica::default() };
    let quarantined = |index| StoredReplica { is_quarantined: true, ..stored(1, 3, index, &voters) };
    let intact = stored(2, 3, 5, &voters);
    let log = |on_disks| {
        let log = plan(&image(&voters), &survey(&[1, 2, 3], on_disks)).logs.remove(0);
        (log.outcome, log.discarded)
    };

    assert_eq!(log(vec![unreadable.clone()]), (LogOutcome::Empty, vec![NodeId(1)]));
    assert_eq!(log(vec![unreadable, intact.clone()]), (LogOutcome::Forced, vec![NodeId(1)]));
    assert_eq!(log(vec![quarantined(6), intact.clone()]), (LogOutcome::Forced, vec![NodeId(1)]));
    assert_eq!(log(vec![quarantined(5), intact]), (LogOutcome::Forced, vec![]));
    assert_eq!(log(vec![quarantined(6)]), (LogOutcome::Forced, vec![]));
}

#[test]
fn a_source_is_incomplete_unless_it_has_the_log_of_a_voter() {
    let voters = [2, 4, 5];
    let copy = |index| stored(1, 3, index, &voters);
    let voter = stored(2, 3, 5, &voters);
    let damaged_voter = StoredReplica { is_quarantined: true, ..voter.clone() };
    let source = |on_disks| {
        let log = plan(&image(&[2, 4, 5, 1]), &survey(&[1, 2, 3], on_disks)).logs.remove(0);
        assert_eq!(log.outcome, LogOutcome::Forced);
        (log.source.unwrap(), log.is_source_incomplete)
    };

    assert_eq!(source(vec![copy(2)]), (replica(1), true));
    assert_eq!(source(vec![copy(2), damaged_voter]), (replica(1), true));
    assert_eq!(source(vec![copy(2), voter.clone()]), (replica(2), false));
    assert_eq!(source(vec![copy(6), voter]), (replica(1), false));
}

#[test]
fn a_running_replacement_of_a_lost_node_is_a_survivor() {
    let mut survey = survey(&[1, 2, 3], Vec::new());
    let mut after = Image::restore(plan(&image(&[1, 2, 3]), &survey).metadata);
    let incarnation = after.retired.next_incarnation(NodeId(4));
    after.nodes.insert(NodeId(4), Arc::new(Node { incarnation, ..registered(4) }));
    assert_eq!(survey.survivors(&after, &node_ids(&[4, 5])), node_ids(&[1, 2, 3]));

    of_node(&mut survey, 1).heard.insert(NodeId(4));
    assert_eq!(survey.survivors(&after, &node_ids(&[4, 5])), node_ids(&[1, 2, 3, 4]));
}

#[test]
fn a_wrong_list_of_lost_nodes_is_rejected() {
    let image = image(&[1, 2, 3]);
    let mut survey = survey(&[1, 2, 3], Vec::new());
    let error = |lost: &[u32], survey: &Survey| Plan::new(&image, &node_ids(lost), survey).unwrap_err();
    assert_eq!(error(&[4, 5, 6], &survey), PlanError::UnknownNode(NodeId(6)));
    assert_eq!(error(&[4], &survey), PlanError::NotRegistered(NodeId(5)));

    of_node(&mut survey, 2).heard.insert(NodeId(5));
    assert_eq!(error(&[4, 5], &survey), PlanError::StillHeard { survivor: NodeId(2), lost: NodeId(5) });
}

/// A replica on `node` with a random log and membership, or none.
fn any_replica(node: u32) -> impl Strategy<Value = Option<StoredReplica>> {
    let voters = prop::collection::vec(prop::collection::btree_set((1..=5u32).prop_map(replica), 1..=3), 1..=2);
    let parts = (1..4u64, 0..6u64, voters, prop::bool::weighted(0.1));
    prop::option::of(parts.prop_map(move |(term, index, voters, is_quarantined)| StoredReplica {
        voters,
        is_quarantined,
        ..stored(node, term, index, &[])
    }))
}

proptest! {
    #![proptest_config(crate::testing::config())]

    #[test]
    fn a_plan_keeps_the_best_log_and_leaves_nothing_to_repeat(
        placed in prop::collection::btree_set(1..=5u32, 1..=5),
        on_disks in [any_replica(1), any_replica(2), any_replica(3)],
    ) {
        let before = image(&Vec::from_iter(placed));
        let on_disks: Vec<StoredReplica> = on_disks.into_iter().flatten().collect();
        let survey = survey(&[1, 2, 3], on_disks.clone());
        let first = plan(&before, &survey);
        let after = Image::restore(first.metadata.clone());
        let partition = placement(&first);

        prop_assert!(after.version > before.version && after.next_group > before.next_group);
        prop_assert!(after.next_producer_id > before.next_producer_id && partition.revision > REVISIONS_SKIPPED);
        prop_assert!(partition.nodes().iter().all(|node| after.nodes.contains_key(node)));
        prop_assert_eq!(partition.nodes().len(), partition.replicas.len());
        prop_assert_eq!(partition.wanted().count(), before.placed(GROUP).unwrap().replicas.len().min(3));

        for log in &first.logs {
            prop_assert!(partition.before().any(|kept| Some(kept) == log.source));
            prop_assert_eq!(log.outcome == LogOutcome::Empty, on_disks.is_empty());
            prop_assert_eq!(log.outcome != LogOutcome::Intact, first.installation.forced.contains_key(&GROUP));
        }
        for forced in first.forced_replicas(&survey) {
            let last = on_disks.iter().find(|source| source.id == forced.replica).and_then(|source| source.last);
            for other in &on_disks {
                prop_assert!(other.is_quarantined || other.last <= last);
                prop_assert!(forced.term > other.term);
            }
        }

        prop_assert!(!plan(&after, &survey_after(&first, &survey)).is_needed);
    }
}

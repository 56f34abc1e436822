//! Plans of repairs and automatic rebalances, plans for disks of different sizes, and plans that spread traffic.

use proptest::prelude::*;

use super::space::{any_fleet_with_disks, disk, disks, shortage};
use super::{MIB, any_fleet, carried_out, fleet, racks};
use crate::balance::{
    DiskSpace, Disks, Fleet, Growth, Load, Plan, Shortage, Why, plan, plan_automatic, plan_growth, plan_repair,
    plan_traffic,
};
use crate::ids::{NodeId, PartitionIndex};

fn sized(free_mib: u64, size_mib: u64) -> DiskSpace {
    DiskSpace { size_bytes: size_mib * MIB, ..disk(free_mib) }
}

/// The index and the new nodes of each move, such as `0: 4 2 3, 1: 2 4 3`.
fn moves(plan: &Plan) -> String {
    let mut moves = Vec::new();
    for one in &plan.moves {
        let to: Vec<String> = one.to.iter().map(NodeId::to_string).collect();
        moves.push(format!("{}: {}", one.index, to.join(" ")));
    }
    moves.join(", ")
}

fn stays(plan: &Plan) -> Vec<(i32, Why)> {
    plan.stays.iter().map(|stay| (stay.index.0, stay.why)).collect()
}

fn replicas(plan: &Plan) -> Vec<usize> {
    plan.after.values().map(|load| load.replicas).collect()
}

fn without(mut fleet: Fleet, lost: NodeId) -> Fleet {
    fleet.nodes.get_mut(&lost).unwrap().takes = false;
    for piece in &mut fleet.pieces {
        piece.well.remove(&lost);
    }
    fleet
}

#[test]
fn a_repair_gives_each_replica_of_the_lost_node_to_the_lightest_node() {
    let pieces: [(u64, &[u32]); 4] =
        [(100 * MIB, &[1, 2, 3]), (50 * MIB, &[2, 1, 3]), (70 * MIB, &[2, 3, 4]), (10 * MIB, &[2, 3, 1])];
    let mut fleet = without(fleet(&[None; 5], &pieces), NodeId(1));
    fleet.pieces[0].is_pinned = true;
    let planned = plan_repair(&fleet, NodeId(1));
    assert_eq!(moves(&planned), "3: 2 3 5, 1: 2 4 3, 0: 5 2 3");
    assert_eq!((planned.bytes(), stays(&planned)), (160 * MIB, vec![]));
}

#[test]
fn missing_replicas_are_added_while_disks_stay_below_85_percent() {
    let mut fleet = fleet(&[None; 4], &[(100 * MIB, &[1]), (10 * MIB, &[1]), (MIB, &[1])]);
    let reports = [sized(5_000, 10_000), sized(5_000, 10_000), sized(1_550, 10_000), sized(9_000, 10_000)];
    fleet.disks = Disks::new((1..).map(NodeId).zip(reports).collect());
    let planned = |allows_even| {
        let desired = [(("t0", PartitionIndex(0)), 3), (("t1", PartitionIndex(1)), 3)].into();
        let growth = Growth { desired, targets: [1, 2, 3].map(NodeId).into(), allows_even };
        moves(&Plan { moves: plan_growth(&fleet, &growth), ..Plan::default() })
    };

    assert_eq!(planned(false), "1: 1 2 3");
    assert_eq!(planned(true), "1: 1 2 3, 0: 1 2");
}

#[test]
fn a_repair_names_only_the_replicas_of_the_lost_node_that_stay() {
    let pieces: [(u64, &[u32]); 5] =
        [(MIB, &[1, 2, 3]), (MIB, &[1, 2]), (MIB, &[2, 3, 4]), (MIB, &[1, 2, 3]), (MIB, &[1, 2, 3, 4])];
    let mut fleet = without(fleet(&["a", "b", "c", "c"].map(Some), &pieces), NodeId(1));
    fleet.pieces[0].is_changing = true;
    fleet.pieces[2].is_changing = true;
    let planned = plan_repair(&fleet, NodeId(1));
    assert_eq!(moves(&planned), "");
    assert_eq!(
        stays(&planned),
        [(0, Why::Changing), (1, Why::NoMajority), (3, Why::NoPlace(NodeId(1))), (4, Why::NoNode(NodeId(1)))]
    );
}

#[test]
fn an_automatic_rebalance_stops_at_80_percent_of_a_disk_and_a_repair_at_85() {
    let with_free = |free_mib| Fleet {
        disks: disks(&[(4, sized(free_mib, 1_000))]),
        ..fleet(&[None; 4], &[(100 * MIB, &[1, 2, 3][..]); 10])
    };
    let fourth = |plan: Plan| (plan.after[&NodeId(4)].replicas, plan.after[&NodeId(4)].disk_percent);
    assert_eq!(fourth(plan_automatic(&with_free(499))), (2, Some(70)));
    assert_eq!(fourth(plan_automatic(&with_free(500))), (3, Some(80)));
    assert_eq!(fourth(plan(&with_free(500))), (4, Some(90)));
    let repair = |free_mib| plan_repair(&without(with_free(free_mib), NodeId(1)), NodeId(1));
    assert_eq!(fourth(repair(549)), (3, Some(75)));
    assert_eq!(fourth(repair(550)), (4, Some(85)));
    assert_eq!(repair(550).stays.len(), 6);

    let limit = Shortage { reserve_bytes: 200 * MIB, ..shortage(4, 400, 500) };
    assert_eq!(plan_automatic(&with_free(500)).shortages(), [limit]);
}

#[test]
fn an_automatic_rebalance_skips_what_a_manual_one_overrides() {
    let placed: [&[u32]; 4] = [&[1, 2, 3], &[2, 3, 1], &[3, 1, 2], &[1, 2, 3]];
    let mut pinned = fleet(&[None; 4], &placed.map(|on| (100 * MIB, on)));
    let mut recently_moved = pinned.clone();
    pinned.pieces[0].is_pinned = true;
    recently_moved.pieces[0].was_moved_for_traffic = true;
    for fleet in [&pinned, &recently_moved] {
        assert_eq!(moves(&plan_automatic(fleet)), "1: 2 4 1, 2: 3 1 4, 3: 4 2 3");
    }

    pinned.pieces[3].is_pinned = true;
    let manual = plan(&pinned);
    assert_eq!(moves(&manual), "0: 2 1 4, 1: 4 3 1, 2: 3 4 2");
    assert_eq!(manual.overridden_pins, [("t0".to_owned(), PartitionIndex(0))]);
}

#[test]
fn each_node_gets_a_share_in_proportion_to_its_disk() {
    let own = |size: u64| sized(100_000, size * 100_000);
    let on = |file_system| DiskSpace { file_system: Some(file_system), ..own(1) };
    let cases = [
        ([own(1), own(1), own(1)], [4, 4, 4]),
        ([own(1), own(1), own(2)], [3, 3, 6]),
        ([own(1), own(2), own(3)], [2, 4, 6]),
        // One size is unknown.
        ([own(1), own(0), own(2)], [4, 4, 4]),
        ([on(7), on(7), on(8)], [3, 3, 6]),
        ([on(7), on(7), on(7)], [4, 4, 4]),
    ];
    for (reports, expected) in cases {
        let disks = Disks::new((1..).map(NodeId).zip(reports).collect());
        let fleet = Fleet { disks, ..fleet(&[None; 3], &[(100 * MIB, &[1][..]); 12]) };
        assert_eq!(replicas(&plan(&fleet)), expected, "{reports:?}");
        assert_eq!(replicas(&plan_automatic(&fleet)), expected, "{reports:?}");
    }
}

#[test]
fn a_plan_shows_the_used_share_of_each_file_system_before_and_after() {
    // A replica of 100 MiB moves from node 1 to node 4. Node 2 reports no size, and node 3 reports nothing.
    let percents = |first: DiskSpace, fourth: DiskSpace| {
        let disks = disks(&[(1, first), (2, disk(500)), (4, fourth)]);
        let fleet = Fleet { disks, ..fleet(&[None; 4], &[(100 * MIB, &[1, 2, 3][..])]) };
        let planned = plan_repair(&fleet, NodeId(1));
        [planned.before, planned.after].map(|loads| Vec::from_iter(loads.values().map(|load| load.disk_percent)))
    };
    let own = sized(495, 1_000);
    let shared = DiskSpace { file_system: Some(7), ..own };

    let before = [Some(50), None, None, Some(25)];
    assert_eq!(percents(own, sized(300, 400)), [before, [Some(40), None, None, Some(50)]]);
    assert_eq!(percents(shared, shared), [[Some(50), None, None, Some(50)]; 2]);
}

/// Three nodes that each hold all twelve partitions and lead four. The partitions of node 1 have this traffic.
fn busy(traffic: &[u64]) -> Fleet {
    let orders: [[u32; 3]; 3] = [[1, 2, 3], [2, 3, 1], [3, 1, 2]];
    let pieces: Vec<(u64, &[u32])> = (0..12_usize).map(|place| (MIB, &orders[place / 4][..])).collect();
    let mut fleet = fleet(&[None; 3], &pieces);
    for (piece, traffic) in fleet.pieces.iter_mut().zip(traffic) {
        piece.traffic = *traffic;
    }
    fleet
}

#[test]
fn four_busy_partitions_of_one_node_are_spread_without_a_copy() {
    let fleet = busy(&[100; 4]);
    assert_eq!(moves(&plan(&fleet)), "");
    assert_eq!(moves(&plan_automatic(&fleet)), "");

    let planned = plan_traffic(&fleet);
    assert_eq!((moves(&planned).as_str(), planned.bytes()), ("0: 2 1 3, 1: 3 1 2", 0));
    let traffic = |load: &Load| load.traffic;
    assert_eq!(Vec::from_iter(planned.before.values().map(traffic)), [400, 0, 0]);
    assert_eq!(Vec::from_iter(planned.after.values().map(traffic)), [200, 100, 100]);
}

#[test]
fn traffic_is_spread_only_for_a_gain_of_20_percent() {
    let cases: [(&[u64], &str); 4] = [(&[80, 20], "0: 2 1 3"), (&[81, 19], ""), (&[100], ""), (&[], "")];
    for (traffic, expected) in cases {
        let planned = plan_traffic(&busy(traffic));
        assert_eq!(moves(&planned), expected, "{traffic:?}");
        assert_eq!(planned.before == planned.after, expected.is_empty(), "{traffic:?}");
    }
}

#[test]
fn traffic_moves_no_recently_moved_partition_and_avoids_a_drained_node() {
    for (recently_moved, expected) in [(3, "3: 2 1 3"), (4, "")] {
        let mut fleet = busy(&[100; 4]);
        fleet.pieces.iter_mut().take(recently_moved).for_each(|piece| piece.was_moved_for_traffic = true);
        assert_eq!(moves(&plan_traffic(&fleet)), expected);
    }

    let mut fleet = busy(&[100; 4]);
    fleet.nodes.get_mut(&NodeId(2)).unwrap().leads = false;
    assert_eq!(moves(&plan_traffic(&fleet)), "0: 3 1 2, 1: 3 1 2");
}

/// A cluster in which a fifth of the partitions is pinned, and some nodes share one of two file systems.
fn any_fleet_on(disk: impl Strategy<Value = DiskSpace>) -> impl Strategy<Value = Fleet> {
    let disk = (disk, proptest::option::of(0u64..2)).prop_map(|(disk, file_system)| DiskSpace { file_system, ..disk });
    let pins = proptest::collection::vec(proptest::bool::weighted(0.2), 60);
    (any_fleet(), proptest::collection::vec(disk, 7), pins).prop_map(|(mut fleet, reports, pins)| {
        fleet.disks = Disks::new(fleet.nodes.keys().copied().zip(reports).collect());
        for (piece, is_pinned) in fleet.pieces.iter_mut().zip(pins) {
            piece.is_pinned = is_pinned;
        }
        fleet
    })
}

/// An empty disk of 1 to 300 TiB, on which every copy fits.
fn any_large_disk() -> impl Strategy<Value = DiskSpace> {
    (1u64..=300).prop_map(|tib| sized(tib << 20, tib << 20))
}

fn any_small_disk() -> impl Strategy<Value = DiskSpace> {
    (1u64..40, 0u64..=100).prop_map(|(hundreds, free_percent)| sized(hundreds * free_percent, hundreds * 100))
}

proptest! {
    #![proptest_config(crate::testing::config())]

    #[test]
    fn a_repair_replaces_only_the_lost_node_and_keeps_all_racks(fleet in any_fleet_with_disks(), die in 0u32..420) {
        let lost = NodeId(die % fleet.nodes.len() as u32 + 1);
        let fleet = without(fleet, lost);
        let planned = plan_repair(&fleet, lost);
        prop_assert!(fleet.shortages(&planned.moves).is_empty());

        for (old, new) in fleet.pieces.iter().zip(carried_out(&fleet, &planned).pieces) {
            prop_assert_eq!(new.replicas.len(), old.replicas.len());
            prop_assert!(racks(&fleet, &new.replicas) >= racks(&fleet, &old.replicas), "{:?}", new);
            for (from, to) in old.replicas.iter().zip(&new.replicas).filter(|(from, to)| from != to) {
                prop_assert_eq!(*from, lost);
                prop_assert!(fleet.nodes[to].takes && !fleet.nodes[to].leaves && !old.replicas.contains(to));
            }
            let reasons = planned.stays.iter().filter(|stay| stay.index == old.index).count();
            prop_assert_eq!(reasons, usize::from(new.replicas.contains(&lost)), "{:?}", new);
        }
    }

    #[test]
    fn with_any_disk_sizes_a_plan_of_the_planned_cluster_is_empty(fleet in any_fleet_on(any_large_disk())) {
        let planners: [fn(&Fleet) -> Plan; 2] = [plan, plan_automatic];
        for planner in planners {
            let again = planner(&carried_out(&fleet, &planner(&fleet)));
            prop_assert!(again.moves.is_empty(), "a second plan moves {:?}", again.moves);
        }
    }

    #[test]
    fn an_automatic_plan_moves_no_pin_and_fills_no_disk_beyond_80_percent(fleet in any_fleet_on(any_small_disk())) {
        let planned = plan_automatic(&fleet);
        prop_assert!(planned.overridden_pins.is_empty());
        for one in &planned.moves {
            prop_assert!(!fleet.pieces[one.index.0 as usize].is_pinned, "{:?}", one);
            for node in one.targets() {
                let load = planned.after[&node];
                prop_assert!(load.disk_percent.is_some_and(|percent| percent <= 80), "node {}: {:?}", node, load);
            }
        }
    }
}

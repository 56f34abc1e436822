//! Plans for clusters whose disks are small, shared, or already receiving copies.

use proptest::prelude::*;

use super::{MIB, any_fleet, fleet};
use crate::balance::{
    DiskSpace, Disks, Fleet, Move, Shortage, Why, plan, plan_departure, plan_leaving, plan_replication, replace,
};
use crate::ids::NodeId;

const RESERVE_MIB: u64 = 10;

pub(super) fn disk(free_mib: u64) -> DiskSpace {
    DiskSpace { free_bytes: free_mib * MIB, reserve_bytes: RESERVE_MIB * MIB, ..DiskSpace::default() }
}

pub(super) fn disks(reports: &[(u32, DiskSpace)]) -> Disks {
    Disks::new(reports.iter().map(|(node, report)| (NodeId(*node), *report)).collect())
}

pub(super) fn shortage(node: u32, needed_mib: u64, free_mib: u64) -> Shortage {
    Shortage {
        node: NodeId(node),
        needed_bytes: needed_mib * MIB,
        free_bytes: free_mib * MIB,
        reserve_bytes: RESERVE_MIB * MIB,
    }
}

/// Five nodes, of which the first three hold `count` partitions of 100 MiB.
fn five_nodes(count: usize, reports: &[(u32, DiskSpace)]) -> Fleet {
    let pieces: Vec<(u64, &[u32])> = (0..count).map(|_| (100 * MIB, &[1, 2, 3][..])).collect();
    Fleet { disks: disks(reports), ..fleet(&[None; 5], &pieces) }
}

fn moved(fleet: &Fleet, place: usize, to: [u32; 3]) -> Move {
    let piece = &fleet.pieces[place];
    let to = to.map(NodeId).to_vec();
    Move { topic: piece.topic.clone(), index: piece.index, from: piece.replicas.clone(), to, bytes: piece.bytes }
}

fn copies_to(moves: &[Move], node: u32) -> usize {
    moves.iter().flat_map(Move::targets).filter(|target| target.0 == node).count()
}

#[test]
fn a_rebalance_fills_a_small_disk_only_up_to_its_reserve_and_says_so() {
    let planned = plan(&five_nodes(10, &[(4, disk(250))]));
    assert_eq!(copies_to(&planned.moves, 4), 2);
    assert!(copies_to(&planned.moves, 5) >= 6, "a node without a report has no limit: {planned:?}");

    let whys: Vec<Why> = planned.stays.iter().map(|stay| stay.why).collect();
    assert_eq!(whys, [Why::NoSpace(shortage(4, 300, 250))]);
    assert_eq!(
        whys[0].to_string(),
        "the disk of node 4 needs 300.0 MiB for new replicas, but has 250.0 MiB free and must keep a reserve of \
         10.0 MiB"
    );
}

#[test]
fn a_decommission_prefers_disks_with_space_and_reports_those_without() {
    let leave = |reports: &[(u32, DiskSpace)]| plan_departure(five_nodes(4, reports), NodeId(1), |_, _| false);

    let fitting = leave(&[(4, disk(110)), (5, disk(310))]);
    assert_eq!([4, 5].map(|node| copies_to(&fitting.moves, node)), [1, 3]);
    assert_eq!(fitting.shortages, []);

    let too_small = leave(&[(4, disk(110)), (5, disk(309))]);
    assert_eq!(too_small.shortages, [shortage(5, 300, 309)]);
}

#[test]
fn nodes_on_one_file_system_share_its_free_space() {
    let on = |file_system| DiskSpace { file_system: Some(file_system), ..disk(150) };
    let shortages = |fifth: DiskSpace| {
        let fleet = five_nodes(1, &[(4, on(7)), (5, fifth)]);
        fleet.shortages(&[moved(&fleet, 0, [1, 4, 5])])
    };
    assert_eq!(shortages(on(8)), []);
    assert_eq!(shortages(on(7)), [shortage(4, 200, 150), shortage(5, 200, 150)]);
}

#[test]
fn earlier_copies_count_in_full_and_the_space_that_moves_free_does_not() {
    let mut fleet = five_nodes(2, &[(3, disk(50)), (4, disk(150))]);
    let first = moved(&fleet, 0, [1, 2, 4]);
    let second = [moved(&fleet, 1, [1, 2, 4])];
    assert_eq!(fleet.shortages(&second), []);
    fleet.count_copies(std::slice::from_ref(&first));
    assert_eq!(fleet.shortages(&second), [shortage(4, 200, 150)]);

    fleet.pieces[1].replicas = [1, 2, 5].map(NodeId).to_vec();
    assert_eq!(fleet.shortages(&[moved(&fleet, 1, [1, 2, 3])]), [shortage(3, 100, 50)]);
}

#[test]
fn a_copy_is_as_large_as_the_least_compressed_store_suggests() {
    let saving = |compression_saved_percent| DiskSpace { compression_saved_percent, ..disk(0) };
    let fleet = five_nodes(1, &[(1, saving(90)), (2, saving(75)), (4, disk(30))]);
    assert_eq!(fleet.shortages(&[moved(&fleet, 0, [1, 2, 4])]), [shortage(4, 25, 30)]);
}

#[test]
fn a_lost_target_is_replaced_only_by_a_node_with_space() {
    let replacement = |free_mib| {
        let mut fleet = five_nodes(1, &[(5, disk(free_mib))]);
        fleet.nodes.get_mut(&NodeId(1)).unwrap().leaves = true;
        replace(&fleet, &moved(&fleet, 0, [4, 2, 3]), |node| node == NodeId(4))
    };
    assert_eq!(replacement(110), Some([5, 2, 3].map(NodeId).to_vec()));
    assert_eq!(replacement(109), None);
}

#[test]
fn a_higher_replication_factor_prefers_a_node_with_space() {
    let moves = plan_replication(&five_nodes(1, &[(4, disk(50))]), "t0", 4).unwrap();
    assert_eq!(moves[0].to, [1, 2, 3, 5].map(NodeId));
}

/// A cluster in which some nodes report no disk, and others share one of two file systems.
pub(super) fn any_fleet_with_disks() -> impl Strategy<Value = Fleet> {
    let report = (0u64..2_000, proptest::option::of(0u64..2), 0u8..90).prop_map(|(free_mib, file_system, saved)| {
        DiskSpace { file_system, compression_saved_percent: saved, ..disk(free_mib) }
    });
    (any_fleet(), proptest::collection::vec(proptest::option::of(report), 7)).prop_map(|(fleet, reports)| {
        let reports = fleet.nodes.keys().zip(reports).filter_map(|(node, report)| Some((*node, report?)));
        let disks = Disks::new(reports.collect());
        Fleet { disks, ..fleet }
    })
}

proptest! {
    #![proptest_config(crate::testing::config())]

    #[test]
    fn every_rebalance_fits_beside_the_copies_of_an_earlier_plan(fleet in any_fleet_with_disks()) {
        let mut fleet = fleet;
        let first = plan(&fleet).moves;
        prop_assert!(fleet.shortages(&first).is_empty(), "{:?}", first);

        fleet.count_copies(&first);
        let second = plan(&fleet).moves;
        prop_assert!(fleet.shortages(&second).is_empty(), "{:?}", second);
    }

    #[test]
    fn a_leaving_node_keeps_no_replica_for_lack_of_space(fleet in any_fleet_with_disks()) {
        let stays = plan_leaving(&fleet).stays;
        prop_assert!(!stays.iter().any(|stay| matches!(stay.why, Why::NoSpace(_))), "{:?}", stays);
    }
}

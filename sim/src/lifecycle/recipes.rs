//! The schedules with which the search looks for the planted bugs of the lifecycle simulation.

use model::planted::Bug;

use super::action::{Action, Delays, Outage};
use super::scenarios::{AT_ONCE, DURING_MOVES, Generator, half_made_copy};
use crate::schedule::Schedule;

/// `None` if `bug` belongs to the ordinary simulation.
pub fn schedule(bug: Bug, seed: u64) -> Option<Schedule> {
    let needs_five = matches!(bug, Bug::EmptyNodeDestroysMajority | Bug::RecoveryPicksShortestLog);
    let mut generator = Generator::new(seed, if needs_five { 5 } else { 3 });
    let join = Action::Join { node: 4, reuses_address: false };

    match bug {
        Bug::PositionOutlivesBoot => {
            generator.layout.has_long_log = true;
            generator.layout.link_delay_ms = [30, 10, 0][seed as usize % 3];
            for node in 1..=3 {
                generator.then(AT_ONCE, Action::ReplaceDisk { node, is_careful: true });
            }
        }
        Bug::CopyIgnoresReserve => {
            generator.layout.spare_kib[3] = 64;
            generator.then(AT_ONCE, join);
            generator.then(AT_ONCE, Action::Move { partition: 1, to: vec![4, 1, 2] });
        }
        Bug::EmptyNodeDestroysMajority => {
            generator.then(AT_ONCE, Action::Move { partition: 1, to: vec![1, 4, 5] });
            generator.then_for(5_000..6_000, 18_000..20_000, Action::Outage { node: 4, cause: Outage::Kill });
            generator.then_for(4_000..5_000, 9_000..11_000, Action::NoVolume { node: 5 });
        }
        Bug::CloneWins => {
            generator.then(AT_ONCE, Action::StartClone { node: 2, is_idle: true });
            generator.then(AT_ONCE, Action::DuplicateId { node: 2 });
        }
        Bug::CloneWinsBehindCutLink => generator.then(AT_ONCE, Action::CloneBehindCutLink { node: 2 }),
        Bug::EmptyFounderIgnoresCallers => {
            generator.layout.founders = 1;
            generator.then(AT_ONCE, Action::ReplaceFirstDisk { is_cut_off: seed.is_multiple_of(2) });
        }
        Bug::PausedTargetGivenUp => {
            generator.then(AT_ONCE, join);
            generator.then(AT_ONCE, Action::Rebalance);
            generator.then_for(DURING_MOVES, 2_500..4_000, Action::Outage { node: 4, cause: Outage::Pause });
        }
        Bug::ReadErrorIgnored => generator.then(AT_ONCE, Action::BadSector { partition: 1, replica: 0, percent: 70 }),
        Bug::OldCopyStarts | Bug::OldCopyPassesRecheck => generator.then(AT_ONCE, Action::OldCopy { node: 2 }),
        Bug::RecoveryPicksShortestLog => {
            generator.layout.replicas = 5;
            generator.then_for(AT_ONCE, 5_000..6_000, Action::Outage { node: 1, cause: Outage::Kill });
            generator.then(3_500..4_000, Action::Lose { node: 3 });
            generator.then(AT_ONCE, Action::Lose { node: 4 });
            generator.then(AT_ONCE, Action::Lose { node: 5 });
            generator.then(3_000..4_000, Action::Recover { interrupt_ms: None });
        }
        Bug::RecoveryTrustsCopy => return Some(half_made_copy::schedule(seed)),
        Bug::RecoveryHidesLoss | Bug::RecoveryReusesOffsets => {
            generator.then_for(AT_ONCE, 5_000..6_000, Action::Outage { node: 1, cause: Outage::Kill });
            generator.then(3_500..4_000, Action::Lose { node: 2 });
            generator.then(AT_ONCE, Action::Lose { node: 3 });
            generator.then(3_000..4_000, Action::Recover { interrupt_ms: None });
        }
        Bug::MetadataThrottled => generator = throttled(seed),
        Bug::CappedReplicationStays => generator = grown(seed),
        Bug::HealthOmitsLeaderless => {
            for node in [2, 3] {
                generator.then_for(AT_ONCE, 12_000..13_000, Action::Outage { node, cause: Outage::Kill });
            }
        }
        _ => {
            return repair_schedule(bug, seed)
                .or_else(|| interrupted_repair_schedule(bug, seed))
                .or_else(|| difficult_repair_schedule(bug, seed))
                .or_else(|| rebalance_or_voter_schedule(bug, seed));
        }
    }
    Some(generator.finish())
}

/// A cluster that starts with one node, gets its logs, and grows to three nodes.
fn grown(seed: u64) -> Generator {
    let mut generator = Generator::new(seed, 1);
    for node in [2, 3] {
        generator.then(AT_ONCE, Action::Join { node, reuses_address: false });
    }
    generator.then_for(AT_ONCE, 4_000..5_000, Action::Wait);
    generator
}

/// Each of the three voters leads a ballast partition, so the controller's leader sends one of the copies.
fn throttled(seed: u64) -> Generator {
    let mut generator = Generator::new(seed, 4);
    generator.layout.founders = 3;
    generator.then_for(AT_ONCE, 5_000..6_000, Action::ThrottledMoves);
    generator
}

/// A cluster with slow links, in which the automation begins after a few seconds.
fn automated(seed: u64, nodes: u32) -> Generator {
    let mut generator = Generator::new(seed, nodes);
    generator.layout.delays = Some(Delays { repair_ms: 8_000, rebalance_ms: 8_000 });
    generator.layout.link_delay_ms = 30;
    generator
}

fn repair_schedule(bug: Bug, seed: u64) -> Option<Schedule> {
    let needs_five = matches!(
        bug,
        Bug::RepairIgnoresWitnesses | Bug::RepairInMassFailure | Bug::SilentReplacementWorks | Bug::RepairDropsRack
    );
    let mut generator = automated(seed, if needs_five { 5 } else { 4 });
    let lose = Action::Lose { node: 3 };
    let kill = |node| Action::Outage { node, cause: Outage::Kill };

    match bug {
        Bug::RepairWithoutDelay => generator.then_for(9_000..9_500, 5_000..5_500, kill(3)),
        Bug::RepairIgnoresWitnesses => {
            // The only witness is drained, or it would take over the controller.
            generator.then_for(AT_ONCE, 22_000..23_000, Action::Drain { node: 5, force: false });
            generator.then_for(3_000..3_500, 16_000..17_000, Action::Split { nodes: vec![3], from: vec![1, 2, 4] });
        }
        Bug::RepairCountsLeaderlessTime => {
            // The delay must exceed the minute for which the returned nodes prevent the repair anyway.
            generator.layout.delays = Some(Delays { repair_ms: 85_000, rebalance_ms: 8_000 });
            generator.layout.founders = 3;
            generator.then(AT_ONCE, Action::Lose { node: 4 });
            generator.then_for(AT_ONCE, 15_000..16_000, kill(1));
            generator.then_for(AT_ONCE, 15_000..16_000, kill(2));
            generator.then_for(AT_ONCE, 90_000..91_000, Action::Wait);
        }
        Bug::RepairInMassFailure => {
            generator.then_for(AT_ONCE, 14_000..15_000, Action::Split { nodes: vec![4, 5], from: Vec::new() });
        }
        Bug::SilentReplacementWorks => {
            // The replacement of node 2 joins after seven seconds, and ends three seconds before the repair is due.
            generator.layout.delays = Some(Delays { repair_ms: 6_000, rebalance_ms: 8_000 });
            generator.then_for(AT_ONCE, 9_800..10_000, Action::NoVolume { node: 2 });
            generator.then(6_800..7_000, lose);
        }
        Bug::RepairOfDrainedNode => {
            generator.then_for(AT_ONCE, 16_000..17_000, Action::Drain { node: 3, force: false });
            generator.then_for(3_000..3_500, 12_000..13_000, kill(3));
        }
        Bug::AutomationDuringUpgrade => {
            generator.then_for(AT_ONCE, 20_000..21_000, Action::Upgrade { node: 2 });
            generator.then(4_000..5_000, lose);
        }
        Bug::RepairDropsRack => {
            generator.layout.racks = 3;
            generator.then(AT_ONCE, lose);
        }
        Bug::RepairNeverStarts => {
            generator.then(AT_ONCE, lose);
            generator.then_for(AT_ONCE, 26_000..27_000, Action::Wait);
        }
        Bug::CancelNotHeld => {
            generator.then(AT_ONCE, Action::Throttle);
            generator.then(AT_ONCE, lose);
            generator.then(10_000..10_500, Action::Cancel);
        }
        Bug::AutomationIgnoresSwitch => {
            generator.then_for(AT_ONCE, 14_000..15_000, Action::PauseAutomation);
            generator.then(AT_ONCE, lose);
        }
        _ => return None,
    }
    generator.then_for(AT_ONCE, 14_000..15_000, Action::Wait);
    Some(generator.finish())
}

/// All replicas go to one spare node, two at a time, so that some moves still wait when the lost node comes back.
fn interrupted_repair_schedule(bug: Bug, seed: u64) -> Option<Schedule> {
    let mut generator = automated(seed, 3);
    generator.layout.delays = Some(Delays { repair_ms: 8_000, rebalance_ms: 30_000 });
    generator.then(AT_ONCE, Action::Join { node: 4, reuses_address: false });
    generator.then(3_000..3_500, Action::Throttle);

    match bug {
        Bug::RepairOutlivesOutage => {
            generator.then_for(AT_ONCE, 10_000..10_500, Action::Outage { node: 3, cause: Outage::Kill });
        }
        Bug::AutomaticCopiesUnlimited => generator.then(AT_ONCE, Action::Lose { node: 3 }),
        Bug::RepairIgnoresReplacement => {
            generator.then(AT_ONCE, Action::Lose { node: 3 });
            generator.then(11_500..12_500, Action::Join { node: 3, reuses_address: true });
        }
        _ => return None,
    }
    generator.then_for(AT_ONCE, 26_000..27_000, Action::Wait);
    Some(generator.finish())
}

fn difficult_repair_schedule(bug: Bug, seed: u64) -> Option<Schedule> {
    let mut generator = automated(seed, if bug == Bug::RepairedNodeStillFails { 5 } else { 4 });
    match bug {
        Bug::RepairFillsDisk => {
            // The nodes 1 and 4 share a rack, and one of them holds each ballast partition.
            generator.layout.racks = 3;
            generator.then_for(AT_ONCE, 16_000..17_000, Action::CrowdDisks { room_kib: 16 });
            generator.then(1_000..1_500, Action::Lose { node: if seed.is_multiple_of(2) { 4 } else { 1 } });
        }
        Bug::RepairedNodeStillFails => {
            generator.then(AT_ONCE, Action::Move { partition: 1, to: vec![5] });
            generator.then(5_000..5_500, Action::Lose { node: 5 });
            generator.then(20_000..21_000, Action::Lose { node: 4 });
            generator.then_for(AT_ONCE, 33_000..34_000, Action::Wait);
        }
        Bug::EveryStartResetsDelay => {
            // Each new topic with a replica on node 4 restarts the time for which the checker waits.
            generator.then_for(AT_ONCE, 56_000..57_000, Action::CrashLoop { node: 4, restart_ms: 2_500 });
        }
        _ => return None,
    }
    Some(generator.finish())
}

fn rebalance_or_voter_schedule(bug: Bug, seed: u64) -> Option<Schedule> {
    let mut generator = automated(seed, if bug == Bug::RebalanceRepeats { 4 } else { 3 });
    let join = Action::Join { node: 4, reuses_address: false };

    match bug {
        Bug::LostVoterDropped => generator.then(AT_ONCE, Action::Lose { node: 3 }),
        Bug::VotersGrowIntoOneRack => {
            generator.layout.racks = 3;
            generator.then(AT_ONCE, join);
            generator.then(AT_ONCE, Action::Join { node: 7, reuses_address: false });
        }
        Bug::RebalanceWithoutDelay => generator.then(AT_ONCE, join),
        Bug::RebalanceBesideUnhealthyNode => {
            generator.layout.delays = Some(Delays { repair_ms: 30_000, rebalance_ms: 8_000 });
            // Small moves all start at once, so only a large one can still wait when the node fails.
            generator.layout.has_large_ballast = true;
            generator.then(AT_ONCE, Action::Throttle);
            generator.then(AT_ONCE, join);
            generator.then_for(12_400..12_600, 14_000..14_500, Action::Outage { node: 2, cause: Outage::Kill });
        }
        Bug::RebalanceFillsDisk => {
            generator.then(AT_ONCE, join);
            generator.then_for(AT_ONCE, 14_000..15_000, Action::FillDisk { node: 4 });
        }
        Bug::RebalanceRepeats | Bug::PinIgnored => {
            for partition in 1..=4 {
                generator.then(AT_ONCE, Action::Move { partition, to: vec![3, 2, 1] });
            }
            if bug == Bug::PinIgnored {
                generator.then(AT_ONCE, join);
            }
        }
        _ => return None,
    }
    generator.then_for(AT_ONCE, 14_000..15_000, Action::Wait);
    Some(generator.finish())
}

//! The schedules with which the search looks for the planted bugs of the lifecycle simulation.

use model::planted::Bug;

use super::action::{Action, Outage};
use super::scenarios::{AT_ONCE, DURING_MOVES, Generator};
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
        Bug::RecoveryHidesLoss => {
            generator.then_for(AT_ONCE, 5_000..6_000, Action::Outage { node: 1, cause: Outage::Kill });
            generator.then(3_500..4_000, Action::Lose { node: 2 });
            generator.then(AT_ONCE, Action::Lose { node: 3 });
            generator.then(3_000..4_000, Action::Recover { interrupt_ms: None });
        }
        Bug::HealthOmitsLeaderless => {
            for node in [2, 3] {
                generator.then_for(AT_ONCE, 12_000..13_000, Action::Outage { node, cause: Outage::Kill });
            }
        }
        _ => return None,
    }
    Some(generator.finish())
}

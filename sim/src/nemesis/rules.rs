//! The rules for schedules. Beyond them a cluster of three could lose acknowledged records without a bug.
//! 1. At most one node per run suffers lasting damage (a flipped bit, a truncated log, a lost disk, an old copy).
//! 2. That node has been down for [`UNDISTURBED_MS`] without any other fault. By then both other nodes have synced
//!    every acknowledged record, and know every term in which it may have voted. No replicas move in such a run,
//!    because a record might then be on the damaged node and only one more.
//! 3. After a node gets an old copy of its disk, no other node restarts: it could forget how far that disk had come.
//! 4. A volume is rolled back only after all nodes shut down cleanly, in a run without other faults. Every acknowledged
//!    record is then on at least one of the other two nodes, and they elect a leader that has it.

use std::collections::BTreeSet;

use crate::fault::Fault;
use crate::plan::NODES;
use crate::schedule::{Act, Schedule};

/// The time without faults before the damage: enough for a restart, an election and catching up, several times over.
pub const UNDISTURBED_MS: u64 = 4_000;

/// Checks a schedule against the rules.
///
/// # Errors
/// The broken rule, with the acts that break it.
pub fn check(schedule: &Schedule) -> Result<(), String> {
    let blows: Vec<_> = schedule.acts.iter().filter_map(|act| Some((act, act.fault.damages()?))).collect();
    let Some((_, damaged)) = blows.first() else { return Ok(()) };
    if let Some(moved) = schedule.acts.iter().find(|act| act.fault.moves()) {
        return Err(format!("replicas move in a run with damage: {moved:?}"));
    }
    if let Some((blow, _)) = blows.iter().find(|(_, node)| node != damaged) {
        return Err(format!("a second node is damaged: {blow:?}"));
    }
    if let Some((blow, _)) = blows.iter().find(|(blow, _)| matches!(blow.fault, Fault::RollBack { .. })) {
        return all_stopped(schedule, blow);
    }
    for (blow, node) in &blows {
        let fall = schedule.acts.iter().find(|act| {
            let down = matches!(act.fault, Fault::Kill { .. } | Fault::PowerLoss { .. } | Fault::Stop { .. });
            down && act.fault.ending() == Some(Fault::Start { node: *node })
                && act.at_ms + UNDISTURBED_MS <= blow.at_ms
                && act.over_ms() > blow.at_ms
        });
        let Some(fall) = fall else { return Err(format!("the node was not down long enough: {blow:?}")) };
        let disturbs = |at_ms: u64, over_ms: u64| at_ms <= blow.at_ms && over_ms >= fall.at_ms;
        let other = schedule.acts.iter().find(|act| {
            !std::ptr::eq(*act, fall) && act.fault.damages().is_none() && disturbs(act.at_ms, act.over_ms())
        });
        if let Some(other) = other {
            return Err(format!("{blow:?} while {other:?}"));
        }
        if let Some(forgets) = schedule.acts.iter().find(|act| act.over_ms() >= fall.at_ms && forgets(blow, act)) {
            return Err(format!("{blow:?}, and those who know it is old forget: {forgets:?}"));
        }
    }
    Ok(())
}

/// Whether all nodes have stopped in order when a volume is rolled back, and nothing else happens.
fn all_stopped(schedule: &Schedule, blow: &Act) -> Result<(), String> {
    let is_part = |fault: &Fault| matches!(fault, Fault::Stop { .. } | Fault::Backup { .. } | Fault::RollBack { .. });
    if let Some(other) = schedule.acts.iter().find(|act| !is_part(&act.fault)) {
        return Err(format!("{blow:?}, and {other:?}"));
    }
    let stopped = schedule.acts.iter().filter(|act| act.at_ms < blow.at_ms && act.over_ms() > blow.at_ms);
    let stopped: BTreeSet<String> = stopped.map(|act| act.fault.to_string()).collect();
    let all = (1..=NODES).all(|node| stopped.contains(&Fault::Stop { node }.to_string()));
    if all { Ok(()) } else { Err(format!("{blow:?} while somebody runs")) }
}

/// Whether `act` restarts another node after `blow` restored an old disk (rule 3).
pub fn forgets(blow: &Act, act: &Act) -> bool {
    let other = match act.fault {
        Fault::Kill { node } | Fault::PowerLoss { node } | Fault::Stop { node } => node,
        Fault::SyncError { node } | Fault::DiskFull { node } => node,
        _ => return false,
    };
    matches!(blow.fault, Fault::Restore { node } if node != other)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn act(at_ms: u64, until_ms: Option<u64>, fault: Fault) -> Act {
        Act { scenario: String::new(), at_ms, until_ms, fault }
    }

    #[test]
    fn the_rules_are_enforced() {
        let down = act(8_000, Some(14_000), Fault::PowerLoss { node: 2 });
        let blow = act(12_500, None, Fault::Truncate { node: 2 });
        let valid = vec![down.clone(), blow.clone()];
        assert_eq!(check(&Schedule::new(valid.clone())), Ok(()));
        let breaches = [
            vec![blow.clone()],
            vec![act(9_000, Some(14_000), Fault::PowerLoss { node: 2 }), blow.clone()],
            [valid.clone(), vec![act(7_000, Some(8_100), Fault::Cut { from: 1, to: 3 })]].concat(),
            [valid.clone(), vec![act(5_500, None, Fault::SyncError { node: 1 })]].concat(),
            [valid, vec![act(13_000, None, Fault::DiskLoss { node: 1 })]].concat(),
            vec![down.clone(), blow, act(20_000, None, Fault::Move { nth: 1, to: vec![1, 2, 3] })],
            vec![
                down,
                act(12_500, None, Fault::Restore { node: 2 }),
                act(15_000, Some(16_000), Fault::Kill { node: 1 }),
            ],
        ];
        for breach in breaches {
            assert!(check(&Schedule::new(breach.clone())).is_err(), "{breach:?}");
        }
    }
}

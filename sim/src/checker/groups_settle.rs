//! L5: within ten seconds of healing, a group reaches its last generation, in which every partition has an owner. A few
//! seconds after the last record, all offsets are committed. The bound allows 5 s for the cluster to recover, and 1.5 s
//! for each session timeout and rebalance.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::history::History;
use crate::history::groups::Assignment;
use crate::plan::{GROUPS, Group, JOBS, Members, heal_time, workload_end};

/// How long a group may take to come to rest.
const REST: Duration = Duration::from_secs(10);
/// How long it may take to commit the last records.
const CATCH_UP: Duration = Duration::from_secs(6);

/// A member of the consumer protocol does not count as an owner after this long without a heartbeat.
const HEARD: Duration = Duration::from_millis(1_500);

/// Groups that did not come to rest.
pub fn check(history: &History) -> Vec<String> {
    let played = GROUPS.iter().filter(|_| history.groups.is_enabled);
    played.flat_map(|group| unsettled(history, *group)).collect()
}

fn unsettled(history: &History, group: Group) -> Vec<String> {
    let settled = history.groups.settled.get(group.name).copied();
    let mut violations = match group.members {
        Members::Modern => unheld(history, group.name, settled),
        Members::Dynamic | Members::Static => unshared(history, group.name, settled),
    };
    let group = group.name;
    if settled.is_none_or(|at| at > workload_end() + CATCH_UP) {
        violations.push(format!(
            "group {group} had not committed everything by {:?}, but {settled:?}",
            workload_end() + CATCH_UP
        ));
    }
    violations
}

/// For the consumer protocol: checks that assignments stopped changing in time and cover every partition.
fn unheld(history: &History, group: &'static str, settled: Option<Duration>) -> Vec<String> {
    let end = settled.unwrap_or(Duration::MAX);
    let holds = || history.groups.holds.iter().filter(|hold| hold.cursor.0 == group && hold.from <= end);
    let mut violations = Vec::new();
    let formed = holds().map(|hold| hold.from).max().unwrap_or_default();
    if formed > heal_time() + REST {
        violations.push(format!("group {group} was still rebalancing at {formed:?}"));
    }
    let last = settled.or_else(|| holds().map(|hold| hold.until).max()).unwrap_or_default();
    let kept = holds().filter(|hold| hold.until + HEARD >= last);
    let owned: BTreeSet<i32> = kept.map(|hold| hold.cursor.1).collect();
    if owned != (0..JOBS.partitions).collect() {
        violations.push(format!("at {last:?}, the end of group {group}, only {owned:?} have an owner"));
    }
    violations
}

/// For the classic protocol: checks that the last generation formed in time and covers every partition.
fn unshared(history: &History, group: &'static str, settled: Option<Duration>) -> Vec<String> {
    let groups = &history.groups;
    let mut violations = Vec::new();
    let before = |share: &&Assignment| share.who.group == group && settled.is_none_or(|at| share.at <= at);
    let shares: Vec<&Assignment> = groups.shares.iter().filter(before).collect();
    let Some(last) = shares.iter().map(|share| share.who.generation).max() else {
        violations.push(format!("group {group} never had a generation"));
        return violations;
    };
    let of_last = || shares.iter().filter(|share| share.who.generation == last);
    let formed = of_last().map(|share| share.at).min().unwrap_or_default();
    if formed > heal_time() + REST {
        violations.push(format!("group {group} was still rebalancing at {formed:?}, generation {last}"));
    }
    let owned: BTreeSet<i32> = of_last().flat_map(|share| share.partitions.iter().copied()).collect();
    if owned != (0..JOBS.partitions).collect() {
        violations.push(format!("in generation {last}, the last one of group {group}, only {owned:?} have an owner"));
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::groups::{Hold, Who};

    fn violations(shared: Duration, partitions: &[i32], settled: Option<Duration>) -> usize {
        let mut history = History::default();
        history.groups.is_enabled = true;
        for group in GROUPS {
            let who = Who { group: group.name, generation: 4, ..Who::default() };
            history.groups.shares.push(Assignment {
                at: shared,
                who,
                partitions: partitions.iter().copied().collect(),
            });
            let hold = |index: &i32| {
                let cursor = (group.name, *index);
                let member = "m".to_owned();
                let until = settled.unwrap_or(shared);
                Hold { cursor, member, from: shared, until }
            };
            history.groups.holds.extend(partitions.iter().map(hold));
            history.groups.settled.extend(settled.map(|at| (group.name, at)));
        }
        check(&history).len() / GROUPS.len()
    }

    #[test]
    fn a_group_that_does_not_settle_is_seen() {
        let all: Vec<i32> = (0..JOBS.partitions).collect();
        assert_eq!(violations(heal_time(), &all, Some(workload_end())), 0);
        assert_eq!(violations(heal_time() + 2 * REST, &all, None), 2, "never settled, and late");
        assert_eq!(violations(heal_time(), &all[1..], Some(workload_end())), 1);
        assert_eq!(violations(heal_time(), &all, Some(workload_end() + 2 * CATCH_UP)), 1);
        let mut history = History::default();
        assert!(check(&history).is_empty(), "there were none");
        history.groups.is_enabled = true;
        assert_eq!(check(&history).len(), 2 * GROUPS.len());
    }
}

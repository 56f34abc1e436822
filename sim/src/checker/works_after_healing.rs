//! L1: five seconds after healing and the last start of a node, each group has one leader that all its replicas follow.
//! Every replica in the metadata runs and has applied what was committed a few seconds earlier, and no deleted replica
//! runs. Nodes with lasting damage are excused.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use model::GroupId;
use raft::Mark;

use crate::history::operation::{Action, Kind};
use crate::history::{History, Partition, partitions};
use crate::plan::{GRACE, heal_time};

/// The replicas of one group on the undamaged nodes.
#[derive(Default)]
pub struct Replicas {
    /// The nodes on which the metadata places the group.
    pub placed: BTreeSet<u32>,
    /// The mark and the applied index of each running replica, by node.
    pub running: BTreeMap<u32, (Mark, u64)>,
    /// Last entry that must be applied by now.
    pub due: u64,
}

/// How long a group may lack a leader: a healthy cluster transfers leadership too.
const HANDED_OVER: Duration = Duration::from_millis(500);

#[derive(Default)]
pub struct WorksAfterHealing {
    has_looked: bool,
    /// The last time at which every group had a leader, or that of the first look.
    led_at: Duration,
    /// The strays of the first look, which may belong to a deletion under way, and when they must be gone.
    suspects: Option<(Duration, Vec<String>)>,
}

impl WorksAfterHealing {
    /// Whether no check has run yet.
    pub fn is_new(&self) -> bool {
        !self.has_looked
    }

    /// Checks that every group has a leader. The first and the `last` call also check that its replicas run and have
    /// caught up.
    pub fn look(&mut self, at: Duration, groups: &BTreeMap<GroupId, Replicas>, last: bool) -> Vec<String> {
        let of_all = |check: fn(GroupId, &Replicas) -> Vec<String>| -> Vec<String> {
            groups.iter().flat_map(|(group, replicas)| check(*group, replicas)).collect()
        };
        let first = !std::mem::replace(&mut self.has_looked, true);
        let mut violations = if first || last { of_all(running) } else { Vec::new() };
        if last {
            violations.extend(of_all(strays));
        } else if first {
            self.suspects = Some((at + HANDED_OVER, of_all(strays)));
        } else if let Some((_, suspects)) = self.suspects.take_if(|suspects| at > suspects.0) {
            violations.extend(of_all(strays).into_iter().filter(|stray| suspects.contains(stray)));
        }

        let leaderless = of_all(led);
        if first || leaderless.is_empty() {
            self.led_at = at;
        } else if at > self.led_at + HANDED_OVER {
            // Report it again only after another such period.
            self.led_at = at;
            violations.extend(leaderless);
        }
        violations
    }
}

/// Finds replicas that are missing, stopped or behind.
fn running(group: GroupId, replicas: &Replicas) -> Vec<String> {
    let mut violations = Vec::new();
    for node in &replicas.placed {
        match replicas.running.get(node) {
            None => violations.push(format!("group {group} does not run on node {node}")),
            Some((mark, _)) if mark.stopped => violations.push(format!("group {group} has stopped on node {node}")),
            Some((_, applied)) if *applied < replicas.due => {
                let due = replicas.due;
                violations.push(format!("group {group} on node {node} has applied {applied} only, {due} is due"));
            }
            Some(_) => {}
        }
    }
    violations
}

fn strays(group: GroupId, replicas: &Replicas) -> Vec<String> {
    let strays = replicas.running.keys().filter(|node| !replicas.placed.contains(node));
    strays.map(|node| format!("group {group} runs on node {node}, where nothing places it")).collect()
}

/// Whether the replicas follow no leader, or several.
fn led(group: GroupId, replicas: &Replicas) -> Vec<String> {
    let marks = || {
        replicas.running.iter().filter(|(node, _)| replicas.placed.contains(node)).map(|(node, (mark, _))| (node, mark))
    };
    let leaders: Vec<u32> = marks().filter(|(_, mark)| mark.is_leader).map(|(node, _)| *node).collect();
    let followed: BTreeSet<_> = marks().map(|(_, mark)| mark.leader.map(|leader| leader.node().0)).collect();
    let is_led = replicas.placed.is_empty() || (leaders.len() <= 1 && followed.len() == 1 && !followed.contains(&None));
    let words = || format!("group {group} is led by nodes {leaders:?}, its replicas follow {followed:?}");
    (!is_led).then(words).into_iter().collect()
}

/// Every partition must acknowledge a batch whose send began at least [`GRACE`] after healing.
pub fn fresh_writes(history: &History) -> Vec<String> {
    let healed = u64::try_from((heal_time() + GRACE).as_nanos()).unwrap_or(u64::MAX);
    let mut begun = BTreeMap::new();
    let mut fresh = BTreeSet::new();
    for operation in &history.operations {
        let Action::Send { topic, partition, .. } = operation.action else { continue };
        match operation.kind {
            Kind::Invoke => drop(begun.insert(operation.process, operation.time)),
            Kind::Ok if begun.get(&operation.process).is_some_and(|begun| *begun >= healed) => {
                fresh.insert(Partition { topic, index: partition });
            }
            _ => {}
        }
    }
    let stale = partitions().filter(|partition| !fresh.contains(partition));
    stale.map(|partition| format!("{partition} took no batch that was begun after {:?}", heal_time() + GRACE)).collect()
}

#[cfg(test)]
mod tests {
    use model::{NodeId, ReplicaId};

    use super::*;
    use crate::workload::produce::sending;

    fn healthy() -> Replicas {
        let leader = Some(ReplicaId::new(NodeId(2), 1));
        let mark = |node| Mark { is_leader: node == 2, leader, ..Mark::default() };
        Replicas { placed: (1..=3).collect(), running: (1..=3).map(|node| (node, (mark(node), 10))).collect(), due: 8 }
    }

    /// The violations at the first check, and those added more than half a second later.
    fn broken(change: impl FnOnce(&mut Replicas)) -> (usize, usize) {
        let mut replicas = healthy();
        change(&mut replicas);
        let (groups, mut checker) = ([(GroupId(1), replicas)].into(), WorksAfterHealing::default());
        let first = checker.look(heal_time() + GRACE, &groups, false).len();
        (first, checker.look(heal_time() + GRACE + HANDED_OVER * 2, &groups, false).len())
    }

    fn of(replicas: &mut Replicas, node: u32) -> &mut (Mark, u64) {
        replicas.running.get_mut(&node).expect("the replica runs")
    }

    #[test]
    fn a_partition_that_takes_nothing_new_is_seen() {
        let mut history = History::default();
        let all = partitions().count();
        assert_eq!(fresh_writes(&history).len(), all);
        for (process, partition) in (0..).zip(partitions()) {
            let begun = if process == 0 { heal_time() } else { heal_time() + GRACE };
            history.record(begun, process, Kind::Invoke, sending(partition, &[], None), None);
            history.record(heal_time() + 2 * GRACE, process, Kind::Ok, sending(partition, &[], Some(0)), None);
        }
        assert_eq!(fresh_writes(&history).len(), 1);
    }

    #[test]
    fn every_kind_of_unhealthy_replica_is_seen() {
        assert_eq!(broken(|_| {}), (0, 0));
        assert_eq!(broken(|replicas| replicas.running.retain(|node, _| *node != 1)), (1, 0));
        assert_eq!(broken(|replicas| of(replicas, 1).0.stopped = true), (1, 0));
        assert_eq!(broken(|replicas| of(replicas, 1).1 = 7), (1, 0));
        assert_eq!(broken(|replicas| of(replicas, 1).0.leader = None), (0, 1));
        assert_eq!(broken(|replicas| of(replicas, 1).0.is_leader = true), (0, 1));
        assert_eq!(broken(|replicas| replicas.placed = (1..=2).collect()), (0, 1));
    }

    #[test]
    fn a_hand_over_is_no_loss_and_what_lasts_is_seen_at_any_time() {
        let (well, at) = (BTreeMap::from([(GroupId(1), healthy())]), heal_time() + GRACE);
        let mut on_its_way = healthy();
        of(&mut on_its_way, 1).0.leader = None;
        let on_its_way = BTreeMap::from([(GroupId(1), on_its_way)]);
        let mut checker = WorksAfterHealing::default();
        for (halves, groups) in [(0, &on_its_way), (1, &well), (9, &well), (10, &on_its_way)] {
            assert_eq!(checker.look(at + HANDED_OVER * halves, groups, false), [""; 0]);
        }
        assert_eq!(checker.look(at + HANDED_OVER * 11, &on_its_way, true).len(), 1);
        let nowhere = BTreeMap::from([(GroupId(1), Replicas { running: BTreeMap::new(), ..healthy() })]);
        assert!(!checker.look(at + HANDED_OVER * 12, &nowhere, true).is_empty(), "the last look asks for all");
    }
}

//! S18: whichever nodes a backup reaches, the replica that it chooses has applied all that any leader has acknowledged.

use std::collections::BTreeMap;
use std::time::Duration;

use model::GroupId;
use raft::backup::Progress;

use crate::cluster::View;
use crate::history::History;

const EVERY: Duration = Duration::from_millis(100);

#[derive(Default)]
pub struct BackupCovers {
    /// The last entry of each group that a leader has applied.
    acknowledged: BTreeMap<GroupId, u64>,
    next: Duration,
}

impl BackupCovers {
    pub fn look(&mut self, at: Duration, views: &[View], history: &mut History) {
        if at < self.next {
            return;
        }
        self.next = at + EVERY;
        let mut groups: BTreeMap<GroupId, Vec<Progress>> = BTreeMap::new();
        for group in
            views.iter().flat_map(|view| &view.handles).flat_map(|handles| handles.cluster.replicas().raft_groups())
        {
            groups.entry(group.id()).or_default().extend(Progress::of(&group));
        }
        for (group, replicas) in groups {
            let led = replicas.iter().filter(|one| one.leads.is_some()).map(|leader| leader.applied);
            let acknowledged = self.acknowledged.entry(group).or_default();
            *acknowledged = led.fold(*acknowledged, u64::max);
            let lacks =
                |reached: &Vec<&Progress>| Progress::choose(reached).is_some_and(|one| one.applied < *acknowledged);
            if let Some(reached) = subsets(&replicas).find(lacks) {
                history.violate(
                    at,
                    format!(
                        "S18 BackupCovers: entry {acknowledged} of group {group} is not in a backup from {reached:?}"
                    ),
                );
            }
        }
    }
}

fn subsets<T>(all: &[T]) -> impl Iterator<Item = Vec<&T>> {
    let subset =
        |bits: usize| all.iter().enumerate().filter(|(at, _)| bits >> at & 1 == 1).map(|(_, one)| one).collect();
    (1..1 << all.len()).map(subset)
}

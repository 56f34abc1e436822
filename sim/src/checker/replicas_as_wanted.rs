//! S16: reassignments are safe. No replica id is reused; no replica is wiped before its removal ends; no empty replica
//! votes; there are never fewer voters than both before and after. At the end every reassignment is finished, the
//! voters are those wanted, and no other node holds data of the group. From Raft, sections 6 and 4.2.

use std::collections::{BTreeMap, BTreeSet};

use model::controller::{Image, Partition};
use model::{GroupId, ReplicaId, StoreId};

/// What was seen of one partition.
#[derive(Default)]
struct Seen {
    /// Every replica that there ever was.
    ever: BTreeSet<ReplicaId>,
    /// The replicas in the newest image.
    now: BTreeSet<ReplicaId>,
    /// Replicas whose disk held something of the group.
    held: BTreeSet<ReplicaId>,
    /// The fewest voters that there may be.
    voters_min: usize,
    /// The leader's term when the current reassignment was first seen.
    asked_in: Option<u64>,
}

/// Events of reassignments, for the counts of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum News {
    Finished,
    /// The reassignment finished in a later term than it began in.
    FinishedByAnother,
    /// A new reassignment replaced an unfinished one.
    Replaced,
}

impl News {
    /// The name under which it is counted.
    pub fn name(self) -> &'static str {
        match self {
            News::Finished => "move finished",
            News::FinishedByAnother => "move went on after its leader was gone",
            News::Replaced => "move cancelled or replaced",
        }
    }
}

#[derive(Default)]
pub struct ReplicasAsWanted {
    /// The newest image version seen. Older images, which remain when nodes go down, are ignored.
    version: u64,
    partitions: BTreeMap<GroupId, Seen>,
    revisions: BTreeMap<GroupId, u32>,
    /// The newest term in which each group had a leader. A paused leader of an older term is ignored.
    terms: BTreeMap<GroupId, u64>,
    /// The data directory of each replica of the controller. Another directory lacks its votes, and needs another id.
    stores: BTreeMap<ReplicaId, StoreId>,
}

/// A group as its leader sees it.
pub struct Led {
    pub term: u64,
    pub voters: Vec<BTreeSet<ReplicaId>>,
}

impl ReplicasAsWanted {
    /// Checks the newest image against the leaders and the disks. `holds` returns `None` for a damaged disk.
    pub fn look(
        &mut self,
        image: &Image,
        led: &BTreeMap<GroupId, Led>,
        holds: impl Fn(ReplicaId, GroupId) -> Option<bool>,
    ) -> (Vec<String>, Vec<News>) {
        let (mut violations, mut news) = (Vec::new(), Vec::new());
        if image.version < self.version {
            return (violations, news);
        }
        self.version = image.version;
        for node in image.nodes.values() {
            let replica = node.controller();
            if self.stores.insert(replica, node.store).is_some_and(|store| store != node.store) {
                violations.push(format!("replica {replica} of the controller keeps its id with another data folder"));
            }
        }
        for partition in image.topics.values().flat_map(|topic| &topic.partitions) {
            let group = partition.group;
            let was = self.revisions.insert(group, partition.revision);
            let seen = self.partitions.entry(group).or_default();
            let newest = self.terms.entry(group).or_default();
            let led = led.get(&group).filter(|led| led.term >= *newest);
            *newest = led.map_or(*newest, |led| led.term);
            news.extend(seen.follow(partition, was, led));
            violations.extend(seen.ids(partition).map(|words| format!("group {group}: {words}")));
            violations.extend(seen.disks(partition, led, |replica| holds(replica, group)));
        }
        (violations, news)
    }
}

impl Seen {
    /// Tracks the partition's reassignment, and returns its new events.
    fn follow(&mut self, partition: &Partition, was: Option<u32>, led: Option<&Led>) -> Vec<News> {
        let term = led.map(|led| led.term);
        let (wanted, before) = (partition.wanted().count(), partition.before().count());
        let mut news = Vec::new();
        match (self.asked_in, partition.is_changing) {
            (None, true) => self.asked_in = Some(term.unwrap_or(0)),
            (Some(_), true) if was.is_some_and(|was| was < partition.revision) => news.push(News::Replaced),
            (Some(asked), false) => {
                self.asked_in = None;
                news.push(News::Finished);
                if term.is_some_and(|term| term > asked) {
                    news.push(News::FinishedByAnother);
                }
            }
            _ => {}
        }
        // The leader may still work on a reassignment that was requested and replaced between two checks.
        let unseen = was.is_some_and(|was| partition.revision > was + 1);
        let fewest = if unseen { 1 } else { wanted.min(before) };
        self.voters_min =
            if partition.is_changing && self.voters_min > 0 { self.voters_min.min(fewest) } else { fewest };
        news
    }

    /// Checks that no replica id is reused.
    fn ids(&mut self, partition: &Partition) -> Option<String> {
        let now: BTreeSet<ReplicaId> = partition.replicas.iter().copied().collect();
        let again = now.difference(&self.now).find(|replica| self.ever.contains(replica)).copied();
        self.held.retain(|replica| now.contains(replica));
        self.ever.extend(&now);
        self.now = now;
        again.map(|replica| format!("the id of replica {replica} is given a second time"))
    }

    /// Checks that no replica is wiped early, that there are enough voters, and that no new voter is empty.
    fn disks(
        &mut self,
        partition: &Partition,
        led: Option<&Led>,
        holds: impl Fn(ReplicaId) -> Option<bool>,
    ) -> Vec<String> {
        let group = partition.group;
        let mut violations = Vec::new();
        for replica in
            partition.replicas.iter().filter(|replica| partition.replica_on(replica.node()) == Some(**replica))
        {
            match holds(*replica) {
                Some(true) => drop(self.held.insert(*replica)),
                Some(false) if self.held.remove(replica) => {
                    violations
                        .push(format!("replica {replica} of group {group} was wiped before its removal was finished"));
                }
                _ => {}
            }
        }
        let Some(led) = led else { return violations };
        for voters in &led.voters {
            if voters.len() < self.voters_min {
                let min = self.voters_min;
                violations
                    .push(format!("group {group} has the voters {voters:?}, {min} are the fewest that it may have"));
            }
            let newcomers = voters.iter().filter(|voter| voter.revision() > 1 && self.now.contains(voter));
            let empty = newcomers.filter(|voter| holds(**voter) == Some(false));
            violations.extend(empty.map(|voter| format!("replica {voter} of group {group} votes and holds nothing")));
        }
        violations
    }
}

/// Checks the placement at the end of a run. `holders` gives the nodes whose disks hold data of a group.
pub fn settled(image: &Image, led: &BTreeMap<GroupId, Led>, holders: impl Fn(GroupId) -> BTreeSet<u32>) -> Vec<String> {
    let mut violations = Vec::new();
    for partition in image.topics.values().flat_map(|topic| &topic.partitions) {
        let group = partition.group;
        if partition.is_changing {
            violations.push(format!("the change of the replicas of group {group} is not finished: {partition:?}"));
            continue;
        }
        let wanted: BTreeSet<ReplicaId> = partition.wanted().collect();
        if led.get(&group).is_some_and(|led| led.voters != [wanted.clone()]) {
            let voters = led.get(&group).map(|led| &led.voters);
            violations.push(format!("group {group} is to have the voters {wanted:?} and has {voters:?}"));
        }
        let strays = holders(group).into_iter().filter(|node| !partition.is_on(model::NodeId(*node)));
        violations.extend(strays.map(|node| format!("the disk of node {node} still holds something of group {group}")));
    }
    violations
}

#[cfg(test)]
mod tests {
    use model::NodeId;

    use super::*;

    const GROUP: GroupId = GroupId(1024);

    fn partition() -> Partition {
        Partition::new(GROUP, &[NodeId(1), NodeId(2), NodeId(3)])
    }

    fn replica(node: u32, revision: u32) -> ReplicaId {
        ReplicaId::new(NodeId(node), revision)
    }

    /// Replica 3.1 leaves, 4.2 comes.
    fn changing() -> Partition {
        let replicas = vec![replica(1, 1), replica(2, 1), replica(4, 2), replica(3, 1)];
        let (adding, removing) = ([replica(4, 2)].into(), [replica(3, 1)].into());
        Partition { revision: 2, replicas, adding, removing, is_changing: true, ..partition() }
    }

    fn led(voters: &[&[ReplicaId]]) -> Led {
        Led { term: 7, voters: voters.iter().map(|set| set.iter().copied().collect()).collect() }
    }

    #[test]
    fn an_id_that_comes_back_is_seen() {
        let mut seen = Seen::default();
        assert_eq!(seen.ids(&partition()), None);
        assert_eq!(seen.ids(&changing()), None);
        let without = Partition { replicas: vec![replica(1, 1), replica(2, 1), replica(4, 2)], ..partition() };
        assert_eq!(seen.ids(&without), None);
        assert!(seen.ids(&partition()).is_some(), "3.1 again");
    }

    #[test]
    fn a_goal_that_nobody_saw_may_have_had_fewer_voters() {
        let mut seen = Seen::default();
        seen.follow(&partition(), None, None);
        assert_eq!(seen.voters_min, 3);
        seen.follow(&changing(), Some(1), None);
        assert_eq!(seen.voters_min, 3);
        seen.follow(&Partition { revision: 4, ..changing() }, Some(2), None);
        assert_eq!(seen.voters_min, 1, "revision 3 was not seen");
        seen.follow(&Partition { revision: 4, ..partition() }, Some(4), None);
        assert_eq!(seen.voters_min, 3, "the change is finished");
    }

    #[test]
    fn early_wiping_and_empty_voters_are_seen() {
        let mut seen = Seen { voters_min: 3, ..Seen::default() };
        let all = |_| Some(true);
        let voters = led(&[&[replica(1, 1), replica(2, 1), replica(3, 1)]]);
        seen.ids(&changing());
        assert!(seen.disks(&changing(), Some(&voters), all).is_empty());
        let wiped = |gone: ReplicaId| move |replica: ReplicaId| Some(replica != gone);
        assert_eq!(seen.disks(&changing(), Some(&voters), wiped(replica(3, 1))).len(), 1);
        let early = led(&[&[replica(1, 1), replica(2, 1), replica(4, 2)]]);
        let mut seen = Seen { voters_min: 3, ..Seen::default() };
        seen.ids(&changing());
        assert_eq!(seen.disks(&changing(), Some(&early), wiped(replica(4, 2))).len(), 1);
        assert_eq!(seen.disks(&changing(), Some(&led(&[&[replica(1, 1), replica(2, 1)]])), all).len(), 1, "two voters");
    }
}

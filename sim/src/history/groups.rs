//! The requests and responses of group members and offset watchers, for the checkers of groups.
//! Numbers the commits. Each carries its number as metadata, so a read of an offset identifies its commit.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::shares::ShareGroups;
use super::transactions::Transactions;

/// A group's name and a partition of its topic.
pub type Cursor = (&'static str, i32);

/// Assigned partitions, by the label of their member.
pub type Parts = BTreeMap<String, BTreeSet<i32>>;

/// A member as it stands in one generation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Who {
    pub group: &'static str,
    /// The id that the coordinator gave.
    pub member: String,
    /// `group.instance.id` of a static member.
    pub instance: Option<String>,
    /// The generation that the member last learned.
    pub generation: i32,
}

impl Who {
    /// The instance id of a static member, else the member id.
    pub fn label(&self) -> &str {
        self.instance.as_deref().unwrap_or(&self.member)
    }
}

/// JoinGroup was answered.
#[derive(Clone, Debug)]
pub struct Join {
    pub at: Duration,
    pub who: Who,
    /// Whether the member is the group's leader.
    pub leads: bool,
}

/// SyncGroup was answered.
#[derive(Clone, Debug)]
pub struct Assignment {
    pub at: Duration,
    pub who: Who,
    /// Partitions that are the member's in this generation.
    pub partitions: BTreeSet<i32>,
}

/// The time for which a member of the consumer protocol holds a partition.
#[derive(Clone, Debug)]
pub struct Hold {
    pub cursor: Cursor,
    pub member: String,
    /// When the member received the assignment.
    pub from: Duration,
    /// When the member began its last successful heartbeat with the partition.
    pub until: Duration,
}

/// The outcome of a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The commit was acknowledged.
    Done,
    /// The commit was rejected and never takes effect.
    Refused,
    /// The commit may have taken effect, or still may.
    Unknown,
}

/// A commit of offsets.
#[derive(Clone, Debug)]
pub struct Commit {
    pub who: Who,
    /// Partition and offset.
    pub offsets: Vec<(i32, i64)>,
    /// When the request was sent.
    pub begun: Duration,
    /// `None` while the commit is in flight.
    pub ended: Option<(Duration, Outcome)>,
}

/// A committed offset was read.
#[derive(Clone, Debug)]
pub struct Fetch {
    pub cursor: Cursor,
    /// The times of the request and of the response.
    pub during: (Duration, Duration),
    /// The offset and the number of its commit; `None`: nothing was committed.
    pub found: Option<(i64, usize)>,
}

/// All groups of a run.
#[derive(Default)]
pub struct Groups {
    /// Whether this run has consumer groups.
    pub is_enabled: bool,
    /// In the order of their answers.
    pub joins: Vec<Join>,
    /// In the order of their answers.
    pub shares: Vec<Assignment>,
    /// In the order of assignment.
    pub holds: Vec<Hold>,
    /// The assignments that leaders submitted, by group and generation.
    pub assigned: BTreeMap<(&'static str, i32), Vec<Parts>>,
    /// By number.
    pub commits: Vec<Commit>,
    /// In the order of their answers.
    pub fetches: Vec<Fetch>,
    /// Offsets that members of a group processed.
    pub consumed: BTreeMap<Cursor, BTreeSet<i64>>,
    /// Offsets that were acknowledged to producers of the groups' topic, by partition.
    pub produced: BTreeMap<i32, BTreeSet<i64>>,
    /// Producers that are not done.
    pub producers: u32,
    /// When a group had committed everything.
    pub settled: BTreeMap<&'static str, Duration>,
    /// Transactions have the same coordinators, and a workload of their own.
    pub transactions: Transactions,
    /// So have share groups.
    pub share_groups: ShareGroups,
}

impl Groups {
    /// Records the start of a commit, and returns its number.
    pub fn commit(&mut self, at: Duration, who: Who, offsets: Vec<(i32, i64)>) -> usize {
        self.commits.push(Commit { who, offsets, begun: at, ended: None });
        self.commits.len() - 1
    }

    /// The offset after the partition's last acknowledged record.
    pub fn end(&self, partition: i32) -> i64 {
        self.produced.get(&partition).and_then(|offsets| offsets.last()).map_or(0, |last| last + 1)
    }

    /// Whether the producers are done and the group has committed all their acknowledged records.
    /// Records the first such time.
    pub fn settle(&mut self, at: Duration, group: &'static str, partitions: i32) -> bool {
        let committed = |partition| {
            let done = self.commits.iter().filter(|commit| commit.who.group == group && commit.is_done());
            let offsets = done.flat_map(|commit| &commit.offsets).filter(|(index, _)| *index == partition);
            offsets.map(|(_, offset)| *offset).max().unwrap_or(0)
        };
        let settled = self.producers == 0 && (0..partitions).all(|index| committed(index) >= self.end(index));
        if settled {
            self.settled.entry(group).or_insert(at);
        }
        settled
    }

    /// The index of the member's first join. A static member that returns gets a higher one.
    pub fn incarnation(&self, who: &Who) -> usize {
        let same = |join: &Join| join.who.group == who.group && join.who.member == who.member;
        self.joins.iter().position(same).unwrap_or(usize::MAX)
    }
}

impl Commit {
    /// Whether the commit was acknowledged.
    pub fn is_done(&self) -> bool {
        matches!(self.ended, Some((_, Outcome::Done)))
    }

    /// The offset committed for `partition`.
    pub fn offset(&self, partition: i32) -> Option<i64> {
        self.offsets.iter().find(|(index, _)| *index == partition).map(|(_, offset)| *offset)
    }
}

//! Detects that two clusters with the same id write to one archive, as happens when a copy of the data directories is
//! started with the original's settings.
//!
//! Concurrent archivers and a generation that is catching up also write points side by side, so names cannot prove a
//! conflict. They only select the points to read. Within one cluster, a log has one digest at each index, and its index
//! never decreases. Two branches conflict if they break one of these rules while both are gaining points. After a
//! rollback, the old branch gains no points, so it is not compared with the new one.
//!
//! A conflict stops pruning until an operator acts, so the archiver needs proof. A reader must not guess, so it also
//! stops at a suspected conflict. A false suspicion ends when its points are pruned.
//!
//! Invariant: the requests for a pair of branches are bounded, however long the branches are.

use std::collections::BTreeMap;
use std::fmt;

use jiff::Timestamp;
use model::GroupId;

use super::chain::REQUESTS_MAX;
use super::error::{ChoiceError, FormatError};
use super::listing::{Generation, Listing};
use super::names::PointName;
use super::place::Archive;
use super::point::Point;
use crate::backup::Held;

/// How many points of each branch are read before and after the start of an overlap. The start reveals the most,
/// because a full copy lists every log, and so does the first point after a cluster has started.
const POINTS_BEFORE: usize = 8;
const POINTS_AFTER: usize = 24;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Comparison {
    /// Proven or suspected.
    pub conflict: Option<Conflict>,
    /// Some overlapping points need another key or a newer version.
    pub is_incomplete: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// Points from this time on may belong to either cluster.
    pub since_ms: i64,
}

/// Consecutive points without a fork between them. A *history* is a branch that no other branch continues, together
/// with its ancestors.
pub struct Branch<'a> {
    generation: &'a Generation,
    /// Oldest first, and never empty.
    pub points: Vec<&'a PointName>,
    is_continued: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Evidence {
    /// Holds whatever the clocks and versions of the nodes are.
    Proof,
    /// Assumes that the nodes' clocks agree and that they run one version. It needs fewer points.
    Suspicion,
}

/// What one point says about the logs that changed in it.
struct Sample<'a> {
    name: &'a PointName,
    written_ms: i64,
    /// When its first object was stored. A delayed duplicate of a retried request can raise the time of one object.
    upload_ms: i64,
    /// Every log has the position that its leader confirmed.
    is_whole: bool,
    version: String,
    changes: BTreeMap<GroupId, Option<Held>>,
}

impl Conflict {
    /// Whether a reader must choose a history to get the point at `at_ms`, or else the newest point.
    pub fn affects(self, at_ms: Option<i64>) -> bool {
        at_ms.is_none_or(|at_ms| at_ms >= self.since_ms)
    }
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let since = Timestamp::from_millisecond(self.since_ms).unwrap_or_default();
        write!(f, "two clusters with the same id have written conflicting histories to the archive since {since:.3}")
    }
}

impl<'a> Branch<'a> {
    /// Stays the same while the branch grows.
    pub fn id(&self) -> String {
        format!("{:016x}", self.first().id)
    }

    pub fn first(&self) -> &'a PointName {
        self.points[0]
    }

    pub fn last(&self) -> &'a PointName {
        self.points[self.points.len() - 1]
    }

    /// Whether the branch ended before the generation of `other` began, whatever the nodes' clocks said.
    fn precedes(&self, other: &Self) -> bool {
        self.last().number < other.generation.name.number
            && self.generation.written_ms(self.last()) <= other.generation.written_ms(other.first())
    }

    /// The first and last time at which both branches were in use. A rollback causes no fork, so two branches with the
    /// same parent overlap without an end.
    fn overlap(&self, other: &Self) -> Option<(i64, i64)> {
        if self.first().parent != 0 && self.first().parent == other.first().parent {
            return Some((self.first().time_ms.min(other.first().time_ms), i64::MAX));
        }
        let from_ms = self.first().time_ms.max(other.first().time_ms);
        let to_ms = self.last().time_ms.min(other.last().time_ms);
        (from_ms <= to_ms && !self.precedes(other) && !other.precedes(self)).then_some((from_ms, to_ms))
    }

    /// The points to read for an overlap, oldest first.
    fn window(&self, from_ms: i64, to_ms: i64) -> Vec<&'a PointName> {
        let chain = self.generation.ancestry(self.last());
        let start = chain.iter().rposition(|point| point.time_ms < from_ms).map_or(0, |before| before + 1);
        let nearby = chain.into_iter().take(start + POINTS_AFTER).skip(start.saturating_sub(POINTS_BEFORE));
        nearby.take_while(|point| point.time_ms <= to_ms).collect()
    }
}

impl Listing {
    fn branches(&self) -> Vec<Branch<'_>> {
        let mut branches: Vec<Branch<'_>> = Vec::new();
        for generation in &self.generations {
            let mut children: BTreeMap<u64, usize> = BTreeMap::new();
            for point in &generation.points {
                *children.entry(point.parent).or_default() += 1;
            }

            // The branch of each point that has exactly one child.
            let mut growing: BTreeMap<u64, usize> = BTreeMap::new();
            for point in &generation.points {
                let index = growing.remove(&point.parent).unwrap_or(branches.len());
                if index == branches.len() {
                    branches.push(Branch { generation, points: Vec::new(), is_continued: false });
                }
                branches[index].points.push(point);
                branches[index].is_continued = children.contains_key(&point.id);
                if children.get(&point.id) == Some(&1) {
                    growing.insert(point.id, index);
                }
            }
        }
        branches
    }

    /// The histories to choose from. Nothing stored links a generation to the previous one, so a cluster has one
    /// history for each of its generations.
    pub fn histories(&self, conflict: Conflict) -> Vec<Branch<'_>> {
        let mut branches = self.branches();
        branches.retain(|branch| !branch.is_continued && branch.last().time_ms >= conflict.since_ms);
        branches
    }

    /// Removes all points that are not part of the history `id`.
    pub fn select_history(&mut self, id: &str) -> Result<(), ChoiceError> {
        let branch = self.branches().into_iter().find(|branch| !branch.is_continued && branch.id() == id);
        let last = branch.ok_or_else(|| ChoiceError::NoHistory(id.to_owned()))?.last().clone();
        self.generations.retain(|generation| generation.name == last.generation);
        for generation in &mut self.generations {
            generation.points = generation.ancestry(&last).into_iter().cloned().collect();
        }
        Ok(())
    }
}

impl Archive {
    /// Finds the earliest proven conflict. Fails only if the store fails.
    pub async fn conflict(&self, listing: &Listing) -> Result<Option<Conflict>, FormatError> {
        Ok(self.compare(listing, Evidence::Proof).await?.conflict)
    }

    /// Like [`Self::conflict`], but also finds a suspected conflict.
    pub async fn compare_histories(&self, listing: &Listing) -> Result<Comparison, FormatError> {
        self.compare(listing, Evidence::Suspicion).await
    }

    async fn compare(&self, listing: &Listing, evidence: Evidence) -> Result<Comparison, FormatError> {
        let branches = listing.branches();
        let mut comparison = Comparison::default();
        for (index, one) in branches.iter().enumerate() {
            for other in &branches[..index] {
                let Some((from_ms, to_ms)) = one.overlap(other) else { continue };
                if comparison.conflict.is_some_and(|known| known.since_ms <= from_ms) {
                    continue;
                }

                let ours = self.samples(one.generation, &one.window(from_ms, to_ms), &mut comparison).await?;
                let theirs = self.samples(other.generation, &other.window(from_ms, to_ms), &mut comparison).await?;
                if digests_differ(&ours, &theirs, evidence)
                    || falls_behind(&ours, &theirs, evidence)
                    || falls_behind(&theirs, &ours, evidence)
                {
                    comparison.conflict = Some(Conflict { since_ms: from_ms });
                }
            }
        }
        Ok(comparison)
    }

    /// Skips damaged points, which verification reports.
    async fn samples<'a>(
        &self,
        generation: &Generation,
        names: &[&'a PointName],
        comparison: &mut Comparison,
    ) -> Result<Vec<Sample<'a>>, FormatError> {
        let mut samples = Vec::new();
        for some in names.chunks(REQUESTS_MAX) {
            for read in self.read_points(generation, some).await {
                match read {
                    Ok(read) => samples.push(Sample::new(generation, read.name, read.point)),
                    Err(FormatError::Damaged { .. }) => {}
                    Err(FormatError::Key(_) | FormatError::Newer { .. }) => comparison.is_incomplete = true,
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(samples)
    }
}

impl<'a> Sample<'a> {
    fn new(generation: &Generation, name: &'a PointName, point: Point) -> Self {
        let removed = point.removed.iter().map(|group| (*group, None));
        let changed = point.changes.iter().map(|(group, change)| (*group, change.held));
        let changes = removed.chain(changed).collect();
        let is_whole = !name.is_partial && point.unconfirmed.is_empty();

        let written_ms = generation.written_ms(name);
        let first_pack = generation.objects.get(&generation.name.pack(name.id, 0));
        let upload_ms = first_pack.map_or(written_ms, |pack| pack.written_ms.min(written_ms));
        Self { name, written_ms, upload_ms, is_whole, version: point.version, changes }
    }

    /// The cluster's clock and the store's clock must agree.
    fn is_before(&self, other: &Self) -> bool {
        self.name.time_ms < other.name.time_ms && self.written_ms <= other.written_ms
    }

    /// The logs that both this point and `logs` describe, with this point's position first.
    fn shared(&self, logs: &BTreeMap<GroupId, Option<Held>>) -> Vec<(GroupId, Held, Held)> {
        self.changes.iter().filter_map(|(group, held)| Some((*group, (*held)?, (*logs.get(group)?)?))).collect()
    }
}

/// Whether a log has two digests at one index. Only a partition's digest is proof. The other digests are checksums of
/// an encoded state, which a replica of another version may encode differently.
fn digests_differ(ours: &[Sample<'_>], theirs: &[Sample<'_>], evidence: Evidence) -> bool {
    let counts = |group: GroupId| evidence == Evidence::Suspicion || group >= GroupId::FIRST_PARTITION;
    let is_whole_and_unshared = |sample: &Sample<'_>, others: &[Sample<'_>]| {
        sample.is_whole && others.iter().all(|other| other.name != sample.name)
    };
    for one in ours.iter().filter(|one| is_whole_and_unshared(one, theirs)) {
        for other in theirs.iter().filter(|other| other.version == one.version && is_whole_and_unshared(other, ours)) {
            let shared = one.shared(&other.changes);
            if shared.iter().any(|(group, a, b)| counts(*group) && a.index == b.index && a.digest != b.digest) {
                return true;
            }
        }
    }
    false
}

/// Whether a whole point of `ours` has less of a log than a point of `theirs` that was taken earlier.
fn falls_behind<'a>(ours: &[Sample<'a>], theirs: &[Sample<'a>], evidence: Evidence) -> bool {
    let trusts_clocks = evidence == Evidence::Suspicion;
    let is_clock_steady = [ours, theirs].iter().all(|samples| samples.is_sorted_by_key(|sample| sample.name.time_ms));
    let mut logs: BTreeMap<GroupId, Option<Held>> = BTreeMap::new();
    for (index, later) in ours.iter().enumerate() {
        let parent = ours[..index].last().filter(|parent| parent.name.is_parent_of(later.name));
        if parent.is_none() {
            logs.clear();
        }
        logs.extend(&later.changes);
        if !later.is_whole {
            continue;
        }

        for earlier in theirs.iter().filter(|earlier| earlier.is_before(later)) {
            // A copy starts after its parent is stored, so it follows every point that was stored before its parent.
            // Equal times prove nothing, because S3 reports whole seconds.
            let is_sequential = match parent {
                Some(parent) => {
                    earlier.is_before(parent)
                        && (trusts_clocks || earlier.written_ms < parent.upload_ms.min(later.upload_ms))
                }
                None => trusts_clocks && earlier.name.number < later.name.generation.number,
            };
            // Concurrent copies can cut the logs in different orders. Their times then order only the metadata, because
            // the time of a point is read on the node that supplies the metadata.
            let is_ordered =
                |group: GroupId| is_sequential || (trusts_clocks && is_clock_steady && group == GroupId::CONTROLLER);
            if earlier.shared(&logs).iter().any(|(group, had, has)| is_ordered(*group) && has.index < had.index) {
                return true;
            }
        }
    }
    false
}

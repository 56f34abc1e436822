//! What the names of one cluster's objects tell: its generations, their points, and which point is the newest.
//! Invariant: a clock orders only points of which neither follows the other, as those of two archivers.

use std::collections::{BTreeMap, BTreeSet};

use node_base::platform::{DirectoryStore, StoredObject};

use super::error::ChoiceError;
use super::names::{GenerationName, Name, PointName};

pub struct Listing {
    pub cluster_id: String,
    /// Oldest first. One without points is unfinished.
    pub generations: Vec<Generation>,
}

pub struct Generation {
    pub name: GenerationName,
    /// Each comes after its parent.
    pub points: Vec<PointName>,
    /// Points, packs and their unfinished files, by name.
    pub(super) objects: BTreeMap<String, Listed>,
}

pub(super) struct Listed {
    /// The id of the point that the object belongs to.
    pub point: u64,
    pub bytes: u64,
    pub written_ms: i64,
}

impl Generation {
    /// What it takes in the store.
    pub fn bytes(&self) -> u64 {
        self.objects.values().map(|object| object.bytes).sum()
    }

    /// When `point` was stored, by the store's clock.
    pub(super) fn written_ms(&self, point: &PointName) -> i64 {
        self.objects.get(&point.to_string()).map_or(0, |object| object.written_ms)
    }

    /// `point` and those of its ancestors that are listed, oldest first.
    pub(super) fn ancestry<'a>(&'a self, point: &'a PointName) -> Vec<&'a PointName> {
        let mut chain = vec![point];
        let mut child = point;
        for earlier in self.points.iter().rev() {
            if earlier.is_parent_of(child) {
                chain.push(earlier);
                child = earlier;
            }
        }
        chain.reverse();
        chain
    }
}

impl Listing {
    /// A listing for each cluster. Foreign files are in none.
    pub(super) fn all(objects: Vec<StoredObject>) -> Vec<Self> {
        let mut generations: BTreeMap<GenerationName, Generation> = BTreeMap::new();
        for StoredObject { name, bytes, written_ms } in objects {
            let unfinished = name.strip_suffix(DirectoryStore::UNFINISHED);
            let Some(parsed) = Name::parse(unfinished.unwrap_or(&name)) else { continue };
            let generation = generations.entry(parsed.generation().clone()).or_insert_with_key(|name| Generation {
                name: name.clone(),
                points: Vec::new(),
                objects: BTreeMap::new(),
            });

            let listed = Listed { point: parsed.point(), bytes, written_ms };
            if let (Name::Point(point), None) = (parsed, unfinished) {
                generation.points.push(point);
            }
            generation.objects.insert(name, listed);
        }

        let mut clusters: BTreeMap<String, Vec<Generation>> = BTreeMap::new();
        for (name, mut generation) in generations {
            generation.points.sort();
            clusters.entry(name.cluster_id).or_default().push(generation);
        }
        clusters.into_iter().map(|(cluster_id, generations)| Self { cluster_id, generations }).collect()
    }

    /// The points of all generations, each after its parent.
    pub fn points(&self) -> impl DoubleEndedIterator<Item = &PointName> {
        self.generations.iter().flat_map(|generation| &generation.points)
    }

    /// The point of exactly `at_ms`, so that each can be had after a clock was set back, or else the newest before it.
    /// Passes over partial points unless it `takes_partial`.
    pub fn choose(&self, at_ms: Option<i64>, takes_partial: bool) -> Result<&PointName, ChoiceError> {
        let is_in_time = |point: &PointName| at_ms.is_none_or(|at_ms| point.time_ms <= at_ms);
        let fits = |point: &PointName| is_in_time(point) && (takes_partial || !point.is_partial);
        let exact = self.newest(&|point| fits(point) && at_ms == Some(point.time_ms));
        if let Some(point) = exact.or_else(|| self.newest(&fits)) {
            return Ok(point);
        }
        Err(match self.points().min_by_key(|point| point.time_ms) {
            None => ChoiceError::Empty,
            Some(first) if is_in_time(first) => ChoiceError::OnlyPartial,
            Some(first) => ChoiceError::TooEarly(Box::new(first.clone())),
        })
    }

    /// If `chosen` is dated after `now_ms`, returns a point that may really be newer, because only the times of the two
    /// points order them.
    pub fn rival(&self, chosen: &PointName, now_ms: i64) -> Option<&PointName> {
        let other = self.choose(Some(now_ms), chosen.is_partial).ok().filter(|_| chosen.time_ms > now_ms)?;
        let generation = self.generations.iter().find(|generation| generation.name == chosen.generation)?;
        let is_older = other.number < generation.name.number || generation.ancestry(chosen).contains(&other);
        (!is_older).then_some(other)
    }

    /// The newest of the points that `is_wanted`. From its second point on, a generation follows all points with a
    /// lower number than its own. Its first point does not, since the old generation goes on while that is copied.
    pub(super) fn newest(&self, is_wanted: &dyn Fn(&PointName) -> bool) -> Option<&PointName> {
        let latest = self.generations.iter().rev().find_map(|generation| {
            Some((generation, generation.points.iter().rfind(|point| point.parent != 0 && is_wanted(point))?))
        });
        // An abandoned generation uses up numbers, so the old generation can still gain points with lower numbers than
        // the new one. The store's clock identifies them, and their times count unless the clock was set back.
        let is_superseded = |point: &PointName| {
            let Some((new, last)) = latest else { return false };
            let first = &new.points[0];
            let is_concurrent = first.time_ms <= last.time_ms
                && last.time_ms < point.time_ms
                && self.generations.iter().any(|old| old.written_ms(point) > new.written_ms(first));
            point.number < new.name.number && !is_concurrent
        };

        let mut followed = BTreeSet::new();
        let mut tips = Vec::new();
        for point in self.points().rev() {
            if !followed.contains(&point.id) {
                if !is_wanted(point) || is_superseded(point) {
                    continue;
                }
                tips.push(point);
            }
            followed.insert(point.parent);
        }
        tips.into_iter().max_by_key(|point| (point.time_ms, point.number))
    }
}

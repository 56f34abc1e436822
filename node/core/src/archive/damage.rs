//! The damage that this node has found in the archive, and the newest point that the damage does not affect.
//! Invariant: a damaged object counts against its own point and all later points of its generation.
use std::collections::BTreeMap;

use super::listing::Listing;
use super::names::{GenerationName, Name, PointName};

#[derive(Default)]
pub(super) struct KnownDamage {
    /// The number of the first affected point of each damaged generation.
    first_points: BTreeMap<GenerationName, u64>,
    /// The newest complete point that was unaffected when damage was last found.
    pub restorable: Option<PointName>,
}

impl KnownDamage {
    /// Also forgets the generations that have been pruned.
    pub fn add(&mut self, listing: &Listing, object: &str) {
        let Some(name) = Name::parse(object) else { return };
        let owner = match &name {
            Name::Point(point) => Some(point),
            Name::Pack { point, .. } => listing.points().find(|listed| listed.id == *point),
        };
        let number = owner.map_or(0, |point| point.number);

        self.first_points.retain(|known, _| listing.generations.iter().any(|listed| listed.name == *known));
        let first = self.first_points.entry(name.generation().clone()).or_insert(number);
        *first = number.min(*first);
        let restorable = listing.newest(&|point| !point.is_partial && !self.affects(point)).cloned();
        self.restorable = restorable;
    }

    pub fn is_in(&self, generation: &GenerationName) -> bool {
        self.first_points.contains_key(generation)
    }

    pub fn affects(&self, point: &PointName) -> bool {
        self.first_points.get(&point.generation).is_some_and(|first| *first <= point.number)
    }
}

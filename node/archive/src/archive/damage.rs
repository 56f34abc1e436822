//! The damage that archivers have found in the archive, and the newest point that the damage does not affect.
//! Invariant: a damaged object counts against its own point and all later points of its generation.
use std::collections::BTreeMap;

use super::listing::{Generation, Listing};
use super::names::{GenerationName, Name, PointName};

/// A damage marker is stored as a pack of the first affected point, with a number that no real pack has. Every version
/// ignores such a pack when it reads the point, and prunes it together with the point.
const MARKER_PACK: usize = u32::MAX as usize;

#[derive(Default)]
pub(super) struct KnownDamage {
    /// The number of the first affected point of each damaged generation.
    first_points: BTreeMap<GenerationName, u64>,
    /// The newest complete point that was unaffected when damage was last found.
    pub restorable: Option<PointName>,
}

impl KnownDamage {
    pub fn add(&mut self, listing: &Listing, object: &str) {
        let Some(name) = Name::parse(object) else { return };
        let owner = match &name {
            Name::Point(point) => Some(point),
            Name::Pack { point, .. } => listing.points().find(|listed| listed.id == *point),
        };
        self.insert(listing, name.generation(), owner.map_or(0, |point| point.number));
    }

    /// Adds the damage that earlier archivers have recorded.
    pub fn add_marked(&mut self, listing: &Listing) {
        for generation in &listing.generations {
            if let Some(point) = generation.points.iter().find(|point| is_marked(generation, point)) {
                self.insert(listing, &generation.name, point.number);
            }
        }
    }

    pub fn missing_markers(&self, listing: &Listing) -> Vec<String> {
        let missing = |generation: &Generation| {
            let first = generation.points.iter().find(|point| self.affects(point))?;
            (!is_marked(generation, first)).then(|| marker(first))
        };
        listing.generations.iter().filter_map(missing).collect()
    }

    /// Also forgets the generations that have been pruned.
    fn insert(&mut self, listing: &Listing, generation: &GenerationName, number: u64) {
        self.first_points.retain(|known, _| listing.generations.iter().any(|listed| listed.name == *known));
        let first = self.first_points.entry(generation.clone()).or_insert(number);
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

fn marker(point: &PointName) -> String {
    point.generation.pack(point.id, MARKER_PACK)
}

fn is_marked(generation: &Generation, point: &PointName) -> bool {
    generation.objects.contains_key(&marker(point))
}

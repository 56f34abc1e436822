//! Deletes old generations, and the packs of points that were never stored. Sees only the names of one cluster.
//! Invariants: a generation goes only when a later one has just been read back; after any deletion, every listed point
//! still has its parent and its packs.

use std::collections::{BTreeMap, BTreeSet};

use model::planted::{self, Bug};

use super::error::FormatError;
use super::listing::{Generation, Listing};
use super::names::PointName;
use super::place::Archive;

/// A copy that has written nothing for a day has ended.
const ABANDONED_AFTER_MS: i64 = 24 * 3_600_000;

/// Whether a point is older than the time for which points are kept.
type IsOld<'a> = &'a (dyn Fn(&PointName) -> bool + Sync);

impl Archive {
    /// Returns how many objects were deleted. A generation goes when all its points are old, and so is the first whole
    /// point of a later generation. Only then is that later one read.
    ///
    /// # Errors
    /// `Damaged` names an object of a later generation; what stands before that generation is kept.
    pub async fn prune(&self, cluster_id: &str, is_old: IsOld<'_>) -> Result<u64, FormatError> {
        let mut listing = self.list(cluster_id).await?;
        let mut successor = 0;
        let mut damage = None;
        for point in successors(&listing, is_old) {
            match self.read_back(&listing, point, &mut |_, _| Ok(()), &|_| ()).await {
                Ok(_) => {
                    successor = point.generation.number;
                    break;
                }
                Err(error @ FormatError::Damaged { .. }) => damage = damage.or(Some(error)),
                Err(FormatError::Key(_) | FormatError::Newer { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        if successor > 0 {
            // Another archiver may have written during the long read.
            listing = self.list(cluster_id).await?;
        }

        let names = plan(&listing, successor, is_old);
        for name in &names {
            self.store.delete(name).await?;
        }
        damage.map_or(Ok(names.len() as u64), Err)
    }
}

/// The old first whole points of the generations that would let another go, newest first.
fn successors<'a>(listing: &'a Listing, is_old: IsOld<'_>) -> Vec<&'a PointName> {
    let firsts =
        listing.generations.iter().rev().filter_map(|later| later.points.iter().find(|point| !point.is_partial));
    firsts.filter(|first| is_old(first) && !superseded(listing, first.generation.number, is_old).is_empty()).collect()
}

/// The generations that the one with the number `successor` lets go. That of the newest whole point always stays.
fn superseded<'a>(listing: &'a Listing, successor: u64, is_old: IsOld<'_>) -> Vec<&'a Generation> {
    let newest = listing.choose(None, false).ok();
    let goes = |generation: &&Generation| {
        let is_followed = generation.name.number < successor
            && newest.is_some_and(|newest| newest.generation != generation.name)
            && generation.points.iter().all(is_old);
        let is_planted = planted::is(Bug::LastGenerationPruned) && generation.points.first().is_some_and(is_old);
        !generation.points.is_empty() && (is_followed || is_planted)
    };
    listing.generations.iter().filter(goes).collect()
}

/// The names to delete, in order.
fn plan(listing: &Listing, successor: u64, is_old: IsOld<'_>) -> Vec<String> {
    let mut names = Vec::new();
    let mut ended = abandoned(listing);
    for generation in superseded(listing, successor, is_old) {
        for point in generation.points.iter().rev() {
            names.push(point.to_string());
            ended.insert(point.id);
        }
    }

    let points = BTreeSet::from_iter(names.clone());
    let objects = listing.generations.iter().flat_map(|generation| &generation.objects);
    let packs = objects.filter(|(name, object)| ended.contains(&object.point) && !points.contains(*name));
    names.extend(packs.map(|(name, _)| name.clone()));
    names
}

/// The ids of the points that have only packs, all written a day before the last point by the store's clock. No other
/// object tells the time, since one from a clock that ran ahead would take the packs from every running copy.
fn abandoned(listing: &Listing) -> BTreeSet<u64> {
    let mut last_writes: BTreeMap<u64, i64> = BTreeMap::new();
    for object in listing.generations.iter().flat_map(|generation| generation.objects.values()) {
        let last_ms = last_writes.entry(object.point).or_insert(object.written_ms);
        *last_ms = object.written_ms.max(*last_ms);
    }
    let now_ms = listing.points().next_back().and_then(|last| last_writes.get(&last.id).copied()).unwrap_or(0);

    // A parent that is missing may be put back.
    for point in listing.points() {
        last_writes.remove(&point.id);
        last_writes.remove(&point.parent);
    }
    last_writes.retain(|_, last_ms| now_ms.saturating_sub(*last_ms) > ABANDONED_AFTER_MS);
    last_writes.into_keys().collect()
}

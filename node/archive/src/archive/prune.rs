//! Deletes old generations, and the packs of points that were never stored. Sees only the names of one cluster.
//! Invariants: a generation goes only when a later one has just been read back; after any deletion, every listed point
//! still has its parent and its packs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use model::planted::{self, Bug};
use tokio::time::Instant;

use super::error::FormatError;
use super::listing::{Generation, Listing};
use super::names::PointName;
use super::place::Archive;

/// A copy that has written nothing for a day has ended.
const ABANDONED_AFTER_MS: i64 = 24 * 3_600_000;
/// A running copy stores a pack more often than this, so a wrong clock cannot make its packs expire.
const ORPHAN_WATCH_TIME: Duration = Duration::from_secs(3_600);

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
        self.delete_all(&names).await?;
        damage.map_or(Ok(names.len() as u64), Err)
    }

    pub(super) async fn delete_all(&self, names: &[String]) -> Result<(), FormatError> {
        for name in names {
            self.store.delete(name).await?;
        }
        Ok(())
    }
}

/// Finds the packs of failed copies even if no later point is stored, for example because those packs fill the place.
/// For each copy, it holds the number of packs and when that number was first seen.
#[derive(Default)]
pub(super) struct Orphans(BTreeMap<u64, (usize, Instant)>);

impl Orphans {
    /// Returns the names of the packs to delete.
    pub fn expired(&mut self, listing: &Listing, now_ms: i64) -> Vec<String> {
        let ended = abandoned(listing, Some(now_ms));
        let mut copies: BTreeMap<u64, Vec<String>> = BTreeMap::new();
        for (name, object) in listing.generations.iter().flat_map(|generation| &generation.objects) {
            if ended.contains(&object.point) {
                copies.entry(object.point).or_default().push(name.clone());
            }
        }

        let known = std::mem::take(&mut self.0);
        let mut expired = Vec::new();
        for (id, packs) in copies {
            let unchanged = known.get(&id).filter(|(count, _)| *count == packs.len());
            let since = unchanged.map_or_else(Instant::now, |(_, since)| *since);
            self.0.insert(id, (packs.len(), since));
            if since.elapsed() >= ORPHAN_WATCH_TIME {
                expired.extend(packs);
            }
        }
        expired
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
    let mut ended = abandoned(listing, None);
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

/// The ids of the points that have only packs, all written a day before `now_ms`. The default is the time of the last
/// point by the store's clock. No other object tells the time, since one from a clock that ran ahead would take the
/// packs from every running copy.
fn abandoned(listing: &Listing, now_ms: Option<i64>) -> BTreeSet<u64> {
    let mut last_writes: BTreeMap<u64, i64> = BTreeMap::new();
    for object in listing.generations.iter().flat_map(|generation| generation.objects.values()) {
        let last_ms = last_writes.entry(object.point).or_insert(object.written_ms);
        *last_ms = object.written_ms.max(*last_ms);
    }
    let last_point_ms = listing.points().next_back().and_then(|last| last_writes.get(&last.id).copied());
    let now_ms = now_ms.or(last_point_ms).unwrap_or(0);

    // A parent that is missing may be put back.
    for point in listing.points() {
        last_writes.remove(&point.id);
        last_writes.remove(&point.parent);
    }
    last_writes.retain(|_, last_ms| now_ms.saturating_sub(*last_ms) > ABANDONED_AFTER_MS);
    last_writes.into_keys().collect()
}

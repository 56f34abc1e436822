//! S28: every listed point verifies, at any time. A new point is verified whole. Objects never change, so after a
//! deletion it is enough that each point of that generation still has its ancestors and their packs.
//! The archive has no lock, so a point is excused if it arrives in a generation that a pruner has listed to delete.

use std::collections::BTreeMap;
use std::time::Duration;

use super::archive_one_history;
use crate::history::History;
use crate::objects::{Change, SimObjects, finish};

#[derive(Clone, Copy, Debug)]
pub struct ListedPoint {
    /// No later than the moment that the point shows.
    pub began: Duration,
    pub stored: Duration,
    pub node: u32,
    pub is_partial: bool,
    pub is_intact: bool,
}

#[derive(Default)]
pub struct PointsVerify {
    /// By the name of the object.
    pub points: BTreeMap<String, ListedPoint>,
    /// For each generation that has lost a point, the time of the earliest listing by which one was deleted.
    pruned: BTreeMap<String, Duration>,
}

impl PointsVerify {
    /// Looks at the archive after each change.
    pub fn look(&mut self, at: Duration, change: &Change, objects: &SimObjects, history: &mut History) {
        let Some((generation, _)) = change.name.rsplit_once('/') else { return };
        let is_deletion = change.bytes.is_none();
        if is_deletion && self.points.remove(&change.name).is_some() {
            let listed = self.pruned.entry(generation.to_owned()).or_insert(change.listed);
            *listed = change.listed.min(*listed);
        }

        // Both reads share a runtime, because each new runtime changes the random numbers of nodes that start later.
        let archive = objects.archive();
        let listed = finish(async {
            if change.name.ends_with(".point")
                && let Some(words) = archive_one_history::check(&objects.archive_with_corruption()).await
            {
                history.violate(at, format!("S28 OneHistory: {words}"));
            }
            archive.find(None).await
        });
        let Ok(listing) = listed else { return };
        for point in listing.points().filter(|point| point.generation.to_string() == generation) {
            let name = point.to_string();
            let checked = match self.points.get(&name) {
                None => finish(archive.verify(&listing, point, &|_| ())).map(drop),
                Some(known) if is_deletion && known.is_intact => finish(archive.resume(&listing, point)).map(drop),
                Some(_) => continue,
            };

            let Change { node, opened, .. } = *change;
            let new = ListedPoint { began: opened, stored: at, node, is_partial: point.is_partial, is_intact: true };
            let known = self.points.entry(name).or_insert(new);
            let Err(error) = checked else { continue };
            known.is_intact = false;
            if self.pruned.get(generation).is_some_and(|listed| *listed < known.stored) {
                history.count("point arrived in a pruned generation");
            } else {
                history.violate(at, format!("S28 PointsVerify: {point} is listed, but {error}"));
            }
        }
    }
}

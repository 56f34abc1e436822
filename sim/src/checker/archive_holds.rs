//! S28: a point has a copy of the controller, and of each partition of its metadata that a leader served before the
//! point began, unless it names that partition as left out or deleted. `backup_restores` judges what the copies hold.
//! A group that is left out must keep the applied entries of the parent point.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use model::GroupId;
use model::controller::ControllerMachine;
use node_archive::backup::Sink;
use node_archive::{Archive, Listing, PointName};
use raft::backup::Frame;

use super::backup_restores::{BackupRestores, CopySource, GroupCopy};
use crate::objects::finish;

/// Joins the pieces of a listed point, as `flotilla archive fetch` does.
pub fn fetch(archive: &Archive, name: &str, expected: &BackupRestores) -> anyhow::Result<Vec<GroupCopy>> {
    let listing = finish(archive.find(None))?;
    let point = listing.points().find(|point| point.to_string() == name).context("it is not listed")?;
    let mut joined: BTreeMap<GroupId, Vec<u8>> = BTreeMap::new();
    let mut take = |group: GroupId, frames: &[u8]| {
        joined.entry(group).or_default().extend_from_slice(frames);
        Ok(())
    };
    let manifest = finish(archive.read_back(&listing, point, &mut take, &|_| ()))?;

    let mut controller = joined.get(&GroupId::CONTROLLER).context("it lacks the controller")?.as_slice();
    let metadata = Frame::read(&mut controller)?.context("its controller is empty")?.image()?;
    let image = ControllerMachine::restore(metadata).image();
    let is_whole = |group: &GroupId| !manifest.left_out.contains_key(group) && !manifest.deleted.contains(group);
    for group in expected.served().filter(|group| image.placed(*group).is_some() && is_whole(group)) {
        ensure!(joined.contains_key(&group), "it lacks group {group}");
    }

    let archived = if point.is_partial { archived_indexes(archive, &listing, point)? } else { BTreeMap::new() };
    for group in manifest.left_out.keys().filter(|group| archived.contains_key(*group)) {
        ensure!(joined.contains_key(group), "it has lost the earlier copy of group {group}");
    }

    let mut copies = Vec::new();
    for (group, bytes) in joined {
        let source = if is_whole(&group) {
            CopySource::Point
        } else {
            CopySource::IncompletePoint { archived: archived.get(&group).copied().unwrap_or(0) }
        };
        copies.push(GroupCopy { group, source, bytes });
    }
    Ok(copies)
}

/// The last entry of each group that `point` or its parent records as applied.
fn archived_indexes(archive: &Archive, listing: &Listing, point: &PointName) -> anyhow::Result<BTreeMap<GroupId, u64>> {
    let mut indexes: BTreeMap<GroupId, u64> = BTreeMap::new();
    for name in listing.points().filter(|other| *other == point || other.is_parent_of(point)) {
        let chain = finish(archive.resume(listing, name))?;
        // The writer stores nothing here. It only reports what the next point would build on.
        for (group, held) in archive.writer(&chain)?.held() {
            let index = indexes.entry(group).or_default();
            *index = held.index.max(*index);
        }
    }
    Ok(indexes)
}

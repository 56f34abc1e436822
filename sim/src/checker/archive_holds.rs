//! S28: a point has a copy of the controller, and of each partition of its metadata that a leader served before the
//! point began, unless it names that partition as left out or deleted. `backup_restores` judges what the copies hold.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use model::GroupId;
use model::controller::ControllerMachine;
use node_core::archive::Archive;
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

    let mut copies = Vec::new();
    for (group, bytes) in joined {
        let source = CopySource::Point { is_whole: is_whole(&group) };
        copies.push(GroupCopy { group, source, bytes });
    }
    Ok(copies)
}

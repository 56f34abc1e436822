//! `fetch` joins a point's pieces into an ordinary backup, and `verify` checks them and replays its partitions.
//! Invariants: a folder is sealed only with every file that was asked for; `verify` writes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use model::controller::{ControllerMachine, Image};
use model::{GroupId, limits};
use raft::backup::{AppliedCopy, Frame};

use super::error::{ChoiceError, FormatError};
use super::listing::Listing;
use super::names::{Name, PointName};
use super::pieces::{OpenPoint, Others};
use super::place::{Archive, OnProgress};
use super::point::{PIECE_BYTES_MAX, blocking};
use crate::backup::{self, BackupFolder, Manifest};

/// The largest frame, with the rest of the piece that ends it.
const PENDING_BYTES_MAX: usize = limits::ENTRY_BYTES_MAX + 2 * PIECE_BYTES_MAX;

impl Archive {
    /// Fills a new or empty folder, and leaves it empty after an error. Keeps up to one file open for each partition.
    ///
    /// With a `topic`, only its partitions come, with the metadata and the shards, which decide its open transactions.
    /// The manifest names the other files without a size or a checksum.
    pub async fn fetch(
        &self,
        listing: &Listing,
        point: &PointName,
        folder: &Path,
        topic: Option<&str>,
        progress: OnProgress<'_>,
    ) -> Result<Manifest, FormatError> {
        let folder = BackupFolder::create(folder)?;
        let fetched =
            async { self.open(listing, point, Others::Skipped, progress).await?.fetch(topic, &folder).await }.await;
        self.advise(listing, point, fetched, progress).await
    }

    /// Checks every object that `point` stands on. Holds the state of each partition, and none of its records.
    pub async fn verify(
        &self,
        listing: &Listing,
        point: &PointName,
        progress: OnProgress<'_>,
    ) -> Result<Manifest, FormatError> {
        let verified = async { self.open(listing, point, Others::Checked, progress).await?.replay().await }.await;
        self.advise(listing, point, verified, progress).await
    }

    /// Adds to the news of damage the newest whole point up to `wanted` that can be read back.
    async fn advise(
        &self,
        listing: &Listing,
        wanted: &PointName,
        result: Result<Manifest, FormatError>,
        progress: OnProgress<'_>,
    ) -> Result<Manifest, FormatError> {
        let Err(FormatError::Damaged { object, fault, .. }) = result else { return result };
        let is_earlier = |point: &PointName| {
            point.time_ms <= wanted.time_ms || (point.generation == wanted.generation && point.number < wanted.number)
        };
        let mut broken = BTreeSet::from([wanted.id]);
        let mut culprit = object.clone();
        let intact = loop {
            broken.extend(Name::parse(&culprit).map(|name| name.point()));
            for point in listing.points() {
                if broken.contains(&point.parent) {
                    broken.insert(point.id);
                }
            }

            let newest = listing.newest(&|point| !broken.contains(&point.id) && !point.is_partial && is_earlier(point));
            let Some(point) = newest else { break None };
            match self.read_back(listing, point, &mut |_, _| Ok(()), progress).await {
                Ok(_) => break Some(Box::new(point.clone())),
                Err(FormatError::Damaged { object, .. }) => culprit = object,
                Err(_) => break None,
            }
            broken.insert(point.id);
        };
        Err(FormatError::Damaged { object, fault, intact })
    }
}

impl OpenPoint<'_> {
    async fn fetch(&self, topic: Option<&str>, folder: &BackupFolder) -> Result<Manifest, FormatError> {
        let groups = match topic {
            Some(topic) => self.groups_for(topic).await?,
            None => self.chain.group_ids(),
        };
        let written = self.write(&groups, folder).await;
        if written.is_err() {
            for group in groups {
                let _first_error_counts = folder.discard_part(group);
            }
        }
        written
    }

    async fn image(&self) -> Result<Arc<Image>, FormatError> {
        let group = GroupId::CONTROLLER;
        let size = self.chain.groups.get(&group).map(|group| group.bytes);
        if size.is_none_or(|bytes| bytes > PENDING_BYTES_MAX as u64) {
            return Err(FormatError::damaged(self.name, "has no valid metadata"));
        }

        let mut bytes = Vec::new();
        let mut take = |_: GroupId, frames: &[u8]| -> Result<(), FormatError> {
            bytes.extend_from_slice(frames);
            Ok(())
        };
        self.read(&BTreeSet::from([group]), Others::Skipped, &mut take).await?;
        let frame = Frame::read(&mut &bytes[..]).ok().flatten();
        let frame = frame.ok_or_else(|| FormatError::damaged(self.name, "has no valid metadata"))?;
        Ok(ControllerMachine::restore(frame.image().map_err(|_| backup::Error::Newer)?).image())
    }

    /// What `restore --topic` reads. The name is that of a topic, or else that of a stream or a queue.
    async fn groups_for(&self, name: &str) -> Result<BTreeSet<GroupId>, FormatError> {
        let image = self.image().await?;
        let queue = image.topology.vhosts.values().find_map(|vhost| vhost.queue(name));
        let topic = image.any_topic(name).or_else(|| image.topic_by_id(queue?.topic));
        let wanted = topic.ok_or_else(|| ChoiceError::NoTopic(name.to_owned()))?.id;

        let mut groups = self.chain.group_ids();
        groups.retain(|group| match image.partition_of_group(*group) {
            Some((topic, _)) => topic.id == wanted || topic.is_internal(),
            None => *group == GroupId::CONTROLLER,
        });
        Ok(groups)
    }

    async fn write(&self, groups: &BTreeSet<GroupId>, folder: &BackupFolder) -> Result<Manifest, FormatError> {
        let mut manifest = self.manifest();
        manifest.parts.values_mut().for_each(|part| part.bytes = 0);
        let mut files = BTreeMap::new();
        let mut take = |group: GroupId, frames: &[u8]| -> Result<(), FormatError> {
            let (mut file, mut bytes) = match files.remove(&group) {
                Some(open) => open,
                None => (folder.write_part(group)?, 0),
            };
            file.write(frames)?;
            bytes += frames.len() as u64;

            let copy = &self.chain.groups[&group];
            if bytes < copy.bytes {
                files.insert(group, (file, bytes));
            } else {
                manifest.parts.insert(group, file.finish(&copy.name)?);
            }
            Ok(())
        };
        self.read(groups, Others::Skipped, &mut take).await?;
        blocking(|| folder.seal(&manifest))?;
        Ok(manifest)
    }

    async fn replay(&self) -> Result<Manifest, FormatError> {
        let image = self.image().await?;
        let mut copies: BTreeMap<GroupId, Replayed> = BTreeMap::new();
        let invalid =
            |group: GroupId, error| FormatError::Unreplayable { name: self.chain.groups[&group].name.clone(), error };
        let mut take = |group: GroupId, frames: &[u8]| -> Result<(), FormatError> {
            let Some((topic, _)) = image.partition_of_group(group) else { return Ok(()) };
            let copy = copies.entry(group).or_default();
            copy.take(frames, topic.is_internal()).map_err(|error| invalid(group, error))
        };
        self.read(&self.chain.group_ids(), Others::Checked, &mut take).await?;

        match copies.iter().find(|(_, copy)| !copy.pending.is_empty()) {
            Some((group, _)) => Err(invalid(*group, ErrorKind::UnexpectedEof.into())),
            None => Ok(self.manifest()),
        }
    }
}

/// The copy of a partition or a shard, as far as it has been read.
#[derive(Default)]
struct Replayed {
    applied: AppliedCopy,
    /// The index of the last frame.
    last: Option<u64>,
    /// The beginning of the next frame.
    pending: Vec<u8>,
}

impl Replayed {
    fn take(&mut self, bytes: &[u8], is_shard: bool) -> io::Result<()> {
        let bytes = [&self.pending[..], bytes].concat();
        let mut rest = &bytes[..];
        loop {
            let unread = rest;
            let frame = match Frame::read(&mut rest) {
                Ok(Some(frame)) => frame,
                Err(error) if error.kind() != ErrorKind::UnexpectedEof || unread.len() > PENDING_BYTES_MAX => {
                    return Err(error);
                }
                _ => {
                    self.pending = unread.to_vec();
                    return Ok(());
                }
            };

            let follows = match self.last.replace(frame.index) {
                Some(last) => !frame.is_snapshot && last.checked_add(1) == Some(frame.index),
                None => frame.is_snapshot || frame.index == 0,
            };
            if !follows {
                return Err(io::Error::other(format!("log entry {} does not follow the previous entry", frame.index)));
            }
            if is_shard {
                frame.shard()?;
            } else {
                self.applied.apply(frame)?;
            }
        }
    }
}

//! Makes a stream at the destination equal to the stream at the origin, in either direction.
//!
//! Every attempt starts by comparing both sides, so it continues an interrupted copy. Invariant: an entry at the
//! destination is deleted only if the origin has it, or had it and has deleted it.

use anyhow::{Context, Result, bail, ensure};
use model::stream::Id;
use wire::resp::{Value, shown};

use super::client::{Client, Command, PAGE};
use super::read::{Entries, GroupInfo, StreamInfo, consumers, describe, pending};
use super::replies::ValueExt;
use crate::migrate::source::Side;
use crate::output::warn;

pub const ENTRY_BYTES_MAX: usize = 16 << 20;
/// Only a group can create a stream without an entry.
const TEMPORARY_GROUP: &str = "flotilla-migrate-temporary";

/// How the entries of the two sides differ.
#[derive(Default)]
pub struct Difference {
    pub equal: u64,
    last_equal: Id,
    /// The first entry that only the origin has.
    missing: Option<Id>,
    /// The entries that only the destination has.
    pub surplus: Vec<Id>,
    /// The ids that have different fields on the two sides.
    pub changed: Vec<Id>,
}

impl Difference {
    /// Finds an id that a client has written at the destination. The origin has seen the entries up to `known`.
    pub fn foreign(&self, origin_last: Id, destination_last: Id, known: Id) -> Option<Id> {
        let deleted = Some(destination_last).filter(|last| ![origin_last, self.last_equal].contains(last));
        self.surplus.iter().chain(&self.changed).copied().chain(deleted).find(|id| *id > known)
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{side} has the entry {id}, which the other side does not have. Use --late to keep the entries of both sides")]
pub struct BothWritten {
    pub side: &'static str,
    pub id: Id,
}

pub struct StreamCopy<'a> {
    pub origin: &'a mut Client,
    pub destination: &'a mut Client,
    pub key: &'a str,
}

impl StreamCopy<'_> {
    /// Reads both sides as far as the destination has entries.
    pub async fn compare(&mut self) -> Result<Difference> {
        let mut originals = Entries::after(self.key, Id::ZERO);
        let mut copies = Entries::after(self.key, Id::ZERO);
        let mut difference = Difference::default();
        while let Some(id) = copies.peek(self.destination).await? {
            difference.missing = difference.missing.or(originals.peek(self.origin).await?.filter(|next| *next < id));
            let copy = copies.take(self.destination, id).await?;
            match originals.take(self.origin, id).await? {
                None => difference.surplus.push(id),
                original if original != copy => difference.changed.push(id),
                Some(_) => {
                    difference.equal += 1;
                    difference.last_equal = id;
                }
            }
        }
        difference.missing = difference.missing.or(originals.peek(self.origin).await?);
        Ok(difference)
    }

    /// Copies the stream, and reads the copy back. Fails before any change if that would undo the work of a client at
    /// the destination. `keep` is the side whose positions win a conflict.
    pub async fn run(&mut self, stream: &StreamInfo, known: Id, keep: Option<Side>) -> Result<()> {
        let side = self.destination.name;
        let existing = describe(self.destination, self.key).await?.unwrap_or_default();
        let difference = self.compare().await?;
        if let Some(id) = difference.foreign(stream.last, existing.last, known) {
            bail!(BothWritten { side, id });
        }
        let has_hole = difference.missing.is_some_and(|id| id <= existing.last);
        let can_append = !has_hole && difference.changed.is_empty() && existing.last <= stream.last;

        let mut groups = Vec::new();
        for (name, group) in &stream.groups {
            let is_ahead = existing.groups.get(name).is_some_and(|copied| copied.position > group.position);
            if !is_ahead || keep == Some(self.origin.side) {
                groups.push((&name[..], group));
                continue;
            }
            ensure!(keep.is_some(), "the group {} has read further in {side}: use --keep-positions", shown(name));
            ensure!(
                can_append,
                "the positions in {side} could skip entries that {side} does not have yet: keep those of the other side"
            );
        }
        let extra_groups = existing.groups.keys().filter(|name| !stream.groups.contains_key(*name));
        for name in extra_groups.filter(|name| **name != TEMPORARY_GROUP) {
            let problem = format!("the group {} exists only in {side}", shown(name));
            ensure!(can_append, "{problem}, where the stream must be replaced: destroy it, or create it on both sides");
            warn(format!("{}: {problem}", self.key));
        }

        if can_append {
            self.delete_entries(stream, &difference.surplus).await?;
        } else {
            self.destination.call(Command::new("DEL").arg(self.key)).await?;
        }
        self.copy_entries(stream, if can_append { existing.last } else { Id::ZERO }).await?;
        let copy = self.copy_counters(stream).await?;
        for (name, group) in &groups {
            self.copy_group(name, group, &copy).await?;
        }
        self.check_copy(stream, &groups).await?;

        let expiry = match self.origin.call(Command::new("PTTL").arg(self.key)).await?.integer()? {
            -1 => Command::new("PERSIST").arg(self.key),
            ttl_ms @ 0.. => Command::new("PEXPIRE").arg(self.key).text(ttl_ms.max(1)),
            _ => bail!("the stream expired or was deleted during the copy"),
        };
        self.destination.call(expiry).await.map(drop)
    }

    async fn check_copy(&mut self, stream: &StreamInfo, groups: &[(&[u8], &GroupInfo)]) -> Result<()> {
        let Difference { missing, surplus, changed, .. } = self.compare().await?;
        if let Some(id) = missing.iter().chain(&surplus).chain(&changed).next() {
            bail!("the entry {id} differs after the copy: stop the clients on both sides, and try again");
        }
        let copy = describe(self.destination, self.key).await?.context("the copy was deleted: try again")?;
        ensure!(copy.last == stream.last, "the last id differs after the copy: stop the clients, and try again");
        for &(name, group) in groups {
            let is_placed = copy.groups.get(name).is_some_and(|copied| copied.position == group.position);
            let is_equal = is_placed && self.has_same_pending(name).await?;
            ensure!(is_equal, "the group {} differs after the copy: stop its workers, and try again", shown(name));
        }
        Ok(())
    }

    async fn delete_entries(&mut self, stream: &StreamInfo, ids: &[Id]) -> Result<()> {
        let first = stream.first.unwrap_or(Id::MAX);
        let (trimmed, deleted) = ids.split_at(ids.partition_point(|id| *id < first));
        if !trimmed.is_empty() {
            self.destination.call(Command::new("XTRIM").arg(self.key).arg("MINID").text(first)).await?;
        }
        for ids in deleted.chunks(PAGE) {
            self.destination.call(ids.iter().fold(Command::new("XDEL").arg(self.key), Command::text)).await?;
        }
        Ok(())
    }

    async fn copy_entries(&mut self, stream: &StreamInfo, after: Id) -> Result<()> {
        let key = self.key;
        let mut entries = Entries::after(key, after);
        while entries.peek(self.origin).await?.is_some_and(|id| id <= stream.last) {
            let mut commands = Vec::new();
            for entry in entries.page(self.origin).await? {
                ensure!(entry.size() <= ENTRY_BYTES_MAX, "the entry {} exceeds 16 MiB: delete it", entry.id);
                commands.push(entry.add(key, entry.id));
            }
            self.destination.pipeline(&commands).await?;
        }
        ensure!(
            describe(self.origin, key).await?.as_ref() == Some(stream),
            "the stream changed during the copy: stop its clients, and try again"
        );
        Ok(())
    }

    async fn copy_counters(&mut self, stream: &StreamInfo) -> Result<StreamInfo> {
        let temporary = |verb| Command::new(verb).arg(self.key).arg(TEMPORARY_GROUP);
        if describe(self.destination, self.key).await?.is_none() {
            self.destination.call(temporary("XGROUP CREATE").arg("0").arg("MKSTREAM")).await?;
        }
        let copy = describe(self.destination, self.key).await?.unwrap_or_default();
        if copy.groups.contains_key(TEMPORARY_GROUP.as_bytes()) {
            self.destination.call(temporary("XGROUP DESTROY")).await?;
        }

        let mut counters = Command::new("XSETID").arg(self.key).text(stream.last);
        if let Some(added) = copy.added.and(stream.added) {
            counters = counters.arg("ENTRIESADDED").text(added).arg("MAXDELETEDID").text(stream.last_deleted);
        }
        self.destination.call(counters).await?;
        Ok(copy)
    }

    async fn copy_group(&mut self, name: &[u8], group: &GroupInfo, copy: &StreamInfo) -> Result<()> {
        let command = |verb| Command::new(verb).arg(self.key).arg(name);
        if !copy.groups.contains_key(name) {
            self.destination.call(command("XGROUP CREATE").arg("0")).await?;
        }
        let consumers = consumers(self.origin, self.key, name).await?.into_keys();
        let mut commands: Vec<_> = consumers.map(|consumer| command("XGROUP CREATECONSUMER").arg(consumer)).collect();

        let originals = pending(self.origin, self.key, name).await?;
        let copies = pending(self.destination, self.key, name).await?;
        let acknowledged: Vec<Id> = copies.into_keys().filter(|id| !originals.contains_key(id)).collect();
        commands.extend(acknowledged.chunks(PAGE).map(|ids| ids.iter().fold(command("XACK"), Command::text)));

        // Each claim waits for a disk, so neighbors that are alike share one.
        let originals = Vec::from_iter(originals);
        for alike in originals.chunk_by(|one, next| one.1 == next.1).flat_map(|alike| alike.chunks(PAGE)) {
            let (_, delivery) = &alike[0];
            let claim = command("XCLAIM").arg(&delivery.consumer).arg("0");
            let claim = alike.iter().fold(claim, |claim, (id, _)| claim.text(id)).arg("FORCE").arg("JUSTID");
            commands.push(claim.arg("IDLE").text(delivery.idle_seconds * 1_000).arg("RETRYCOUNT").text(delivery.count));
        }
        self.destination.pipeline(&commands).await?;

        // The position comes last, so that a worker skips no pending entry after an interrupted copy.
        let mut position = command("XGROUP SETID").text(group.position);
        if let Some(read) = copy.added.and(group.read) {
            position = position.arg("ENTRIESREAD").text(read);
        }
        self.destination.call(position).await.map(drop)
    }

    /// XCLAIM cannot make the id of a deleted entry pending, so such an id may be missing.
    async fn has_same_pending(&mut self, group: &[u8]) -> Result<bool> {
        let mut copies = pending(self.destination, self.key, group).await?;
        let mut lookups = Vec::new();
        for (id, original) in pending(self.origin, self.key, group).await? {
            if copies.remove(&id).is_none_or(|copy| copy.consumer != original.consumer || copy.count != original.count)
            {
                lookups.push(Command::new("XRANGE").arg(self.key).text(id).text(id));
            }
        }
        let are_deleted = self.origin.pipeline(&lookups).await?.iter().all(|found| *found == Value::Array(Vec::new()));
        if are_deleted && !lookups.is_empty() {
            let count = lookups.len();
            warn(format!("{}: group {}: pending ids of deleted entries not copied: {count}", self.key, shown(group)));
        }
        Ok(are_deleted && copies.is_empty())
    }

    /// Creates missing groups at the start of the stream. A worker might create its group at the end, and skip entries.
    pub async fn create_groups(&mut self, stream: &StreamInfo) -> Result<()> {
        let existing = describe(self.destination, self.key).await?.unwrap_or_default();
        for name in stream.groups.keys().filter(|name| !existing.groups.contains_key(*name)) {
            self.destination.call(Command::new("XGROUP CREATE").arg(self.key).arg(name).arg("0")).await?;
            warn(format!("{}: the group {} starts again at the first entry", self.key, shown(name)));
        }
        Ok(())
    }

    /// Appends the origin's entries after `known` with new ids, unless the destination has them. Advances `known`.
    pub async fn append_late(&mut self, known: &mut Id, last: Id) -> Result<()> {
        let mut originals = Entries::after(self.key, *known);
        let mut copies = Entries::after(self.key, *known);
        while originals.peek(self.origin).await?.is_some_and(|id| id <= last) {
            let page = originals.page(self.origin).await?;
            let mut commands = Vec::new();
            for entry in &page {
                if copies.take(self.destination, entry.id).await?.as_ref() != Some(entry) {
                    commands.push(entry.add(self.key, "*"));
                }
            }
            self.destination.pipeline(&commands).await?;
            *known = page.back().map_or(*known, |entry| entry.id);
        }
        *known = last.max(*known);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_origin_has_never_seen_is_foreign() {
        let id = |ms| Id { ms, seq: 0 };
        let difference = Difference { surplus: vec![id(2)], last_equal: id(5), ..Difference::default() };
        assert_eq!(difference.foreign(id(9), id(5), id(2)), None);
        assert_eq!(difference.foreign(id(9), id(5), id(1)), Some(id(2)));
        assert_eq!(difference.foreign(id(9), id(6), id(2)), Some(id(6)), "written and deleted again");
    }
}

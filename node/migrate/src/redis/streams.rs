//! Makes a stream at the destination equal to the stream at the origin, in either direction.
//!
//! Every attempt starts by comparing both sides, so it continues an interrupted copy. Invariant: an entry at the
//! destination is deleted only if the origin has it, or had it and has deleted it. In Redis, that needs the proof that
//! the stream is as the clients left it.

use anyhow::{Context, Result, bail, ensure};
use model::stream::Id;
use node_tools::output::{counted, warn};
use redis::Value;
use wire::resp::shown;

use super::client::{Client, PAGE};
use super::read::{Entries, GroupInfo, StreamInfo, consumers, describe, fingerprint, pending};
use super::record::{ATTEMPT, StreamNote};
use super::replies::ValueExt;
use super::server::Command;
use crate::ledger::Ledger;
use crate::notes;
use crate::source::Side;
use crate::way_back::{Removal, RemovalPermit};

pub const ENTRY_BYTES_MAX: usize = 16 << 20;
/// A whole pipeline must be answered within the timeout, although each claim waits for a disk.
const CLAIMS_PER_PIPELINE: usize = 50;
/// The two sides read their TTLs at different times.
const TTL_TOLERANCE_MS: i64 = 1_000;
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

pub struct StreamCopy<'a> {
    pub origin: &'a mut Client,
    pub destination: &'a mut Client,
    pub key: &'a str,
    pub ledger: &'a Ledger,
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
    pub async fn run(
        &mut self,
        stream: &StreamInfo,
        note: &StreamNote,
        difference: Difference,
        keep: Option<Side>,
    ) -> Result<()> {
        let existing = describe(self.destination, self.key).await?;
        let is_new = existing.is_none();
        let existing = existing.unwrap_or_default();
        let is_safe = is_new || self.destination.side == Side::Flotilla || self.is_unchanged(note, &difference).await?;
        let doubt = (!is_safe).then_some("the stream in Redis is not proved unchanged since the cutover");

        let has_hole = difference.missing.is_some_and(|id| id <= existing.last);
        let can_append = !has_hole && difference.changed.is_empty() && existing.last <= stream.last;
        let groups = self.choose_groups(stream, &existing, note, keep, can_append)?;
        let (removals, description) = if can_append {
            let count = counted(difference.surplus.len() as u64, "message");
            (self.deletions(stream, &difference.surplus), format!("the deletion of {count}"))
        } else {
            (vec![Command::new("DEL").arg(self.key)], "the replacement of the stream".to_owned())
        };
        let permit = if removals.is_empty() { None } else { self.permit("entries", description, doubt).await? };
        ensure!(
            can_append || permit.is_some(),
            "Redis can get the entries only if its stream is replaced, which `flotilla migrate status` lists as left \
             out: rename or delete the stream in Redis, and try again"
        );

        self.ledger.save_changed(vec![notes::set(format!("{ATTEMPT}{}", self.key), &stream.last)]).await?;
        if permit.is_some() {
            self.destination.write(&removals, permit.as_ref()).await?;
        }
        self.copy_entries(stream, if can_append { existing.last } else { Id::ZERO }).await?;
        let copy = self.copy_counters(stream).await?;
        for (name, group) in &groups {
            self.copy_group(name, group, &copy).await?;
        }
        let kept = if permit.is_some() { &[] } else { &difference.surplus[..] };
        self.check_copy(stream, &groups, kept).await?;
        self.copy_expiry(is_new, doubt).await
    }

    /// The groups whose positions are copied.
    fn choose_groups<'s>(
        &self,
        stream: &'s StreamInfo,
        existing: &StreamInfo,
        note: &StreamNote,
        keep: Option<Side>,
        can_append: bool,
    ) -> Result<Vec<(&'s [u8], &'s GroupInfo)>> {
        let side = self.destination.name;
        let mut groups = Vec::new();
        for (name, group) in &stream.groups {
            let left = note.left.as_ref().and_then(|left| left.positions.get(&shown(name)));
            let conflict = match existing.groups.get(name).map(|copied| copied.position) {
                Some(at) if at > group.position => Some("has read further"),
                // An interrupted copy can leave a new group at id 0, because the position is written last.
                Some(at) if left.is_some_and(|left| ![*left, Id::ZERO, group.position].contains(&at)) => {
                    Some("has moved")
                }
                _ => None,
            };
            let Some(conflict) = conflict.filter(|_| keep != Some(self.origin.side)) else {
                groups.push((&name[..], group));
                continue;
            };
            ensure!(keep.is_some(), "the group {} {conflict} in {side}: use --keep-positions", shown(name));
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
        Ok(groups)
    }

    fn deletions(&self, stream: &StreamInfo, ids: &[Id]) -> Vec<Command> {
        let (trimmed, deleted) = ids.split_at(ids.partition_point(|id| *id < stream.first.unwrap_or(Id::MAX)));
        // The bound spares an entry that a client adds meanwhile.
        let trim = trimmed.last().and_then(|last| last.next());
        let trim = trim.map(|bound| Command::new("XTRIM").arg(self.key).arg("MINID").text(bound));
        let deletions =
            deleted.chunks(PAGE).map(|ids| ids.iter().fold(Command::new("XDEL").arg(self.key), Command::text));
        trim.into_iter().chain(deletions).collect()
    }

    /// Whether Redis has the entries that the clients left there, and whether only those would be deleted.
    async fn is_unchanged(&mut self, note: &StreamNote, found: &Difference) -> Result<bool> {
        let last = note.copied(Side::Source);
        let is_same = match &note.left {
            Some(left) => fingerprint(self.destination, self.key, last).await? == left.entries,
            None => found.equal > 0 && found.changed.is_empty(),
        };
        Ok(is_same && found.surplus.iter().chain(&found.changed).all(|id| *id <= last))
    }

    async fn permit(
        &self,
        part: &str,
        description: String,
        doubt: Option<&'static str>,
    ) -> Result<Option<RemovalPermit>> {
        Removal { log: self.key, part, description, doubt }.permit(self.ledger, self.destination.side).await
    }

    async fn copy_expiry(&mut self, is_new: bool, doubt: Option<&'static str>) -> Result<()> {
        let ttl = Command::new("PTTL").arg(self.key);
        let current_ms = self.destination.call(ttl.clone()).await?.integer()?;
        let ttl_ms = match self.origin.call(ttl).await?.integer()? {
            -1 => return self.destination.write(&[Command::new("PERSIST").arg(self.key)], None).await.map(drop),
            ttl_ms @ 0.. => ttl_ms.max(1),
            _ => bail!("the stream expired or was deleted during the copy"),
        };
        if (ttl_ms..ttl_ms + TTL_TOLERANCE_MS).contains(&current_ms) {
            return Ok(());
        }

        let is_longer = (0..ttl_ms).contains(&current_ms);
        if is_new || is_longer || self.permit("expiry", "a shorter TTL".to_owned(), doubt).await?.is_some() {
            self.destination.write(&[Command::new("PEXPIRE").arg(self.key).text(ttl_ms)], None).await?;
        }
        Ok(())
    }

    /// `kept` are the entries that the destination has retained, although the origin has deleted them.
    async fn check_copy(&mut self, stream: &StreamInfo, groups: &[(&[u8], &GroupInfo)], kept: &[Id]) -> Result<()> {
        let Difference { missing, mut surplus, changed, .. } = self.compare().await?;
        surplus.retain(|id| kept.binary_search(id).is_err());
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

    async fn copy_entries(&mut self, stream: &StreamInfo, after: Id) -> Result<()> {
        let key = self.key;
        let mut entries = Entries::after(key, after);
        while entries.peek(self.origin).await?.is_some_and(|id| id <= stream.last) {
            let mut commands = Vec::new();
            for entry in entries.page(self.origin).await? {
                ensure!(entry.size() <= ENTRY_BYTES_MAX, "the entry {} exceeds 16 MiB: delete it", entry.id);
                commands.push(entry.add(key, entry.id));
            }
            self.destination.write(&commands, None).await?;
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
            self.destination.write(&[temporary("XGROUP CREATE").arg("0").arg("MKSTREAM")], None).await?;
        }
        let copy = describe(self.destination, self.key).await?.unwrap_or_default();
        if copy.groups.contains_key(TEMPORARY_GROUP.as_bytes()) {
            self.destination.write(&[temporary("XGROUP DESTROY")], None).await?;
        }

        let mut counters = Command::new("XSETID").arg(self.key).text(stream.last);
        if let Some(added) = copy.added.and(stream.added) {
            counters =
                counters.arg("ENTRIESADDED").text(added.max(copy.length)).arg("MAXDELETEDID").text(stream.last_deleted);
        }
        self.destination.write(&[counters], None).await?;
        Ok(copy)
    }

    async fn copy_group(&mut self, name: &[u8], group: &GroupInfo, copy: &StreamInfo) -> Result<()> {
        let command = |verb| Command::new(verb).arg(self.key).arg(name);
        if !copy.groups.contains_key(name) {
            self.destination.write(&[command("XGROUP CREATE").arg("0")], None).await?;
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
        for page in commands.chunks(CLAIMS_PER_PIPELINE) {
            self.destination.write(page, None).await?;
        }

        // The position comes last, so that a worker skips no pending entry after an interrupted copy.
        let mut position = command("XGROUP SETID").text(group.position);
        if let Some(read) = copy.added.and(group.read) {
            position = position.arg("ENTRIESREAD").text(read);
        }
        self.destination.write(&[position], None).await.map(drop)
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
        let are_deleted = self.origin.read(&lookups).await?.iter().all(|found| *found == Value::Array(Vec::new()));
        if are_deleted && !lookups.is_empty() {
            let count = lookups.len();
            warn(format!("{}: group {}: pending ids of deleted entries not copied: {count}", self.key, shown(group)));
        }
        Ok(are_deleted && copies.is_empty())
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

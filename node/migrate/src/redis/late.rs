//! `--late` for a stream: appends the entries that only the origin has, with new ids.
//! Invariant: an entry is skipped only if its id is recorded as copied or as a copy, or if the destination has
//! it under the same id.

use anyhow::Result;
use model::stream::Id;
use node_tools::output::warn;
use wire::resp::shown;

use super::read::{Entries, Entry, StreamInfo, describe};
use super::record::{STREAM, StreamNote};
use super::replies::ValueExt;
use super::server::Command;
use super::streams::StreamCopy;
use crate::late::LateRange;
use crate::notes;
use crate::source::Side;

/// The most ids of appended entries that a note keeps for each side. Every node holds the note in its metadata.
const APPENDED_IDS_MAX: usize = 1_000;

impl StreamCopy<'_> {
    /// The first and the last id of each run of late entries after `known`.
    pub async fn find_late(&mut self, note: &StreamNote, known: Id) -> Result<Vec<(Id, Id)>> {
        let mut originals = Entries::after(self.key, known);
        let mut copies = Entries::after(self.key, known);
        let mut runs: Vec<(Id, Id)> = Vec::new();
        let mut is_in_run = false;
        while originals.peek(self.origin).await?.is_some() {
            for entry in originals.page(self.origin).await? {
                let is_late = self.is_late(note, &mut copies, &entry).await?;
                match runs.last_mut() {
                    Some((_, last)) if is_late && is_in_run => *last = entry.id,
                    _ if is_late => runs.push((entry.id, entry.id)),
                    _ => {}
                }
                is_in_run = is_late;
            }
        }
        Ok(runs)
    }

    /// The first entry that a rollback has copied and that Redis lacks, although no client has removed it.
    pub async fn first_lost(&mut self, note: &StreamNote) -> Result<Option<Id>> {
        let (flotilla, redis) = match self.origin.side {
            Side::Flotilla => (&mut *self.origin, &mut *self.destination),
            Side::Source => (&mut *self.destination, &mut *self.origin),
        };
        // After `--late`, the sides have the same entries under different ids. Redis 6 does not tell what it deleted.
        let copied = note.copied(Side::Source);
        let was_equal = note.side == Side::Source && copied == note.copied(Side::Flotilla);
        let Some(stream) = describe(redis, self.key).await?.filter(|it| was_equal && it.added.is_some()) else {
            return Ok(None);
        };
        let mut copy = StreamCopy { origin: flotilla, destination: redis, key: self.key, ledger: self.ledger };
        // A counter that has gone back proves a loss, even if a later deletion hides which entries are lost.
        let has_gone_back = stream.added < note.added;
        let after = if has_gone_back { Id::ZERO } else { stream.last_removed() };
        let runs = copy.find_late(note, after).await?;
        let mut starts = runs.into_iter().map(|(first, _)| first).filter(|first| *first <= copied);
        Ok(if has_gone_back { starts.next_back() } else { starts.next() })
    }

    /// Appends the late entries after the origin's id in `note`, and stores the note after each page.
    pub async fn append_late(&mut self, stream: &StreamInfo, note: &mut StreamNote) -> Result<()> {
        let from = self.origin.side;
        if note.appended.get(&from).is_some_and(|ids| ids.len() >= APPENDED_IDS_MAX) {
            warn(format!("{}: entries that an earlier --late has copied may be appended again", self.key));
        }
        for (first, last) in self.find_late(note, note.copied(from)).await? {
            LateRange::new(self.key, first, last).announce(self.destination.side);
        }

        let mut originals = Entries::after(self.key, note.copied(from));
        let mut copies = Entries::after(self.key, note.copied(from));
        while note.copied(from) < stream.last {
            let page = originals.page(self.origin).await?;
            let mut commands = Vec::new();
            for entry in &page {
                if self.is_late(note, &mut copies, entry).await? {
                    commands.push(entry.add(self.key, "*"));
                }
            }
            let appended = self.destination.write(&commands, None).await;
            let warning = |_: &_| warn(format!("{}: up to {} entries may be appended twice", self.key, page.len()));
            let ids = note.appended.entry(from.other()).or_default();
            for reply in appended.inspect_err(warning)?.iter().take(APPENDED_IDS_MAX.saturating_sub(ids.len())) {
                ids.insert(reply.id()?);
            }
            *note.copied_mut(from) = page.back().map_or(stream.last, |entry| entry.id);
            self.ledger.save(vec![notes::set(format!("{STREAM}{}", self.key), note)]).await?;
        }
        Ok(())
    }

    async fn is_late(&mut self, note: &StreamNote, copies: &mut Entries<'_>, entry: &Entry) -> Result<bool> {
        let is_copy = note.appended.get(&self.origin.side).is_some_and(|ids| ids.contains(&entry.id));
        Ok(!is_copy && copies.take(self.destination, entry.id).await?.as_ref() != Some(entry))
    }

    /// Creates missing groups at the start of the stream. A worker might create its group at the end, and skip entries.
    pub async fn create_groups(&mut self, stream: &StreamInfo) -> Result<()> {
        let existing = describe(self.destination, self.key).await?.unwrap_or_default();
        for name in stream.groups.keys().filter(|name| !existing.groups.contains_key(*name)) {
            let create = Command::new("XGROUP CREATE").arg(self.key).arg(name).arg("0").arg("MKSTREAM");
            self.destination.write(&[create], None).await?;
            warn(format!("{}: the group {} starts again at the first entry", self.key, shown(name)));
        }
        Ok(())
    }
}

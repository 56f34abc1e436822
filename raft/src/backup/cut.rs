//! Fixes a replica's applied state and the end of its log, and reads them while the group goes on.
//! Invariant: a partition's log is not purged while a cut of it exists.

use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use model::Out;
use model::controller::Image;
use model::planted::{self, Bug};
use serde::{Deserialize, Serialize};
use storage::LogEntry;
use tokio::sync::OwnedMutexGuard;

use super::frame::Frame;
use crate::Group;
use crate::log_store::{failed, settled};
use crate::machine::Machine;
use crate::published::State;
use crate::snapshot::{checkpoint, image_codec};
use crate::types::{Position, invalid, log_id};

/// The entries that a replay holds in memory at a time.
const REPLAY_BYTES: usize = 4 << 20;

/// Keeps a replica from applying, and so from acknowledging, until it is dropped. Replication goes on.
pub struct Pause {
    _applying: OwnedMutexGuard<()>,
}

/// What a replica held at one moment.
pub struct Cut {
    group: Group,
    /// The index of the last applied entry.
    last: u64,
    /// The last entry, applied or not. `None` in a cut of the past, and if that entry cannot be read.
    log_end: Option<Position>,
    digest: Option<u64>,
    hides_security: bool,
    content: Content,
}

/// A copy up to the end of a replica's log. Only a leader with a majority can tell which of the unapplied entries were
/// acknowledged, so a copy without such a leader takes them all.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEnd {
    /// The term of the last entry.
    pub term: u64,
    /// The indexes of the frames.
    pub indexes: RangeInclusive<u64>,
}

enum Content {
    /// The encoded state of a controller or coordinator.
    State { term: u64, data: Bytes },
    /// A partition's log, from the checkpoint that replaces its purged part. `is_catching_up`: the replica has
    /// installed that checkpoint, and has yet to apply the entries that delete or move the records before it.
    Log { base: Option<u64>, is_catching_up: bool, _pin: Arc<()> },
}

impl Content {
    fn log(state: &State) -> Self {
        let is_catching_up = matches!(&state.machine, Machine::Partition(log) if log.clean().missing.is_some());
        Self::Log { base: state.checkpoints.base(), is_catching_up, _pin: state.checkpoints.pin() }
    }
}

impl Cut {
    /// Pauses the replica and cuts it.
    pub async fn take(group: &Group) -> (Self, Pause) {
        let pause = Pause { _applying: group.published().applying.clone().lock_owned().await };
        let state = group.published().read();
        let last = state.last.as_ref().map_or(Position { term: 0, index: 0 }, Position::from);
        let content = match state.machine.encode_whole() {
            Some(data) => Content::State { term: last.term, data },
            None => Content::log(&state),
        };
        let digest = match &content {
            Content::State { data, .. } => Some(u64::from(crc32c::crc32c(data))),
            Content::Log { is_catching_up: true, .. } => None,
            Content::Log { .. } => state.digest().map(|log| log.digest),
        };
        drop(state);

        // A log whose end cannot be read still gives its applied entries.
        let log_end = group.reader().last(group.id()).ok().map(|stored| match stored {
            Some((index, term)) if index > last.index && !planted::is(Bug::BackupEndsAtApplied) => {
                Position { term, index }
            }
            _ => last,
        });
        (Self { group: group.clone(), last: last.index, log_end, digest, hides_security: false, content }, pause)
    }

    /// Leaves the users, the rules, the CA and the switches out of the controller's frames. The digest goes too,
    /// since it is a checksum of them.
    pub fn hide_security(&mut self) {
        self.hides_security = true;
        self.digest = None;
    }

    /// Cuts a partition's log at an entry of the past, which needs no pause: applied entries are the same on every
    /// replica. `None` unless the replica holds all of `indexes`.
    ///
    /// `indexes` must begin no later than a cut that was taken at or before their end. A later checkpoint may rely on
    /// records that compaction has moved behind that end.
    pub fn of_past(group: &Group, indexes: &RangeInclusive<u64>) -> Option<Self> {
        if indexes.is_empty() || group.mark().stopped {
            return None;
        }

        let state = group.published().read();
        let base = state.checkpoints.base();
        let is_log = matches!(state.machine, Machine::Partition(_));
        let holds_all = base.unwrap_or(0) <= *indexes.start() && state.last?.index >= *indexes.end();
        if !is_log || !holds_all {
            return None;
        }

        let content = Content::log(&state);
        let last = *indexes.end();
        Some(Self { group: group.clone(), last, log_end: None, digest: None, hides_security: false, content })
    }

    /// Drops the cut, and starts a purge that it has held back. Unlike [`Group::purge`], this does not count against a
    /// slow follower, so it may be called at any rate.
    pub fn release(self: Arc<Self>) {
        let group = self.group.clone();
        drop(self);
        let state = group.published().read();
        if state.purge_target(state.checkpoints.base()).is_some() {
            group.published().snapshot_due.notify_one();
        }
    }

    /// The size of the entries that the replica would purge without this cut.
    pub fn pinned_bytes(&self) -> u64 {
        let target = self.group.published().with_checkpoints(|log, checkpoints| {
            let newest = checkpoints.marks().rfind(|mark| log.is_covered_by(mark))?;
            (Some(newest.index) > checkpoints.base()).then_some(newest.index)
        });
        target.flatten().map_or(0, |index| self.group.reader().group_bytes_upto(self.group.id(), index))
    }

    /// Tells the applied entries from those of another history: a partition's digest, which [`Frame::chained_to`]
    /// continues, or a checksum of a state. `None` in a cut of the past. Also `None` while the replica is catching up:
    /// its checkpoint claims to be complete at the end of the cut, so no entry may follow.
    pub fn digest(&self) -> Option<u64> {
        self.digest
    }

    /// The indexes of the frames that hold the applied entries.
    pub fn indexes(&self) -> RangeInclusive<u64> {
        self.indexes_to(self.last)
    }

    pub fn log_end(&self) -> Option<LogEnd> {
        self.log_end.map(|end| LogEnd { term: end.term, indexes: self.indexes_to(end.index) })
    }

    fn indexes_to(&self, last: u64) -> RangeInclusive<u64> {
        match self.content {
            Content::State { .. } => last..=last,
            Content::Log { base, .. } => base.unwrap_or(0)..=last,
        }
    }

    /// An estimate of the size of all frames.
    pub fn bytes(&self) -> u64 {
        match &self.content {
            Content::State { data, .. } => data.len() as u64,
            Content::Log { .. } => self.group.reader().group_bytes(self.group.id()),
        }
    }

    /// The encoded frames from index `from` on, until they have `bytes`. One call gives frames of either
    /// [`Self::indexes`] or the rest of [`Self::log_end`]. Reads at low priority.
    ///
    /// # Errors
    /// The disk fails, or the replica has lost its log: it was deleted, moved away, rebuilt or overruled.
    pub async fn read(&self, mut from: u64, bytes: usize) -> io::Result<Vec<u8>> {
        let indexes = match self.log_end() {
            Some(end) if from > self.last => end.indexes,
            _ => self.indexes(),
        };

        let mut out = Vec::new();
        if from == *indexes.start()
            && let Some(snapshot) = self.snapshot(from).await?
        {
            snapshot.write(&mut out);
            from += 1;
        }
        while indexes.contains(&from) && out.len() < bytes {
            for entry in self.entries(from, *indexes.end(), bytes - out.len()).await? {
                let data = entry.payload.parts().cloned().collect::<Vec<_>>().concat().into();
                Frame { is_snapshot: false, term: entry.term, index: entry.index, data }.write(&mut out);
                from += 1;
            }
        }
        Ok(out)
    }

    /// The controller's image at the end of its log; `None` if the replica had applied all of its log.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn unapplied_image(&self) -> io::Result<Option<Arc<Image>>> {
        let end = self.log_end.filter(|end| end.index > self.last);
        let (Content::State { data, .. }, Some(end)) = (&self.content, end) else { return Ok(None) };
        match self.replay(data, end.index).await? {
            Machine::Controller(machine) => Ok(Some(machine.image())),
            _ => Ok(None),
        }
    }

    /// The frame that stands for all entries up to `index`, at which a copy begins.
    async fn snapshot(&self, index: u64) -> io::Result<Option<Frame>> {
        let frame = |at: Position, data| Frame { is_snapshot: true, term: at.term, index: at.index, data };
        match &self.content {
            Content::State { term, data } => {
                let at = self.log_end.filter(|end| end.index == index).unwrap_or(Position { term: *term, index });
                if index == self.last && !self.hides_security {
                    return Ok(Some(frame(at, data.clone())));
                }
                let data = match self.replay(data, index).await? {
                    Machine::Controller(machine) if self.hides_security => {
                        Some(image_codec::encode(&machine.image().without_security()))
                    }
                    machine => machine.encode_whole(),
                };
                Ok(data.map(|data| frame(at, data)))
            }
            Content::Log { base: None, .. } => Ok(None),
            Content::Log { base: Some(base), is_catching_up, .. } => {
                // A checkpoint that lacks records is installed only if a later entry is said to make up for them.
                let covered = if *is_catching_up { self.last.max(base + 1) } else { self.last };
                let stored = || checkpoint::read(self.group.reader(), self.group.id(), *base, covered);
                // The checkpoint's rows may still be queued. Wait for the disk only then, because its writes may hang.
                let read = match stored() {
                    Ok(read) => read,
                    Err(_) => {
                        settled(self.group.writer()).await?;
                        stored()?
                    }
                };
                Ok(read.meta.last_log_id.map(|last| frame(Position::from(&last), read.snapshot)))
            }
        }
    }

    /// Applies the entries up to `last` to a copy of the `applied` state. The replica itself is not changed.
    async fn replay(&self, applied: &Bytes, last: u64) -> io::Result<Machine> {
        let mut machine = Machine::decode_whole(self.group.kind(), applied)?;
        let mut from = self.last + 1;
        while from <= last {
            for LogEntry { index, term, payload } in self.entries(from, last, REPLAY_BYTES).await? {
                let leader_ts = payload.header().map_or(0, |header| header.leader_ts);
                let reply = machine.apply(log_id(term, index), leader_ts, &payload, &mut Out::default());
                reply.map_err(|_| invalid("entry", format_args!("a newer Flotilla version wrote index {index}")))?;
                from += 1;
            }
        }
        Ok(machine)
    }

    /// At least one of the entries from `from` to `last`.
    async fn entries(&self, from: u64, last: u64, bytes: usize) -> io::Result<Vec<LogEntry>> {
        let reader = self.group.reader();
        let id = self.group.id();
        let entries = reader.entries_aside(id, from, last + 1, bytes).await.map_err(|error| failed(&error))?;
        if entries.first().is_none_or(|first| first.index != from) || self.group.mark().stopped {
            return Err(io::Error::other("the replica has stopped, or was moved or rebuilt"));
        }

        // A leader may replace unapplied entries. Two logs with the same last entry are equal (Raft's Log Matching).
        if last > self.last {
            let end = reader.entries(id, last, last + 1, 0).await.map_err(|error| failed(&error))?;
            if end.first().map(|end| Position { term: end.term, index: end.index }) != self.log_end {
                return Err(io::Error::other("a new leader has replaced the end of the replica's log"));
            }
        }
        Ok(entries)
    }
}

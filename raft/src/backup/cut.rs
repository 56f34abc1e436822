//! Fixes a replica's applied state, and reads it while the group goes on.
//! Invariant: a partition's log is not purged while a cut of it exists.

use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use model::controller::Snapshot;
use tokio::sync::OwnedMutexGuard;

use super::frame::Frame;
use crate::Group;
use crate::log_store::{failed, settled};
use crate::machine::Machine;
use crate::snapshot::{checkpoint, image_codec};
use crate::types::Position;

/// Keeps a replica from applying, and so from acknowledging, until it is dropped. Replication goes on.
pub struct Pause {
    _applying: OwnedMutexGuard<()>,
}

/// What a replica had applied at one moment.
pub struct Cut {
    group: Group,
    /// The index of the last entry.
    last: u64,
    content: Content,
}

enum Content {
    /// The encoded state of a controller or coordinator.
    State { term: u64, data: Bytes },
    /// A partition's log, from the checkpoint that replaces its purged part.
    Log { base: Option<u64>, _pin: Arc<()> },
}

impl Cut {
    /// Pauses the replica and cuts it.
    pub async fn take(group: &Group) -> (Self, Pause) {
        let pause = Pause { _applying: group.published().applying.clone().lock_owned().await };
        let state = group.published().read();
        let last = state.last.as_ref().map_or(Position { term: 0, index: 0 }, Position::from);
        let content = match state.machine.encode_whole() {
            Some(data) => Content::State { term: last.term, data },
            None => Content::Log { base: state.checkpoints.base(), _pin: state.checkpoints.pin() },
        };
        (Self { group: group.clone(), last: last.index, content }, pause)
    }

    /// Replaces the state in a cut of the controller.
    pub fn replace_image(&mut self, image: &Snapshot) {
        if let Content::State { data, .. } = &mut self.content {
            *data = image_codec::encode(image);
        }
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

        let content = Content::Log { base, _pin: state.checkpoints.pin() };
        Some(Self { group: group.clone(), last: *indexes.end(), content })
    }

    /// The indexes of the frames.
    pub fn indexes(&self) -> RangeInclusive<u64> {
        match self.content {
            Content::State { .. } => self.last..=self.last,
            Content::Log { base, .. } => base.unwrap_or(0)..=self.last,
        }
    }

    /// An estimate of the size of all frames.
    pub fn bytes(&self) -> u64 {
        match &self.content {
            Content::State { data, .. } => data.len() as u64,
            Content::Log { .. } => self.group.reader().group_bytes(self.group.id()),
        }
    }

    /// The encoded frames from index `from` on, until they have `bytes`. Reads at low priority.
    ///
    /// # Errors
    /// The disk fails, or the replica has lost its log: it was deleted, moved away or rebuilt.
    pub async fn read(&self, mut from: u64, bytes: usize) -> io::Result<Vec<u8>> {
        let mut out = Vec::new();
        if from == *self.indexes().start()
            && let Some(snapshot) = self.snapshot().await?
        {
            snapshot.write(&mut out);
            from += 1;
        }
        while self.indexes().contains(&from) && out.len() < bytes {
            let reading = self.group.reader().entries_aside(self.group.id(), from, self.last + 1, bytes - out.len());
            let entries = reading.await.map_err(|error| failed(&error))?;
            if entries.first().is_none_or(|first| first.index != from) || self.group.mark().stopped {
                return Err(io::Error::other("the replica has stopped, or was moved or rebuilt"));
            }
            for entry in entries {
                let data = entry.payload.parts().cloned().collect::<Vec<_>>().concat().into();
                Frame { is_snapshot: false, term: entry.term, index: entry.index, data }.write(&mut out);
                from += 1;
            }
        }
        Ok(out)
    }

    async fn snapshot(&self) -> io::Result<Option<Frame>> {
        let frame = |at: Position, data| Frame { is_snapshot: true, term: at.term, index: at.index, data };
        match &self.content {
            Content::State { term, data } => Ok(Some(frame(Position { term: *term, index: self.last }, data.clone()))),
            Content::Log { base: None, .. } => Ok(None),
            Content::Log { base: Some(base), .. } => {
                // The checkpoint's rows may still be queued.
                settled(self.group.writer()).await?;
                let read = checkpoint::read(self.group.reader(), self.group.id(), *base, self.last)?;
                Ok(read.meta.last_log_id.map(|last| frame(Position::from(&last), read.snapshot)))
            }
        }
    }
}

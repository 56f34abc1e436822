//! Fixes a replica's applied state, and reads it while the group goes on.
//! Invariant: a partition's log is not purged while a cut of it exists.

use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::OwnedMutexGuard;

use super::frame::Frame;
use crate::Group;
use crate::log_store::{failed, settled};
use crate::snapshot::checkpoint;
use crate::types::Position;

/// Keeps a replica from applying, and so from acknowledging, until it is dropped. Replication goes on.
pub struct Pause {
    _applying: OwnedMutexGuard<()>,
}

/// What a replica had applied at one moment.
pub struct Cut {
    group: Group,
    last: Position,
    content: Content,
}

enum Content {
    /// The encoded state of a controller or coordinator.
    State(Bytes),
    /// A partition's log, from the checkpoint that replaces its purged part.
    Log { base: Option<u64>, _pin: Arc<()> },
}

impl Cut {
    /// Pauses the replica and cuts it.
    pub async fn take(group: &Group) -> (Self, Pause) {
        let pause = Pause { _applying: group.published().applying.clone().lock_owned().await };
        let state = group.published().read();
        let content = match state.machine.encode_whole() {
            Some(data) => Content::State(data),
            None => Content::Log { base: state.checkpoints.base(), _pin: state.checkpoints.pin() },
        };
        let last = state.last.as_ref().map_or(Position { term: 0, index: 0 }, Position::from);
        (Self { group: group.clone(), last, content }, pause)
    }

    /// The indexes of the frames.
    pub fn indexes(&self) -> RangeInclusive<u64> {
        match self.content {
            Content::State(_) => self.last.index..=self.last.index,
            Content::Log { base, .. } => base.unwrap_or(0)..=self.last.index,
        }
    }

    /// An estimate of the size of all frames.
    pub fn bytes(&self) -> u64 {
        match &self.content {
            Content::State(data) => data.len() as u64,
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
            let reading =
                self.group.reader().entries_aside(self.group.id(), from, self.last.index + 1, bytes - out.len());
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
            Content::State(data) => Ok(Some(frame(self.last, data.clone()))),
            Content::Log { base: None, .. } => Ok(None),
            Content::Log { base: Some(base), .. } => {
                // The checkpoint's rows may still be queued.
                settled(self.group.writer()).await?;
                let read = checkpoint::read(self.group.reader(), self.group.id(), *base, self.last.index)?;
                Ok(read.meta.last_log_id.map(|last| frame(Position::from(&last), read.snapshot)))
            }
        }
    }
}

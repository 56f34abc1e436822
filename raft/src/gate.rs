//! The one gate before every log: an entry is proposed only if the cluster's storage level allows it (ADR 016).
//! `model::level` says which entries need the newest level. All others pass at any level, because the controller's
//! leader must take the commands that nodes of the previous release have checked and forwarded.

use std::sync::atomic::{AtomicI16, Ordering};

use model::command::{Flags, Header, Payload, Tag};
use model::level::{Level, LevelTooLow};
use model::{controller, coordinator, cursor, stream};

use crate::machine::decode;

/// The cluster's `storage.version`, as far as this node knows it. All groups of the node share one gate.
pub(crate) struct Gate(AtomicI16);

impl Gate {
    pub(crate) fn new() -> Self {
        Gate(AtomicI16::new(0))
    }

    pub(crate) fn raise(&self, level: i16) {
        self.0.fetch_max(level, Ordering::Relaxed);
    }

    pub(crate) fn check(&self, payload: &Payload) -> Result<(), LevelTooLow> {
        let stored = self.0.load(Ordering::Relaxed);

        // A finalized cluster takes whatever this build can write, and does not pay for decoding it.
        if stored >= Level::NEWEST.number() {
            return Ok(());
        }
        needed(payload).map_or(Ok(()), |level| level.require(stored))
    }
}

/// `None` also for an entry that this build does not understand, which no level makes right: apply stops at it.
fn needed(payload: &Payload) -> Option<Level> {
    let header = payload.header().ok()?;
    let of_entry = *header.tag.levels().get(usize::from(header.version))?;
    of_entry.max(needed_by_commands(&header, payload))
}

fn needed_by_commands(header: &Header, payload: &Payload) -> Option<Level> {
    match header.tag {
        Tag::Controller => decode::<controller::Command>(header, payload).ok()?.level(),
        Tag::Coordinator => decode::<coordinator::Command>(header, payload).ok()?.level(),
        Tag::CursorBatch => decode::<cursor::Batch>(header, payload).ok()?.level(),
        Tag::StreamBatch => decode::<stream::Batch>(header, payload).ok()?.level(),
        Tag::Append if header.flags.contains(Flags::UNCERTAIN_TIME) => Some(Level::V8),
        Tag::Blank | Tag::Membership | Tag::Append | Tag::LogStart | Tag::Relocate => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_append_with_an_uncertain_time_needs_level_8() {
        let gate = Gate::new();
        gate.raise(7);
        let mut payload = Payload::append(0, Vec::new());
        assert_eq!(gate.check(&payload), Ok(()));
        payload.add_flag(Flags::UNCERTAIN_TIME);
        assert_eq!(gate.check(&payload), Err(LevelTooLow { needed: Level::V8 }));
        gate.raise(8);
        assert_eq!(gate.check(&payload), Ok(()));
    }

    #[test]
    fn metadata_for_a_whole_batch_needs_level_8() {
        let gate = Gate::new();
        gate.raise(7);
        let meta = cursor::MessageMeta { whole_batch: Some(cursor::WholeBatch::default()), ..Default::default() };
        let payload = Payload::append_queue(0, Flags::KAFKA, Vec::new(), &[meta]);
        assert_eq!(gate.check(&payload), Err(LevelTooLow { needed: Level::V8 }));
    }
}

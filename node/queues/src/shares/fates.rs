//! Orders a sweep with the fetches on the same leader. A cursor can outlive the deletion of its group's offsets. A
//! worker may resume that cursor just after the coordinator has told a sweep that the group does not read the topic.
//! Closing the cursor then would restart the worker by the reset policy, which can skip records.
//!
//! Invariant: while a sweep examines a cursor, the first decision about that cursor holds.
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

use model::GroupId;
use node_delivery::NamedCursor;
use parking_lot::Mutex;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CursorKey {
    log: GroupId,
    name: String,
    generation: u64,
}

impl CursorKey {
    pub(super) fn of(cursor: &NamedCursor, generation: u64) -> Self {
        Self { log: cursor.stream.group(), name: cursor.name.clone(), generation }
    }
}

#[derive(Default)]
pub(super) struct CursorFate {
    is_closed: OnceLock<bool>,
}

impl CursorFate {
    /// Returns false if the cursor has been resumed.
    pub(super) fn try_close(&self) -> bool {
        *self.is_closed.get_or_init(|| true)
    }
}

/// The cursors that running sweeps examine.
#[derive(Default)]
pub(super) struct CursorFates(Mutex<BTreeMap<CursorKey, Weak<CursorFate>>>);

impl CursorFates {
    /// A sweep calls this before it asks the coordinator, and keeps the result until it ends.
    pub(super) fn examine(&self, key: CursorKey) -> Arc<CursorFate> {
        let mut fates = self.0.lock();
        let fate = fates.get(&key).and_then(Weak::upgrade).unwrap_or_default();
        fates.insert(key, Arc::downgrade(&fate));
        fate
    }

    /// Returns false if a sweep is closing the cursor. The coordinator must already have recorded the topic.
    pub(super) fn try_resume(&self, key: &CursorKey) -> bool {
        let fate = self.0.lock().get(key).and_then(Weak::upgrade);
        fate.is_none_or(|fate| !*fate.is_closed.get_or_init(|| false))
    }

    pub(super) fn forget_finished(&self) {
        self.0.lock().retain(|_, fate| fate.strong_count() > 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_is_either_resumed_or_closed() {
        let key = |generation| CursorKey { log: GroupId::CONTROLLER, name: "workers".to_owned(), generation };
        let fates = CursorFates::default();
        let overlapping = [fates.examine(key(1)), fates.examine(key(1))];
        assert!(fates.try_resume(&key(1)));
        assert!(!overlapping.iter().any(|fate| fate.try_close()));
        drop(overlapping);

        let next = fates.examine(key(1));
        assert!(next.try_close());
        fates.forget_finished();
        assert!(!fates.try_resume(&key(1)));
        assert!(fates.try_resume(&key(2)));
    }
}

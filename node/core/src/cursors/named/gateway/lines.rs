//! The consumers of this node that wait for a named cursor stand in line, so the one that has waited longest is woken
//! first, and only one at a time asks the leader.
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use model::GroupId;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

/// Tokio's lock is fair.
type Line = tokio::sync::Mutex<()>;

#[derive(Default)]
pub(in crate::cursors) struct Lines(Mutex<BTreeMap<(GroupId, String), Weak<Line>>>);

impl Lines {
    /// Waits for the first place, which the caller keeps until it drops the guard.
    pub(super) async fn first(&self, log: GroupId, cursor: &str) -> OwnedMutexGuard<()> {
        self.line(log, cursor).lock_owned().await
    }

    pub(super) fn length(&self, log: GroupId, cursor: &str) -> usize {
        self.0.lock().get(&(log, cursor.to_owned())).map_or(0, Weak::strong_count)
    }

    fn line(&self, log: GroupId, cursor: &str) -> Arc<Line> {
        let mut lines = self.0.lock();
        let key = (log, cursor.to_owned());
        match lines.get(&key).map(Weak::upgrade) {
            Some(Some(line)) => return line,
            Some(None) => {}
            None => lines.retain(|_, line| line.strong_count() > 0),
        }
        let line = Arc::default();
        lines.insert(key, Arc::downgrade(&line));
        line
    }
}

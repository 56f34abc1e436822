//! Objects in memory, for tests and the simulation. Every request ends at its first poll.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::{ObjectError, ObjectFuture, ObjectStore, StoredObject};

/// Clones share their objects.
#[derive(Clone, Default)]
pub struct MemoryStore(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// Each with the time of its write.
    objects: BTreeMap<String, (Bytes, i64)>,
    now_ms: i64,
    requests: u64,
    /// How many more writes and deletions succeed.
    changes_left: Option<u64>,
}

impl MemoryStore {
    /// Sets the store's clock, which stands still otherwise.
    pub fn set_time(&self, now_ms: i64) {
        self.0.lock().now_ms = now_ms;
    }

    /// Lets so many more writes and deletions succeed, and fails the later ones. `None` mends the store.
    pub fn fail_after(&self, changes: Option<u64>) {
        self.0.lock().changes_left = changes;
    }

    /// How many requests the store has had.
    pub fn requests(&self) -> u64 {
        self.0.lock().requests
    }

    fn request<'a, T: Send + 'a>(
        &'a self,
        work: impl FnOnce(&mut State) -> Result<T, ObjectError> + Send + 'a,
    ) -> ObjectFuture<'a, T> {
        Box::pin(async move {
            let mut state = self.0.lock();
            state.requests += 1;
            work(&mut state)
        })
    }
}

impl State {
    fn allow_change(&mut self) -> Result<(), ObjectError> {
        if let Some(left) = &mut self.changes_left {
            *left = left.checked_sub(1).ok_or_else(|| ObjectError::Failed("the store is down".to_owned()))?;
        }
        Ok(())
    }
}

impl ObjectStore for MemoryStore {
    fn put<'a>(&'a self, name: &'a str, bytes: Bytes) -> ObjectFuture<'a, ()> {
        self.request(move |state| {
            state.allow_change()?;
            state.objects.insert(name.to_owned(), (bytes, state.now_ms));
            Ok(())
        })
    }

    fn get<'a>(&'a self, name: &'a str, range: Range<u64>) -> ObjectFuture<'a, Bytes> {
        self.request(move |state| {
            let (bytes, _) = state.objects.get(name).ok_or_else(|| ObjectError::Missing(name.to_owned()))?;
            let within = |position: u64| position.min(bytes.len() as u64) as usize;
            Ok(bytes.slice(within(range.start)..within(range.end)))
        })
    }

    fn list<'a>(&'a self, prefix: &'a str) -> ObjectFuture<'a, Vec<StoredObject>> {
        self.request(move |state| {
            let mut listed = Vec::new();
            for (name, (bytes, written_ms)) in state.objects.iter().filter(|(name, _)| name.starts_with(prefix)) {
                listed.push(StoredObject { name: name.clone(), bytes: bytes.len() as u64, written_ms: *written_ms });
            }
            Ok(listed)
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> ObjectFuture<'a, ()> {
        self.request(move |state| {
            state.allow_change()?;
            state.objects.remove(name);
            Ok(())
        })
    }
}

//! Keeps each group's requests in order although large ones take a lane's bulk connection (ADR 040).
//!
//! For each request on the bulk connection, the main connection carries a *placeholder*. The listener holds back the
//! later requests of that group until the large request has arrived, and lets the requests of other groups pass.
//! Invariant: the frames of the bulk connection have the same order as their placeholders.
use std::collections::VecDeque;
use std::io;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::frame::{Frame, Kind, Service};

/// A request of up to this size always takes the main connection.
pub(super) const SMALL_REQUEST_BYTES_MAX: usize = 4 << 10;
/// Larger requests take the main connection only while those that await a response fit into this many bytes. They delay
/// a small request by at most 52 ms at 20 Mbit/s.
pub(super) const MAIN_WINDOW_BYTES: usize = 128 << 10;
/// A response of up to this size takes the main connection.
pub(super) const SMALL_RESPONSE_BYTES_MAX: usize = 16 << 10;

/// Encodes the placeholder of a request. On the bulk connection, it replaces a request that was canceled.
pub(super) fn placeholder(id: u64, group: u32) -> Vec<Bytes> {
    Frame { kind: Kind::Notice, service: Service::Placeholder, id, group, head: Bytes::new(), body: Vec::new() }
        .encode()
}

/// The placeholders whose requests have not arrived, oldest first. `T` is a request that is held back.
pub(super) struct Placeholders<T> {
    open: Mutex<VecDeque<Placeholder<T>>>,
    added: Notify,
}

struct Placeholder<T> {
    id: u64,
    group: u32,
    held: Vec<T>,
}

impl<T> Placeholders<T> {
    pub(super) fn new() -> Self {
        Self { open: Mutex::default(), added: Notify::new() }
    }

    pub(super) fn push(&self, id: u64, group: u32) {
        self.open.lock().push_back(Placeholder { id, group, held: Vec::new() });
        self.added.notify_one();
    }

    pub(super) fn blocks(&self, group: u32) -> bool {
        self.open.lock().iter().any(|placeholder| placeholder.group == group)
    }

    /// Holds `request` behind the group's newest placeholder, or returns it if the group has none.
    pub(super) fn hold(&self, group: u32, request: T) -> Option<T> {
        let mut open = self.open.lock();
        let Some(newest) = open.iter_mut().rfind(|placeholder| placeholder.group == group) else {
            return Some(request);
        };
        newest.held.push(request);
        None
    }

    pub(super) async fn wait_for_one(&self) {
        while self.open.lock().is_empty() {
            self.added.notified().await;
        }
    }

    /// Removes the oldest placeholder, which must be that of request `id`, and returns the requests behind it.
    pub(super) fn release(&self, id: u64) -> io::Result<Vec<T>> {
        let oldest = self.open.lock().pop_front();
        match oldest {
            Some(oldest) if oldest.id == id => Ok(oldest.held),
            _ => Err(io::Error::new(io::ErrorKind::InvalidData, "a bulk frame does not match its placeholder")),
        }
    }
}

//! Counts the bytes that a [`Stream`](super::Stream) moves, without a lock, for a reader in another task.
use std::sync::atomic::AtomicU64;

#[derive(Default)]
pub struct ByteMeter {
    pub read: AtomicU64,
    pub written: AtomicU64,
}

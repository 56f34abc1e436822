//! Counts the bytes that a [`Stream`](super::Stream) moves, without a lock, for a reader in another task.
use std::sync::atomic::AtomicU64;

#[derive(Default)]
pub(crate) struct ByteMeter {
    pub(crate) read: AtomicU64,
    pub(crate) written: AtomicU64,
}

//! Bounds the memory of one message that goes to many subscribers of this node, for subjects and channels alike.
//! A large payload is kept once. Small ones are copied, and their publisher pauses while memory is short.
use std::cell::{Cell, OnceCell};
use std::sync::Arc;
use std::time::Duration;

use node_cluster::{SharedBytes, SharedPool};

/// A larger payload is shared. A shared payload costs each subscriber a system call of its own.
const COPIED_BYTES_MAX: usize = 16 << 10;
/// About what a protocol adds to a payload.
const FRAME_BYTES: usize = 64;
/// While memory is short, a publisher pauses for a millisecond for so many bytes of a message's copies.
const BYTES_PER_MS: usize = 100_000;
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// One message on its way to this node's subscribers.
pub(super) struct FanOut<'a> {
    pool: &'a SharedPool,
    payload: &'a [u8],
    receivers: Cell<usize>,
    shared: OnceCell<Arc<SharedBytes>>,
}

impl<'a> FanOut<'a> {
    pub(super) fn new(pool: &'a SharedPool, payload: &'a [u8]) -> Self {
        Self { pool, payload, receivers: Cell::new(0), shared: OnceCell::new() }
    }

    /// Counts a receiver. Returns the payload and the line end behind it, unless the receiver should copy them. The
    /// first receiver always copies, since it is usually the only one.
    pub(super) fn add_receiver(&self) -> Option<&Arc<SharedBytes>> {
        self.receivers.set(self.receivers.get() + 1);
        if self.receivers.get() == 1 || self.payload.len() <= COPIED_BYTES_MAX {
            return None;
        }
        Some(self.shared.get_or_init(|| self.pool.share([self.payload, b"\r\n".as_slice()].concat())))
    }

    /// How long the publisher should pause, so that the subscribers' connections can write the message.
    pub(super) fn pause(&self) -> Option<Duration> {
        let bytes = self.receivers.get().saturating_sub(1) * (self.payload.len() + FRAME_BYTES);
        if bytes < BYTES_PER_MS || !self.pool.account().is_crowded() {
            return None;
        }
        Some(Duration::from_millis((bytes / BYTES_PER_MS) as u64).min(PAUSE_MAX))
    }
}

#[cfg(test)]
mod tests {
    use node_base::config::Limits;
    use node_base::memory::{Holder, Memory, Share};

    use super::*;

    #[test]
    fn a_thousand_subscribers_share_a_large_payload_and_slow_its_publisher_only_while_memory_is_short() {
        let account = Memory::new(&Limits::default()).account(Share::Responses, Holder::Task("test"));
        let pool = SharedPool::new(account.clone());
        let payload = vec![7; 1 << 20];
        let fan_out = FanOut::new(&pool, &payload);
        assert_eq!((0..1_000).filter(|_| fan_out.add_receiver().is_some()).count(), 999);
        assert_eq!(account.held(), payload.len() + 2);
        assert_eq!(fan_out.pause(), None);

        let _backlogs = account.charge(account.capacity() / 2);
        assert_eq!(fan_out.pause(), Some(PAUSE_MAX));
    }
}

//! Digests of the state of a controller or coordinator: checksums of the bytes that its snapshot would have.
//! Invariant: a digest depends on the replicated state alone, so replicas that applied the same entries agree on it.
//! Owns when a digest is taken, which bounds the cost. The node compares them; nothing here acts on a difference.

use std::collections::VecDeque;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// Digests that a replica remembers.
const KEPT: usize = 8;
/// A replica of a busy group takes a digest at every multiple of its stride, a power of two. Replicas therefore meet at
/// the same indexes even if their sizes differ.
const STRIDE_MIN: u64 = 1 << 10;
/// The stride grows with the state, so that each entry pays for at most so many bytes of a digest.
const BYTES_PER_ENTRY: u64 = 1 << 10;
/// Requests get a new digest at this rate at most: of 64 MiB, one in about four minutes.
const REQUESTED_BYTES_PER_SECOND: u64 = 256 << 10;

/// The state of a replica after the entry at `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateDigest {
    pub index: u64,
    /// The length of the encoded state.
    pub bytes: u64,
    /// CRC-32C of the encoded state.
    pub crc: u32,
}

impl StateDigest {
    pub(crate) fn of(index: u64, encoded: &[u8]) -> Self {
        StateDigest { index, bytes: encoded.len() as u64, crc: crc32c::crc32c(encoded) }
    }
}

/// The newest digests of one replica, since it started or installed a snapshot.
#[derive(Debug, Default)]
pub(crate) struct StateDigests {
    /// Oldest first.
    recent: VecDeque<StateDigest>,
    /// Until then a request gets the digests that exist.
    rests_until: Option<Instant>,
}

impl StateDigests {
    /// Whether apply takes a digest after the entry at `index`. Requests alone would not do for a busy group, since
    /// they find its replicas at different indexes.
    pub(crate) fn is_due_at(&self, index: u64) -> bool {
        let bytes = self.recent.back().map_or(0, |newest| newest.bytes);
        let stride = (bytes / BYTES_PER_ENTRY).next_power_of_two().max(STRIDE_MIN);
        index > 0 && index.is_multiple_of(stride)
    }

    /// Whether a request gets a new digest of the state at `index`.
    pub(crate) fn is_due_on_request(&self, index: u64) -> bool {
        self.is_new(index) && self.rests_until.is_none_or(|until| Instant::now() >= until)
    }

    pub(crate) fn add(&mut self, digest: StateDigest) {
        if !self.is_new(digest.index) {
            return;
        }
        if self.recent.len() == KEPT {
            self.recent.pop_front();
        }
        self.recent.push_back(digest);

        let rest = Duration::from_millis(digest.bytes * 1_000 / REQUESTED_BYTES_PER_SECOND);
        self.rests_until = Some(Instant::now() + rest);
    }

    pub(crate) fn recent(&self) -> Vec<StateDigest> {
        self.recent.iter().copied().collect()
    }

    fn is_new(&self, index: u64) -> bool {
        self.recent.back().is_none_or(|newest| newest.index < index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_large_state_is_digested_rarely_and_an_unchanged_one_never_again() {
        let mut digests = StateDigests::default();
        assert!(digests.is_due_on_request(7) && digests.is_due_at(1_024) && !digests.is_due_at(1_025));

        digests.add(StateDigest { index: 7, bytes: 64 << 20, crc: 0 });
        assert!(!digests.is_due_at(32_768) && digests.is_due_at(65_536));

        tokio::time::advance(Duration::from_secs(255)).await;
        assert!(!digests.is_due_on_request(8));

        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(digests.is_due_on_request(8) && !digests.is_due_on_request(7));
    }
}

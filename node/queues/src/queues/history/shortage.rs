//! Decides how many bytes of already consumed queue messages a node deletes when its disk is nearly full.
//!
//! The storage engine needs time to turn deleted data into free space. To avoid deleting more messages than necessary,
//! the node counts space that is about to be freed as free. It does so only for a limited time, because routine
//! deletions by retention can keep the engine busy forever without freeing enough space.
use std::time::Duration;

use storage::engine::DiskUsage;

/// How long a node that is low on disk space postpones deleting consumed messages, so that the storage engine can
/// measure how much space earlier deletions will free.
const COUNT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node that is low on disk space counts deleted data that is still on disk as free space. After this time,
/// the node deletes more consumed messages, unless the storage engine is already freeing enough space.
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(60);

/// A measurement of a nearly full disk: how much space is free, and how much deleted data is still on the disk.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub disk: DiskUsage,
    /// The bytes of records that are logically deleted, for example by retention, but that this node has not yet told
    /// its storage engine to remove.
    pub unpurged: u64,
}

/// Returns how many bytes of consumed messages to delete so that the disk has `wanted_free` bytes free. `waited` is the
/// time since the disk ran low, or since the previous deletion.
///
/// The amount is computed for two consecutive measurements, and the smaller one is returned. A single measurement can
/// overlook space that is about to be freed, if the deletion is still on its way to the storage engine.
pub(super) fn bytes_to_delete(wanted_free: u64, samples: [Sample; 2], waited: Duration) -> u64 {
    let [earlier, later] = samples.map(|Sample { disk, unpurged }| {
        // The storage engine is already freeing enough space, although rewriting its files can take minutes on a large
        // disk. Deleting more messages would not free space any sooner.
        if disk.is_reclaiming && disk.reclaimable >= wanted_free {
            return 0;
        }

        let lacking = wanted_free.saturating_sub(disk.free);
        if waited >= RECLAIM_TIMEOUT {
            return lacking;
        }
        if disk.is_reclaiming && waited < COUNT_TIMEOUT {
            return 0;
        }
        let reclaiming = if disk.is_reclaiming { disk.reclaimable } else { 0 };
        lacking.saturating_sub(reclaiming).saturating_sub(unpurged)
    });
    earlier.min(later)
}

#[cfg(test)]
mod tests {
    use super::*;

    const WANTED_FREE: u64 = 150;

    /// Returns a measurement of a disk whose free space is 100 bytes below `WANTED_FREE`.
    fn sample(reclaimable: u64, is_reclaiming: bool) -> Sample {
        Sample { disk: DiskUsage { used: 1_000, free: 50, reclaimable, is_reclaiming }, unpurged: 0 }
    }

    /// Returns the bytes of history to delete when a disk shortage begins, after `COUNT_TIMEOUT`, and after
    /// `RECLAIM_TIMEOUT`.
    fn over_time(samples: [Sample; 2]) -> [u64; 3] {
        [Duration::ZERO, COUNT_TIMEOUT, RECLAIM_TIMEOUT].map(|waited| bytes_to_delete(WANTED_FREE, samples, waited))
    }

    #[test]
    fn an_idle_engine_or_a_stuck_rewrite_delays_nothing() {
        assert_eq!(over_time([sample(0, false); 2]), [100, 100, 100]);
        assert_eq!(over_time([sample(400, false); 2]), [100, 100, 100]);
    }

    #[test]
    fn space_that_is_being_reclaimed_counts_as_free_until_the_timeout() {
        assert_eq!(over_time([sample(120, true); 2]), [0, 0, 100]);
    }

    #[test]
    fn a_long_rewrite_of_a_large_deletion_costs_no_history() {
        assert_eq!(over_time([sample(400, true); 2]), [0, 0, 0]);
    }

    #[test]
    fn steady_retention_that_frees_too_little_delays_the_rest_only_briefly() {
        assert_eq!(over_time([sample(30, true); 2]), [0, 70, 100]);
    }

    #[test]
    fn deletions_count_before_they_reach_the_engine() {
        let in_replica = Sample { unpurged: 80, ..sample(0, false) };
        let in_write_queue = sample(0, false);

        assert_eq!(over_time([in_replica, in_write_queue]), [20, 20, 100]);
        assert_eq!(over_time([in_write_queue, sample(80, true)]), [0, 20, 100]);
    }
}

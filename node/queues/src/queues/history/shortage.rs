//! Decides how much queue history a node deletes when its disk is nearly full.
//!
//! The storage engine needs time to turn deleted data into free space. To avoid deleting more history than necessary,
//! space that is about to be freed counts as free. This allowance has a timeout, because retention can keep the engine
//! busy forever without freeing enough space.
use std::time::Duration;

use storage::engine::DiskUsage;

/// How long a node that is low on disk space postpones deleting queue history while the storage engine is reclaiming
/// space. The engine needs this time to measure how much its recent deletions will free.
const COUNT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node that is low on disk space counts deleted but not yet reclaimed data as free space. The timeout does
/// not apply while the storage engine is reclaiming enough to reach the free-space target by itself.
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(60);

/// One measurement of a disk that is nearly full.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub disk: DiskUsage,
    /// The bytes of deleted records that the replicas have not yet removed from the storage engine.
    pub unpurged: u64,
}

/// Returns how many bytes of history to delete so that the disk has `wanted_free` bytes free. `waited` is the time
/// since the shortage began, or since history was last deleted.
///
/// The result is the smaller of the amounts for two consecutive samples. One sample can miss a deletion, because a
/// deletion that waits in the write queue is counted by neither the replica nor the storage engine.
pub(super) fn bytes_to_delete(wanted_free: u64, samples: [Sample; 2], waited: Duration) -> u64 {
    let [earlier, later] = samples.map(|Sample { disk, unpurged }| {
        // On a large disk, the storage engine can need minutes to rewrite the files that contain deleted data. Deleting
        // history would not help, because that space would wait for the same rewrite.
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

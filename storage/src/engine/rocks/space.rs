//! Decides how much garbage is worth a rewrite, and how much of the free space the rewrite may use.
//! Invariant: a flush, a compaction and one step of each rewrite together fit into the free space.

/// A rewrite starts at this percentage of garbage. It then copies at most three bytes for each byte that it frees.
const GARBAGE_PERCENT: u64 = 25;
/// Above this percentage, garbage arrives faster than the rewrite removes it, so the rewrite takes no pauses.
const URGENT_PERCENT: u64 = 30;
/// The percentage of garbage that starts a rewrite when space is scarce.
const SCARCE_PERCENT: u64 = 3;
/// With ample space, garbage stays unless it would fill this many files.
const GARBAGE_FILES_MIN: u64 = 8;

/// The bytes of a set of files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Usage {
    pub(super) total: u64,
    /// The part of `total` that holds deleted values.
    pub(super) garbage: u64,
}

impl Usage {
    fn has_garbage(self, percent: u64) -> bool {
        self.garbage * 100 >= self.total * percent
    }
}

/// The state of the disk at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Space {
    /// The free bytes that remain when all memtables are flushed.
    pub(super) spare_bytes: u64,
    /// The most bytes of tables that the next compaction can write.
    pub(super) compaction_bytes: u64,
    /// The size of a blob file or a value log file.
    pub(super) file_bytes: u64,
    pub(super) is_scarce: bool,
    /// If the node is close to rejecting writes, the bytes that would end that danger.
    pub(super) relief_bytes: Option<u64>,
}

impl Space {
    pub(super) fn fits_compaction(self) -> bool {
        self.compaction_bytes <= self.spare_bytes / 4 * 3
    }

    /// The bytes that a rewrite may write before it deletes a file.
    pub(super) fn step_bytes(self) -> u64 {
        let reserved = if self.fits_compaction() { self.compaction_bytes } else { 0 };
        (self.spare_bytes - reserved) / 2
    }

    /// How much garbage a rewrite should free. `None` if no rewrite is worthwhile.
    pub(super) fn bytes_to_free(self, usage: Usage) -> Option<u64> {
        if self.is_scarce {
            let brings_relief = self.relief_bytes.is_some_and(|bytes| usage.garbage >= bytes);
            let is_worthwhile =
                usage.garbage >= self.file_bytes && (usage.has_garbage(SCARCE_PERCENT) || brings_relief);
            // The last twentieth is spread most thinly, and would cost the most copying.
            is_worthwhile.then_some(usage.garbage - usage.garbage / 20)
        } else {
            let is_worthwhile =
                usage.garbage >= GARBAGE_FILES_MIN * self.file_bytes && usage.has_garbage(GARBAGE_PERCENT);
            is_worthwhile.then_some(usage.garbage / 4)
        }
    }

    pub(super) fn is_urgent(self, usage: Usage) -> bool {
        self.is_scarce || usage.has_garbage(URGENT_PERCENT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AMPLE: Space =
        Space { spare_bytes: 1_000, compaction_bytes: 100, file_bytes: 10, is_scarce: false, relief_bytes: None };

    #[test]
    fn less_garbage_starts_a_rewrite_as_the_disk_fills() {
        let scarce = Space { is_scarce: true, ..AMPLE };
        let full = Space { relief_bytes: Some(100), ..scarce };
        let to_free =
            |garbage| [AMPLE, scarce, full].map(|space| space.bytes_to_free(Usage { total: 10_000, garbage }));

        assert_eq!(to_free(99), [None, None, None]);
        assert_eq!(to_free(100), [None, None, Some(95)]);
        assert_eq!(to_free(300), [None, Some(285), Some(285)]);
        assert_eq!(to_free(2_500), [Some(625), Some(2_375), Some(2_375)]);
        assert_eq!(AMPLE.bytes_to_free(Usage { total: 79, garbage: 79 }), None);
    }

    #[test]
    fn a_step_leaves_room_for_a_compaction_that_can_run() {
        assert_eq!((AMPLE.fits_compaction(), AMPLE.step_bytes()), (true, 450));
        let tight = Space { spare_bytes: 120, ..AMPLE };
        assert_eq!((tight.fits_compaction(), tight.step_bytes()), (false, 60));
    }
}

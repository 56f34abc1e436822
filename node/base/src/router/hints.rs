//! Where recent readers of one log stopped, so that their next read need not search from the sparse index.
//! Holds `HINTS_MAX` hints and evicts the least recently used, so a lagging reader keeps its hint.
use std::collections::BTreeMap;

const HINTS_MAX: usize = 64;

#[derive(Debug, Default)]
pub struct ReadHints {
    by_offset: BTreeMap<i64, Hint>,
    /// Counts uses.
    clock: u64,
}

#[derive(Clone, Copy, Debug)]
struct Hint {
    index: u64,
    used: u64,
}

impl ReadHints {
    /// Remembers that the entry at `index` begins with `offset`.
    pub fn remember(&mut self, offset: i64, index: u64) {
        self.clock += 1;
        self.by_offset.insert(offset, Hint { index, used: self.clock });
        if self.by_offset.len() > HINTS_MAX
            && let Some((oldest, _)) = self.by_offset.iter().min_by_key(|(_, hint)| hint.used)
        {
            let oldest = *oldest;
            self.by_offset.remove(&oldest);
        }
    }

    /// The nearest remembered (offset, index) at or below `offset`.
    pub fn recall(&mut self, offset: i64) -> Option<(i64, u64)> {
        self.clock += 1;
        let (offset, hint) = self.by_offset.range_mut(..=offset).next_back()?;
        hint.used = self.clock;
        Some((*offset, hint.index))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_far_behind_keeps_its_hint_beside_many_at_the_end() {
        let mut hints = ReadHints::default();
        let mut behind = 0;
        hints.remember(behind, 0);
        for read in 1..1_000 {
            let end = 1_000_000 + read * 10;
            hints.remember(end, end as u64 / 10);
            if read % 20 == 0 {
                assert_eq!(hints.recall(behind), Some((behind, behind as u64 / 10)), "after {read} reads at the end");
                behind += 10;
                hints.remember(behind, behind as u64 / 10);
            }
        }
        assert_eq!(hints.by_offset.len(), HINTS_MAX);
        assert_eq!(hints.recall(i64::MAX), Some((1_009_990, 100_999)));
        assert_eq!(hints.recall(-1), None);
    }
}

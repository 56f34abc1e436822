//! The leader's estimate of a replicated machine's size: the last measurement plus the commands admitted since. The
//! machine itself never reads it, because nodes of all versions must apply alike.
//! Invariant: never less than the machine's size once all proposed commands are applied.

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// The last measurement, if anything was ever measured.
    measured: Option<usize>,
    /// Whether no command was applied since the measurement.
    is_exact: bool,
    /// Admitted bytes that the measurement does not include.
    since: usize,
    /// Admitted bytes that are not applied yet, which a new measurement would miss.
    in_flight: usize,
}

impl Tally {
    /// Admits a command that adds at most `growth` bytes, or returns false if the machine could exceed `max`. Calls
    /// `measure` only when the estimate is missing, or is stale and leaves no room.
    pub fn admit(&mut self, growth: usize, max: usize, measure: impl FnOnce() -> usize) -> bool {
        if growth == 0 {
            return true;
        }
        let fits = |tally: &Self| tally.bytes().is_some_and(|bytes| bytes.saturating_add(growth) <= max);
        if !fits(self) && !self.is_exact {
            self.measured = Some(measure());
            self.since = self.in_flight;
            self.is_exact = true;
        }
        let is_admitted = fits(self);
        if is_admitted {
            self.since = self.since.saturating_add(growth);
            self.in_flight = self.in_flight.saturating_add(growth);
        }
        is_admitted
    }

    /// Call this when a command admitted for `growth` bytes is applied or lost.
    pub fn landed(&mut self, growth: usize) {
        self.in_flight = self.in_flight.saturating_sub(growth);
        self.is_exact = false;
    }

    /// Bytes that the machine holds at most; `None` before the first measurement.
    pub fn bytes(&self) -> Option<usize> {
        self.measured.map(|measured| measured.saturating_add(self.since))
    }
}

#[cfg(test)]
mod tests {
    use super::Tally;

    #[test]
    fn the_tally_measures_only_when_its_estimate_cannot_decide() {
        let mut tally = Tally::default();
        let unasked = || unreachable!("what is known decides");
        assert!(tally.admit(0, 0, unasked), "a command that adds nothing needs no room");
        assert!(tally.admit(30, 100, || 20));
        assert!(tally.admit(50, 100, unasked));
        assert!(!tally.admit(1, 100, unasked), "nothing was applied since the measurement");
        tally.landed(30);
        assert!(!tally.admit(10, 100, || 50), "50 are on their way");
        tally.landed(50);
        assert!(tally.admit(10, 100, || 60), "something was deleted");
        assert_eq!(tally.bytes(), Some(70));
    }
}

//! How many bytes a replicated machine holds, as its leader counts them beside it: what was measured, and what was let in since. The
//! machine itself never asks: nodes of all versions have to apply alike.
//! Invariant: never less than the machine holds once all that was proposed is applied.

/// See the file header.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// The last measurement, if anything was ever measured.
    measured: Option<usize>,
    /// Nothing has been applied since that.
    is_exact: bool,
    /// What was let in since, bytes.
    since: usize,
    /// What was let in and is not applied yet, so that a measurement does not see it.
    in_flight: usize,
}

impl Tally {
    /// Lets a command in that adds at most `growth` bytes to a machine that may hold `max`; false if there is no room. Measures the
    /// machine where what is known of it does not decide.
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

    /// A command that was let in for `growth` bytes is applied, or lost.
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
    fn measures_only_where_that_decides() {
        let mut tally = Tally::default();
        let unasked = || unreachable!("what is known decides");
        assert!(tally.admit(0, 0, unasked), "what does not grow needs no room");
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

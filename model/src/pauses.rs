//! The pauses between the attempts of a retry. Only computes them: the caller sleeps.

use std::time::Duration;

/// Pauses that double from a first to a longest one.
#[derive(Clone, Copy, Debug)]
pub struct Pauses {
    first: Duration,
    longest: Duration,
    taken: u32,
}

impl Pauses {
    pub const fn doubling(first: Duration, longest: Duration) -> Self {
        Self { first, longest, taken: 0 }
    }

    /// The pause after one more failed attempt.
    pub fn take(&mut self) -> Duration {
        let pause = self.first.saturating_mul(2_u32.saturating_pow(self.taken));
        self.taken = self.taken.saturating_add(1);
        pause.min(self.longest)
    }

    /// How many pauses were taken since the last reset.
    pub fn taken(&self) -> u32 {
        self.taken
    }

    pub const fn longest(&self) -> Duration {
        self.longest
    }

    /// Begins again with the first pause, after a success.
    pub fn reset(&mut self) {
        self.taken = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_longest_and_begin_again_after_a_reset() {
        let mut pauses = Pauses::doubling(Duration::from_millis(20), Duration::from_millis(100));
        let taken: Vec<u128> = (0..100).map(|_| pauses.take().as_millis()).collect();
        assert_eq!(taken[..3], [20, 40, 80]);
        assert_eq!(taken[3..], [100; 97]);

        pauses.reset();
        assert_eq!(pauses.take().as_millis(), 20);
    }
}

//! How fast a lag grows. A lag drops at every commit and rises in between, so two samples can show a fall while it
//! rises. The trend is therefore the slope of a line through all samples, in which recent ones weigh most.

use std::time::Duration;

/// The shortest time over which a trend is measured.
const SPAN_MIN: Duration = Duration::from_secs(5);
/// A sample loses half of its weight or more in this time. A lag that stays the same for so long is steady.
const MEMORY: Duration = Duration::from_secs(30);

/// A weighted least-squares line, kept as running sums. Times are seconds since the first sample.
#[derive(Clone, Copy, Default)]
pub(crate) struct Trend {
    span: Duration,
    unchanged: Duration,
    last_lag: i64,
    weight: f64,
    mean_time: f64,
    mean_lag: f64,
    variance: f64,
    covariance: f64,
}

impl Trend {
    pub(crate) fn new(lag: i64) -> Self {
        Self { last_lag: lag, weight: 1.0, mean_lag: lag as f64, ..Self::default() }
    }

    /// Adds a sample that was taken `elapsed` after the previous one.
    pub(crate) fn add(&mut self, elapsed: Duration, lag: i64) {
        self.span += elapsed;
        self.unchanged = if lag == self.last_lag { self.unchanged + elapsed } else { Duration::ZERO };
        self.last_lag = lag;

        let kept = MEMORY.div_duration_f64(MEMORY + elapsed);
        let time = self.span.as_secs_f64();
        let ahead = time - self.mean_time;
        self.weight = self.weight * kept + 1.0;
        self.mean_time += ahead / self.weight;
        self.mean_lag += (lag as f64 - self.mean_lag) / self.weight;
        self.variance = self.variance * kept + ahead * (time - self.mean_time);
        self.covariance = self.covariance * kept + ahead * (lag as f64 - self.mean_lag);
    }

    /// Records per second; `None` while the samples span too short a time.
    pub(crate) fn growth(&self) -> Option<f64> {
        if self.unchanged >= MEMORY {
            return Some(0.0);
        }
        (self.span >= SPAN_MIN).then(|| self.covariance / self.variance)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lag_that_rises_between_commits_keeps_its_sign() {
        // 100 records a second arrive, and a commit every 5 seconds takes 400 away.
        let lag = |second: i64| 100 * second - 400 * (second / 5);
        let mut trend = Trend::new(0);
        for second in (2..300).step_by(2) {
            trend.add(Duration::from_secs(2), lag(second));
            assert!(second < 20 || (15.0..25.0).contains(&trend.growth().unwrap()), "{second}: {:?}", trend.growth());
        }

        trend.add(Duration::from_secs(2), 0);
        trend.add(MEMORY, 0);
        assert_eq!(trend.growth(), Some(0.0));
    }

    #[test]
    fn two_samples_give_their_slope_once_they_are_far_enough_apart() {
        for (seconds, growth) in [(1, None), (10, Some(-8_640.0)), (86_400, Some(-1.0))] {
            let mut trend = Trend::new(86_400);
            trend.add(Duration::from_secs(seconds), 0);
            assert_eq!(trend.growth().map(f64::round), growth);
        }
    }
}

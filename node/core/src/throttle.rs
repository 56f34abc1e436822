//! Keeps a repeated event from flooding the log: a line at once, then one a minute with the count.
//! Remembers at most `SUBJECTS_MAX` subjects.
use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The minimum time between two lines about one subject.
const EVERY: Duration = Duration::from_secs(60);
/// Further subjects within a minute get no line.
const SUBJECTS_MAX: usize = 64;

/// When each subject was logged last.
#[derive(Default)]
pub struct Throttle(Mutex<BTreeMap<String, Logged>>);

struct Logged {
    at: Instant,
    events_since: u64,
}

impl Throttle {
    /// Counts an event. If a line about `subject` is due, returns the number of events since the last line.
    pub fn count(&self, subject: &str) -> Option<u64> {
        let mut subjects = self.0.lock();
        let now = Logged { at: Instant::now(), events_since: 0 };
        if let Some(logged) = subjects.get_mut(subject) {
            logged.events_since += 1;
            return (logged.at.elapsed() >= EVERY).then(|| std::mem::replace(logged, now).events_since);
        }
        subjects.retain(|_, logged| logged.at.elapsed() < EVERY);
        if subjects.len() >= SUBJECTS_MAX {
            return None;
        }
        subjects.insert(subject.to_owned(), now);
        Some(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_subject_is_logged_at_once_and_then_once_a_minute() {
        let throttle = Throttle::default();
        assert_eq!(["a", "a", "b", "a"].map(|subject| throttle.count(subject)), [Some(1), None, Some(1), None]);
        tokio::time::advance(EVERY).await;
        assert_eq!(throttle.count("a"), Some(3));
        assert_eq!((0..1_000).filter_map(|number| throttle.count(&number.to_string())).count(), SUBJECTS_MAX - 1);
    }
}

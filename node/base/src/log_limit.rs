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
pub struct LogLimit(Mutex<BTreeMap<String, Logged>>);

struct Logged {
    at: Instant,
    events_since: u64,
}

impl LogLimit {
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

    /// Like [`Self::count`], with a line for each `detail`. Clients choose details, so those may take only half of the
    /// room; further ones count as repeats of their subject.
    pub fn count_by_detail(&self, subject: &str, detail: &str) -> Option<u64> {
        let detailed = format!("{subject} {detail}");
        let has_room = {
            let subjects = self.0.lock();
            let recent = subjects.values().filter(|logged| logged.at.elapsed() < EVERY);
            subjects.contains_key(&detailed) || recent.count() < SUBJECTS_MAX / 2
        };
        self.count(if has_room { &detailed } else { subject })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_subject_is_logged_at_once_and_then_once_a_minute() {
        let limit = LogLimit::default();
        assert_eq!(["a", "a", "b", "a"].map(|subject| limit.count(subject)), [Some(1), None, Some(1), None]);
        tokio::time::advance(EVERY).await;
        assert_eq!(limit.count("a"), Some(3));
        assert_eq!((0..1_000).filter_map(|number| limit.count(&number.to_string())).count(), SUBJECTS_MAX - 1);
    }

    #[tokio::test(start_paused = true)]
    async fn each_detail_gets_a_line_and_many_crowd_out_no_other_subject() {
        let limit = LogLimit::default();
        assert_eq!(["x", "y", "x"].map(|detail| limit.count_by_detail("a", detail)), [Some(1), Some(1), None]);
        let lines = (0..1_000).filter_map(|number| limit.count_by_detail("a", &number.to_string())).count();
        assert_eq!(lines, SUBJECTS_MAX / 2 - 1);
        assert_eq!(limit.count_by_detail("b", "x"), Some(1));
    }
}

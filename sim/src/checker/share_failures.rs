//! S22: only a client's release, expired lock, closed session or dropped connection uses up a delivery in a share
//! group, and no restart or election does. A record dies only by a rejection or at the limit, and has one dead letter.

use std::time::Duration;

use super::share_holds::Holds;
use crate::history::History;
use crate::history::shares::DELIVERY_LIMIT;

pub fn check(history: &History) -> Vec<String> {
    let holds = Holds::of(history);
    let mut violations = Vec::new();
    for delivery in &holds.log.deliveries {
        let failures = holds.failures_max(delivery.place, delivery.at, Some(delivery));
        if !(1..=DELIVERY_LIMIT.min(failures + 1)).contains(&delivery.count) {
            violations.push(format!("{delivery:?}, after at most {failures} failures of clients"));
        }
    }

    let letters = &holds.groups.letters;
    for (position, place) in letters.iter().enumerate() {
        if letters[..position].contains(place) {
            violations.push(format!("{place} has a second dead letter"));
        } else if !holds.may_be_dead(*place, Duration::MAX) {
            violations.push(format!("{place} has a dead letter, though no clients have killed it"));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::{ShareSample, ms, photo};
    use crate::history::shares::{Outcome, Verdict};

    /// The first member gets a record, its node leads until `deposed_ms`, and the second gets the record at 5 s.
    fn counted_twice(deposed_ms: u64) -> ShareSample {
        let mut sample = ShareSample::default();
        sample.deliver(0, 0, 1, 1_000);
        sample.elect(deposed_ms);
        sample.deliver(1, 0, 2, 5_000);
        sample
    }

    #[test]
    fn a_lock_counts_only_if_it_runs_out_under_its_leader() {
        assert!(check(&counted_twice(4_000).history).is_empty());
        assert_eq!(check(&counted_twice(1_500).history).len(), 1);
    }

    #[test]
    fn a_release_counts_only_if_it_may_reach_the_leader() {
        let cases =
            [(1_200, Outcome::Unknown, 0), (1_200, Outcome::NotHeld(ms(1_300)), 1), (1_600, Outcome::Unknown, 1)];
        for (sent_ms, outcome, violations) in cases {
            let mut sample = counted_twice(1_500);
            sample.acknowledge(0, 0, Verdict::Release, sent_ms, outcome);
            assert_eq!(check(&sample.history).len(), violations, "{outcome:?} at {sent_ms}");
        }
    }

    #[test]
    fn a_lost_fetch_counts_only_for_the_records_that_it_can_meet() {
        let mut sample = ShareSample::default();
        sample.deliver(1, 0, 2, 5_000);
        let lost = &mut sample.groups().resizers.sessions[0];
        (lost.alive, lost.abandoned, lost.lost_fetch) = (ms(500), Some(ms(2_000)), [0].into());
        assert!(check(&sample.history).is_empty());
        sample.write(0, 4_000);
        assert_eq!(check(&sample.history).len(), 1);
    }

    #[test]
    fn a_dead_letter_without_a_cause_and_a_second_one_are_seen() {
        let mut sample = ShareSample::default();
        sample.deliver(0, 0, 1, 1_000);
        sample.groups().letters = vec![photo(0); 2];
        assert_eq!(check(&sample.history).len(), 2);
        sample.acknowledge(0, 0, Verdict::Reject, 1_100, Outcome::Unknown);
        assert_eq!(check(&sample.history).len(), 1);
    }
}

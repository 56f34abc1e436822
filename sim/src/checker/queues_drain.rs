//! L7: after healing, every publish is confirmed, and consumers that only acknowledge empty every queue within seconds.
//! The bound allows for the workload's retry delays of up to 0.8 s. A retry may be late by a leader that knows no
//! majority's time.

use std::time::Duration;

use crate::history::History;
use crate::history::queues::{Queues, Verdict};
use crate::plan::{GRACE, heal_time, workload_end};

/// How long after the last publish the queues must be empty.
const DRAIN: Duration = Duration::from_secs(6);

/// Queues that did not become empty, and publishers that were not confirmed.
pub fn check(history: &History) -> Vec<String> {
    let queues = &history.queues;
    if queues.kinds.is_empty() {
        return Vec::new();
    }
    let mut violations: Vec<String> = unconfirmed(queues).collect();
    let last = |number| queues.deliveries.iter().rev().find(|delivery| delivery.number == number);
    let waits_for_clock = |number: usize| {
        let Some(settled) = last(number).and_then(|delivery| delivery.settled) else { return false };
        let is_delayed = queues.kind(queues.publications[number].queue).is_some_and(|kind| kind.retry_ms.is_some());
        is_delayed && matches!(settled.verdict, Verdict::Failed) && queues.troubles.may_be_late(settled.sent)
    };

    // A message without a confirm may be the one that waits.
    let is_excused = || queues.open().all(waits_for_clock) && (0..queues.publications.len()).any(waits_for_clock);
    if queues.drained.is_none_or(|at| at > workload_end() + DRAIN) && !is_excused() {
        violations.push(format!("the queues were not empty by {:?}, but {:?}", workload_end() + DRAIN, queues.drained));
        violations.extend(queues.open().take(3).map(|number| match last(number) {
            Some(delivery) => format!("nobody is done with it: {}", queues.words(delivery)),
            None => format!("message {number} of {} was never delivered", queues.publications[number].queue),
        }));
    }
    violations
}

fn unconfirmed(queues: &Queues) -> impl Iterator<Item = String> + '_ {
    let numbered = queues.publications.iter().enumerate();
    let waiting = numbered.filter(|(_, one)| one.ended.is_none()).map(|(number, one)| (number, one.sent));
    let late = queues.unconfirmed.iter().copied().chain(waiting).filter(|(_, sent)| *sent >= heal_time() + GRACE);
    let queue = |number: usize| queues.publications[number].queue;
    late.map(move |(number, sent)| {
        format!("message {number} of {}, sent at {sent:?}, was not confirmed", queue(number))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::{QueueSample, at};
    use crate::history::queues::Outcome;

    #[test]
    fn queues_that_keep_something_are_seen() {
        let mut sample = QueueSample::default();
        sample.publish("strict", 1, Outcome::Confirmed);
        assert_eq!(check(&sample.history).len(), 2, "not empty, and why");
        sample.history.queues.drained = Some(workload_end());
        assert!(check(&sample.history).is_empty());
        let late = (heal_time() + GRACE).as_secs() + 1;
        sample.publish("strict", late, Outcome::Unknown);
        assert_eq!(check(&sample.history).len(), 1);
        sample.history.queues.drained = Some(workload_end() + 2 * DRAIN + at(0));
        assert_eq!(check(&sample.history).len(), 3);
    }
}

//! S10: no message expires before its time to live, and none is redelivered before its retry delay. The check allows
//! for a node's time to run a little fast, because clocks drift and jump, and for two leaders' clocks to differ.

use std::time::Duration;

use crate::history::History;
use crate::history::queues::{Delivery, Queues, Verdict};
use crate::plan::DEAD_LETTERS;

/// A node's time may run faster than the world's by one part in this many.
pub const FASTER_PART: u32 = 5;

/// Messages that were too early.
pub fn check(history: &History) -> Vec<String> {
    let queues = &history.queues;
    let messages = queues.by_message();
    let mut violations = Vec::new();
    for ((_, number), deliveries) in messages.iter().filter(|((queue, _), _)| *queue == DEAD_LETTERS) {
        violations.extend(deliveries.first().and_then(|first| expired_early(queues, *number, first)));
    }
    for ((queue, _), deliveries) in &messages {
        let Some((first, most)) = queues.kind(queue).and_then(|kind| kind.retry_ms) else { continue };
        let early = deliveries.iter().filter(|delivery| came_back_early(queues, deliveries, delivery, first, most));
        violations.extend(early.map(|delivery| format!("{}, too early", queues.words(delivery))));
    }
    violations
}

/// Reports a message that was dead-lettered as expired before its time to live.
fn expired_early(queues: &Queues, number: usize, delivery: &Delivery) -> Option<String> {
    let publication = queues.publications.get(number)?;
    let mut letters = queues.logs.get(DEAD_LETTERS)?.iter().filter(|letter| letter.number == number);
    letters.find(|letter| letter.death.as_deref() == Some("expired"))?;
    let rule = queues.kind(publication.queue)?.ttl_ms;
    let ttl = Duration::from_millis(rule.into_iter().chain(publication.ttl_ms).min()?);
    let age = delivery.at.saturating_sub(publication.sent);
    (at_most(queues, publication.sent, delivery.at) < ttl).then(|| {
        format!("message {number} of {} is dead at the age of {age:?}, its time is {ttl:?}", publication.queue)
    })
}

/// Whether a message was redelivered before the backoff after its last failure had passed.
fn came_back_early(queues: &Queues, deliveries: &[&Delivery], delivery: &Delivery, first_ms: u64, max_ms: u64) -> bool {
    let (mut failed, mut all_known) = (Vec::new(), true);
    for one in deliveries {
        let Some(settled) = one.settled.filter(|_| !std::ptr::eq(*one, delivery)) else { continue };
        if settled.verdict == Verdict::Failed && settled.sent <= delivery.at {
            failed.push(settled.sent);
            all_known &= settled.heard.is_some() && !queues.in_trouble(one, settled.sent, delivery.at);
        }
    }
    // The last failure is known only if these failures explain the whole count: a lost consumer also counts, but adds
    // no delay.
    let is_last = all_known && failed.len() == delivery.failures as usize;
    let Some(last) = failed.iter().max().filter(|_| is_last) else { return false };
    let wait = first_ms.saturating_mul(1 << (failed.len() - 1).min(32)).min(max_ms);
    at_most(queues, *last, delivery.at) < Duration::from_millis(wait)
}

/// The longest that this span may measure on the leaders' clocks.
fn at_most(queues: &Queues, from: Duration, until: Duration) -> Duration {
    let time = until.saturating_sub(from);
    (time + time / FASTER_PART).saturating_add(queues.troubles.may_be_early_by(from, until))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::{QueueSample, at, reading};
    use crate::fault::Fault;
    use crate::history::queues::Outcome;

    #[test]
    fn messages_that_come_too_early_are_seen() {
        let mut sample = QueueSample::default();
        let number = sample.publish("brief", 10, Outcome::Confirmed);
        let consumer = sample.consume(DEAD_LETTERS, 1);
        sample.log(DEAD_LETTERS, number, Some("expired"));
        sample.deliver(number, consumer, 12, 0);
        assert!(check(&sample.history).is_empty());
        sample.history.queues.deliveries[0].at = Duration::from_millis(11_200);
        assert_eq!(check(&sample.history).len(), 1);
        let mut sample = QueueSample::default();
        let number = sample.publish("patient", 1, Outcome::Confirmed);
        let consumer = sample.consume("patient", 1);
        let first = sample.deliver(number, consumer, 2, 0);
        sample.settle(first, Verdict::Failed, Some(3));
        let second = sample.deliver(number, consumer, 4, 1);
        assert!(check(&sample.history).is_empty());
        sample.history.queues.deliveries[second].at = Duration::from_millis(3_100);
        assert_eq!(check(&sample.history).len(), 1);
    }

    #[test]
    fn only_a_difference_within_the_tolerance_excuses_an_early_expiry() {
        for (ahead_ms, violations) in [(-1, 1), (-3_000, 0), (-3_600_000, 1)] {
            let mut sample = QueueSample::default();
            let number = sample.publish("brief", 10, Outcome::Confirmed);
            let consumer = sample.consume(DEAD_LETTERS, 1);
            sample.log(DEAD_LETTERS, number, Some("expired"));
            sample.deliver(number, consumer, 11, 0);

            let troubles = &mut sample.history.queues.troubles;
            troubles.note(at(10), &Fault::Kill { node: 2 });
            troubles.clocks.note(at(10), reading(2, ahead_ms, ahead_ms), true);
            troubles.clocks.note(at(11), reading(1, 0, 0), true);
            assert_eq!(check(&sample.history).len(), violations, "{ahead_ms}");
        }
    }

    #[test]
    fn a_redelivery_after_the_death_of_a_consumer_is_not_too_early() {
        let mut sample = QueueSample::default();
        let number = sample.publish("patient", 1, Outcome::Confirmed);
        let consumer = sample.consume("patient", 1);
        sample.deliver(number, consumer, 2, 0);
        let again = sample.deliver(number, consumer, 4, 1);
        sample.settle(again, Verdict::Failed, Some(4));
        assert!(check(&sample.history).is_empty(), "its first consumer died with it");
    }
}

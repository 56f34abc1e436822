//! S10: at most one delivery of a message lacks the redelivered flag. Its delivery count is at most the failures that
//! consumers sent, and at least those received by nodes that stayed healthy. With a delivery limit, a consumer that
//! ends without settling also counts as a failure.

use crate::history::History;
use crate::history::queues::{Delivery, Queues, Settled, Verdict};

/// Finds deliveries with a wrong flag or count.
pub fn check(history: &History) -> Vec<String> {
    let queues = &history.queues;
    let mut violations = Vec::new();
    for deliveries in queues.by_message().values() {
        let mut fresh = deliveries.iter().filter(|delivery| !delivery.redelivered);
        if let (Some(one), Some(other)) = (fresh.next(), fresh.next()) {
            violations.push(format!("{}, and unmarked again: {}", queues.words(one), queues.words(other)));
        }
        violations.extend(deliveries.iter().filter_map(|delivery| miscounted(queues, deliveries, delivery)));
    }
    violations
}

fn miscounted(queues: &Queues, deliveries: &[&Delivery], delivery: &Delivery) -> Option<String> {
    let failed =
        |one: &&&Delivery| settled(one).is_some_and(|said| said.verdict == Verdict::Failed && said.sent <= delivery.at);
    let failures: Vec<_> = deliveries.iter().filter(failed).collect();
    let known = |one: &&&&Delivery| {
        settled(one).is_some_and(|said| {
            let troubled = |one| queues.in_trouble(one, said.sent, delivery.at);
            said.heard.is_some_and(|at| at < delivery.at) && !troubled(one) && !troubled(delivery)
        })
    };
    let queue = queues.consumer(delivery).queue;
    let is_limited = queues.kind(queue).is_some_and(|kind| kind.failures_max.is_some());
    let lost = |one: &&&Delivery| {
        let is_over = one.settled.is_none() && one.consumer != delivery.consumer && one.at < delivery.at;
        let troubled = |who| queues.in_trouble(who, one.at, delivery.at);
        is_limited && is_over && !troubled(one) && !troubled(delivery)
    };
    let most = failures.len() + queues.losses_max(queue, delivery.at, Some(delivery.consumer));
    let least = failures.iter().filter(known).count() + deliveries.iter().filter(lost).count();
    let right = (least..=most).contains(&(delivery.failures as usize));
    (!right).then(|| format!("{}, between {least} and {most} are due", queues.words(delivery)))
}

fn settled(delivery: &Delivery) -> Option<Settled> {
    delivery.settled
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::QueueSample;
    use crate::history::queues::Outcome;

    #[test]
    fn wrong_counts_and_missing_marks_are_seen() {
        let mut sample = QueueSample::default();
        let number = sample.publish("plain", 1, Outcome::Confirmed);
        let consumer = sample.consume("plain", 1);
        let first = sample.deliver(number, consumer, 2, 0);
        sample.settle(first, Verdict::Failed, Some(3));
        let second = sample.deliver(number, consumer, 4, 1);
        assert!(check(&sample.history).is_empty());
        for wrong in [0, 2] {
            sample.history.queues.deliveries[second].failures = wrong;
            assert_eq!(check(&sample.history).len(), 1, "{wrong}");
        }
        sample.history.queues.deliveries[second].failures = 1;
        sample.history.queues.deliveries[second].redelivered = false;
        assert_eq!(check(&sample.history).len(), 1);
    }

    #[test]
    fn a_consumer_that_ended_without_a_word_has_failed_where_that_is_limited() {
        for (queue, right, wrong) in [("plain", 0, 1), ("strict", 1, 0)] {
            let mut sample = QueueSample::default();
            let number = sample.publish(queue, 1, Outcome::Confirmed);
            let (one, other) = (sample.consume(queue, 1), sample.consume(queue, 1));
            sample.deliver(number, one, 2, 0);
            let second = sample.deliver(number, other, 4, right);
            sample.history.queues.deliveries[second].redelivered = true;
            assert_eq!(check(&sample.history), Vec::<String>::new());
            sample.history.queues.deliveries[second].failures = wrong;
            assert_eq!(check(&sample.history).len(), 1, "{queue}");
        }
    }
}

//! S9: a message is dead-lettered at most once, and only if it was rejected, reached its delivery limit or expired. A
//! message whose rejection reached a node is dead-lettered, unless another delivery of it was acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::history::History;
use crate::history::queues::{Delivery, Logged, Queues, Verdict};
use crate::plan::DEAD_LETTERS;

/// Dead letters that are missing, doubled or without a reason.
pub fn check(history: &History) -> Vec<String> {
    let queues = &history.queues;
    let Some(dead_letters) = queues.logs.get(DEAD_LETTERS) else { return Vec::new() };
    let (mut violations, mut dead) = (Vec::new(), BTreeSet::new());
    let deliveries = queues.by_message();
    for letter in dead_letters {
        let number = letter.number;
        if !dead.insert(number) {
            violations.push(format!("message {number} is among the dead letters twice"));
        }
        let Some(publication) = queues.publications.get(number) else { continue };
        let of_message = deliveries.get(&(publication.queue, number)).map_or(&[][..], Vec::as_slice);
        violations.extend(without_cause(queues, letter, of_message));
    }
    violations.extend(missing(queues, &deliveries, &dead));
    violations
}

/// Reports a dead letter whose stated reason never occurred.
fn without_cause(queues: &Queues, letter: &Logged, of_message: &[&Delivery]) -> Option<String> {
    let publication = &queues.publications[letter.number];
    let kind = queues.kind(publication.queue)?;
    let said = |verdict| of_message.iter().filter(|delivery| says(delivery, verdict)).count();
    let grounds = match letter.death.as_deref() {
        Some("rejected") => said(Verdict::Rejected) > 0,
        Some("delivery_limit") => {
            let failures = said(Verdict::Failed) + queues.losses_max(publication.queue, Duration::MAX, None);
            kind.failures_max.is_some_and(|max| failures > max as usize)
        }
        Some("expired") => kind.ttl_ms.is_some() || publication.ttl_ms.is_some(),
        _ => false,
    };
    let number = letter.number;
    let queue = publication.queue;
    let death = &letter.death;
    let words: Vec<String> = of_message.iter().map(|delivery| queues.words(delivery)).collect();
    (!grounds).then(|| format!("message {number} of {queue} is dead by {death:?}, but {}", words.join(", ")))
}

/// Finds rejected messages that were neither dead-lettered nor acknowledged.
fn missing(
    queues: &Queues,
    deliveries: &BTreeMap<(&'static str, usize), Vec<&Delivery>>,
    dead: &BTreeSet<usize>,
) -> Vec<String> {
    let mut violations = Vec::new();
    for ((queue, number), of_message) in deliveries {
        let rejected = of_message.iter().find(|one| says(one, Verdict::Rejected) && is_heard(one));
        let over = dead.contains(number) || of_message.iter().any(|one| says(one, Verdict::Done));
        if let Some(rejected) = rejected.filter(|_| *queue != DEAD_LETTERS && !over) {
            violations.push(format!("{}, and is not among the dead letters", queues.words(rejected)));
        }
    }
    violations
}

fn says(delivery: &Delivery, verdict: Verdict) -> bool {
    delivery.settled.is_some_and(|settled| settled.verdict == verdict)
}

fn is_heard(delivery: &Delivery) -> bool {
    delivery.settled.is_some_and(|settled| settled.heard.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::QueueSample;
    use crate::history::queues::Outcome;

    #[test]
    fn lost_doubled_and_groundless_letters_are_seen() {
        let mut sample = QueueSample::default();
        let number = sample.publish("strict", 1, Outcome::Confirmed);
        let consumer = sample.consume("strict", 1);
        sample.log("strict", number, None);
        sample.history.queues.logs.entry(DEAD_LETTERS).or_default();
        let delivery = sample.deliver(number, consumer, 2, 0);
        sample.settle(delivery, Verdict::Rejected, Some(3));
        assert_eq!(check(&sample.history).len(), 1, "lost");
        sample.log(DEAD_LETTERS, number, Some("delivery_limit"));
        assert_eq!(check(&sample.history).len(), 1, "groundless");
        sample.history.queues.logs.insert(DEAD_LETTERS, Vec::new());
        sample.log(DEAD_LETTERS, number, Some("rejected"));
        assert!(check(&sample.history).is_empty());
        sample.log(DEAD_LETTERS, number, Some("rejected"));
        assert_eq!(check(&sample.history).len(), 1, "twice");
    }
}

//! S22: with `max_deliver: 1`, each confirmed message reaches the worker exactly once, however many of its pulls it
//! abandons. Only a pull that has no answer when its connection is lost may cost a message, which may have been sent.

use std::collections::BTreeSet;

use crate::history::History;
use crate::history::nats::TICKETS;

pub fn check(history: &History) -> Vec<String> {
    let nats = &history.nats;
    let Some(log) = nats.logs.get(TICKETS) else { return Vec::new() };
    let mut violations = Vec::new();
    let mut received = BTreeSet::new();
    for number in &nats.tickets {
        if !received.insert(*number) {
            violations.push(format!("message {number} of {TICKETS} is delivered twice"));
        }
    }

    let missing: Vec<usize> = log.confirmed().filter(|number| !received.contains(number)).collect();
    if missing.len() > nats.pulls_cut {
        let cut = nats.pulls_cut;
        violations
            .push(format!("the messages {missing:?} of {TICKETS} reach no worker, and only {cut} pulls were cut"));
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::at;

    #[test]
    fn a_message_that_comes_never_or_twice_is_seen() {
        let mut history = History::default();
        let log = history.nats.log(TICKETS);
        let number = log.send(0, at(1));
        log.entries[number].confirmed = Some(at(1));
        assert_eq!(check(&history).len(), 1);
        history.nats.pulls_cut = 1;
        assert!(check(&history).is_empty());

        history.nats.tickets = vec![number; 2];
        assert_eq!(check(&history).len(), 1);
    }
}

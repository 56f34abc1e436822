//! S9: a queue with a limit in bytes keeps the newest messages that fit. It holds more only around a fault, while a new
//! leader does not know yet what consumers hold.

use crate::history::History;
use crate::history::probes::{BYTES_MAX, Counted};

pub fn check(history: &History) -> Vec<String> {
    let mut violations = Vec::new();
    for Counted { from, at, bodies, count } in &history.queues.probes.counts {
        let fitting = (1..=bodies.len())
            .take_while(|newest| bodies.iter().rev().take(*newest).sum::<usize>() <= BYTES_MAX)
            .count();
        if *count < fitting || (*count > fitting && history.queues.troubles.none(*from, *at)) {
            violations
                .push(format!("at {at:?} a queue has {count} messages, and its limit has room for the last {fitting}"));
        }
    }
    violations
}

//! S22: of consumers that are created at once, one at most comes to exist where their filters overlap in a work queue,
//! or where `max_consumers` is 1. Those that may exist count apart: a filter that nothing matches has nothing pending.

use crate::history::History;

pub fn check(history: &History) -> Vec<String> {
    let limits = &history.nats.limits;
    let mut violations = Vec::new();
    if let Some((stream, count)) = limits.winners.iter().find(|(_, count)| *count > 1) {
        violations.push(format!("{stream} has {count} consumers that exclude each other"));
    }
    if let Some(pending) = limits.idle_pending.iter().find(|pending| **pending > 0) {
        violations.push(format!("a consumer whose filter matches nothing has {pending} messages pending"));
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::nats::PARCELS;

    #[test]
    fn two_winners_and_a_false_count_are_seen() {
        let mut history = History::default();
        history.nats.limits.winners.push((PARCELS, 1));
        history.nats.limits.idle_pending.push(0);
        assert!(check(&history).is_empty());

        history.nats.limits.winners.push((PARCELS, 2));
        history.nats.limits.idle_pending.push(3);
        assert_eq!(check(&history).len(), 2);
    }
}

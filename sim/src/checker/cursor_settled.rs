//! S22: once the acknowledgement of a Redis group or a NATS consumer is confirmed, no later request gets the entry,
//! whatever fails.

use crate::history::History;
use crate::history::streams::{Delivery, Log};

pub fn check(history: &History) -> Vec<String> {
    history.nats.logs.values().chain([&history.streams.stream]).flat_map(check_log).collect()
}

fn check_log(log: &Log) -> Vec<String> {
    let mut violations = Vec::new();
    for done in log.acknowledgements.iter().filter(|done| log.entries[done.number].ids.len() == 1) {
        let Some(confirmed) = done.confirmed else { continue };
        let is_again = |one: &&Delivery| one.number == done.number && one.group == done.group && one.asked > confirmed;
        violations.extend(log.deliveries.iter().find(is_again).map(|again| format!("{done:?}, but then {again:?}")));
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::{acknowledgement, delivery, stream};
    use crate::history::streams::{KEYED, LIMITED};

    #[test]
    fn a_delivery_after_a_confirmed_acknowledgement_is_seen() {
        let mut history = stream(1);
        history.streams.stream.acknowledgements.push(acknowledgement(LIMITED, 0, 5));
        history.streams.stream.deliveries = vec![delivery(LIMITED, 0, 4), delivery(KEYED, 0, 6)];
        assert!(check(&history).is_empty());
        history.streams.stream.deliveries.push(delivery(LIMITED, 0, 6));
        assert_eq!(check(&history).len(), 1);
        history.streams.stream.acknowledgements[0].confirmed = None;
        assert!(check(&history).is_empty(), "the acknowledgement may be lost");
    }
}

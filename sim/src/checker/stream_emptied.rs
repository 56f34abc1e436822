//! S21: after a trim of all entries is confirmed, no request gets an entry that was confirmed before the trim was sent.
//! The same holds within a group after a take that got nothing.

use crate::history::History;
use crate::history::streams::Delivery;

pub fn check(history: &History) -> Vec<String> {
    let log = &history.streams.scratch;
    let mut violations = Vec::new();
    for emptied in &history.streams.emptied {
        let is_missed = |one: &&Delivery| {
            let is_later = one.asked >= emptied.at && emptied.group.is_none_or(|group| group == one.group);
            is_later && log.entries[one.number].confirmed.is_some_and(|confirmed| confirmed <= emptied.asked)
        };
        violations.extend(log.deliveries.iter().find(is_missed).map(|one| format!("{emptied:?}, but then {one:?}")));
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::{at, delivery, stream};
    use crate::history::streams::{Emptied, KEYED, LIMITED};

    #[test]
    fn an_entry_that_a_trim_or_an_empty_take_has_missed_is_seen() {
        let mut history = History::default();
        history.streams.scratch = stream(4).streams.stream;
        history.streams.scratch.deliveries =
            vec![delivery(KEYED, 1, 2), delivery(KEYED, 3, 5), delivery(LIMITED, 1, 5)];
        history.streams.emptied.push(Emptied { group: Some(KEYED), asked: at(2), at: at(4) });
        assert!(check(&history).is_empty(), "an earlier request, a later entry, another group");

        history.streams.emptied.push(Emptied { group: Some(LIMITED), asked: at(2), at: at(4) });
        history.streams.emptied.push(Emptied { group: None, asked: at(2), at: at(4) });
        assert_eq!(check(&history).len(), 2);
    }
}

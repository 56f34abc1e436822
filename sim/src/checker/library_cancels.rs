//! S23: a pool of the library ends the handlers of a lost connection before it starts another of their keys. Nothing is
//! promised between pools or on one connection: a holder that the queue has given up may not know that yet.

use crate::history::History;
use crate::history::library::Call;

pub fn check(history: &History) -> Vec<String> {
    let library = &history.queues.library;
    let key = |call: &Call| library.log.entries[call.number].key;
    let mut violations = Vec::new();
    for (place, old) in library.calls.iter().enumerate() {
        let overlaps = |new: &&Call| {
            let is_running = old.until.is_none_or(|until| until > new.from);
            is_running && new.pool == old.pool && new.connection > old.connection && key(new) == key(old)
        };
        let overlapping = library.calls[place + 1..].iter().find(overlaps);
        violations.extend(overlapping.map(|new| format!("{new:?} began beside {old:?}, which has the same key")));
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::at;

    #[test]
    fn a_handler_that_outlives_its_connection_is_seen() {
        let mut history = History::default();
        let number = history.queues.library.log.send(0, at(0));
        let old = Call { pool: 0, connection: 1, number, from: at(1), until: Some(at(5)) };
        for (pool, connection, from, violations) in [(0, 2, 4, 1), (0, 2, 5, 0), (0, 1, 4, 0), (1, 2, 4, 0)] {
            history.queues.library.calls = vec![old, Call { pool, connection, number, from: at(from), until: None }];
            assert_eq!(check(&history).len(), violations);
        }
    }
}

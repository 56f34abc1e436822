//! S22: a command changes no other cursor, and no successor of its cursor. While groups are destroyed and made beside
//! them, the lasting groups exist at every node, and a new group has no consumer of the one whose number it takes.

use crate::history::History;
use crate::history::streams::{KEYED, LIMITED};

pub fn check(history: &History) -> Vec<String> {
    let streams = &history.streams;
    let is_missing =
        |error: &&String| error.starts_with("NOGROUP") && (error.contains(LIMITED) || error.contains(KEYED));
    let strays = streams.strays.iter().map(|at| format!("at {at:?} a new group has a consumer of a destroyed one"));
    streams.errors.iter().filter(is_missing).cloned().chain(strays).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::at;

    #[test]
    fn a_missing_group_and_a_stray_consumer_are_seen() {
        let mut history = History::default();
        let missing = |group| format!("NOGROUP No such key 'events' or consumer group '{group}'");
        history.streams.errors.insert(missing("odd"));
        assert!(check(&history).is_empty());
        history.streams.errors.insert(missing(KEYED));
        history.streams.strays.push(at(1));
        assert_eq!(check(&history).len(), 2);
    }
}

//! S22: a reader gets the messages of its filter in order, without a gap and without a repeat, whichever node leads.

use std::collections::BTreeSet;

use crate::history::History;
use crate::history::nats::{ARCHIVE, READ_KEY};

pub fn check(history: &History) -> Vec<String> {
    let read = &history.nats.read;
    let Some((log, last)) = history.nats.logs.get(ARCHIVE).zip(read.last()) else { return Vec::new() };

    let mut violations = Vec::new();
    if let Some(pair) = read.windows(2).find(|pair| pair[0] >= pair[1]) {
        violations.push(format!("the reader gets sequence {} after {}", pair[1], pair[0]));
    }
    let got: BTreeSet<u64> = read.iter().copied().collect();
    let mut wanted = log.entries.iter().filter(|entry| entry.key == READ_KEY).flat_map(|entry| &entry.ids);
    if let Some(id) = wanted.find(|id| id.seq < *last && !got.contains(&id.seq)) {
        violations.push(format!("the reader has come to sequence {last} without {}", id.seq));
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::nats;

    #[test]
    fn a_gap_and_a_repeat_are_seen() {
        for (read, violations) in [(vec![2, 4], 0), (vec![4], 1), (vec![2, 2], 1)] {
            let mut history = nats();
            history.nats.read.clone_from(&read);
            assert_eq!(check(&history).len(), violations, "{read:?}");
        }
    }
}

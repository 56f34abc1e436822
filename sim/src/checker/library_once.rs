//! S9: a queue with `dedup` stores a job once, however often the library sends it again.

use std::collections::BTreeSet;

use crate::history::History;

pub fn check(history: &History) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let repeated = history.queues.library.stored.iter().filter(|number| !seen.insert(**number));
    repeated.map(|number| format!("job {number} of the library is stored again")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_copy_is_seen() {
        let mut history = History::default();
        history.queues.library.stored = vec![0, 1, 0];
        assert_eq!(check(&history).len(), 1);
    }
}

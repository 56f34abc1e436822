//! L16: a rate only delays. After healing, each client under a quota finishes its round of writes, and reads every
//! message that was confirmed to it, in about twice the time that its rate requires.

use std::collections::BTreeSet;

use crate::history::History;

pub fn check(history: &History) -> Vec<String> {
    let words = |(protocol, unread): (&&str, &BTreeSet<usize>)| {
        format!("the client of {protocol} starves or has lost messages; it has yet to read {unread:?}")
    };
    history.streams.quotas.unfinished.iter().map(words).collect()
}

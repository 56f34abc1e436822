//! L10: after healing, every confirmed entry reaches the reader, and each group acknowledges or dead-letters it, unless
//! a limit or a removal deleted it. A group that nobody reads holds up neither the writers nor the stream's limit.

use std::time::Duration;

use crate::history::History;
use crate::history::streams::{KEYED, LENGTH_MAX, LIMITED, READER};

pub fn check(history: &History) -> Vec<String> {
    let streams = &history.streams;
    let (log, queue) = (&streams.stream, &streams.queue);
    let mut violations = Vec::new();
    match streams.remaining.as_ref().map(Vec::len) {
        None if streams.is_played => violations.push("the stream cannot be made, written or read".to_owned()),
        Some(length) if log.spared.is_some() && length > LENGTH_MAX => {
            violations.push(format!("the stream keeps {length} entries in spite of its limit"));
        }
        _ => {}
    }

    for group in [READER, LIMITED, KEYED] {
        let is_over = |number: usize| match group {
            READER => log.deliveries.iter().any(|read| read.number == number && read.group == READER),
            _ => log.is_done(group, number, Duration::MAX) || (group == LIMITED && streams.dead.contains(&number)),
        };
        let open = log.confirmed().find(|number| !is_over(*number) && !log.may_be_gone(*number, Duration::MAX));
        violations
            .extend(open.map(|number| format!("{group} has not finished entry {number}: {:?}", log.entries[number])));
    }

    let open = queue.confirmed().find(|number| !queue.is_done(KEYED, *number, Duration::MAX));
    violations.extend(open.map(|number| format!("message {number} of the ordered queue is not acknowledged")));
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::{acknowledgement, delivery, stream};

    #[test]
    fn an_entry_that_a_group_never_finishes_is_seen() {
        let mut history = stream(1);
        assert_eq!(check(&history).len(), 3);
        history.streams.stream.deliveries.push(delivery(READER, 0, 1));
        history.streams.stream.acknowledgements.push(acknowledgement(KEYED, 0, 2));
        history.streams.dead.push(0);
        assert!(check(&history).is_empty());
        history.streams.remaining = None;
        assert_eq!(check(&history).len(), 1, "the writers never end");
    }

    #[test]
    fn a_limit_that_deletes_nothing_is_seen() {
        for (length, violations) in [(LENGTH_MAX, 0), (LENGTH_MAX + 1, 1)] {
            let mut history = stream(length);
            history.streams.stream.spared = Some(0);
            assert_eq!(check(&history).len(), violations);
        }
    }
}

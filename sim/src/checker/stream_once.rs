//! S21: a confirmed entry is stored once and stays until a limit or a removal deletes it, though gateways resend it and
//! clients do with IDMP. An entry whose id was rejected is not stored, and a dead entry has one dead letter.
//! A client's repeat, and a resend whose first copy is deleted, are known by a key that expires. They may be stored
//! again only once half of the clocks are wrong.

use std::time::Duration;

use crate::history::History;
use crate::history::streams::Log;

pub fn check(history: &History) -> Vec<String> {
    let (streams, log) = (&history.streams, &history.streams.stream);
    let mut violations = Vec::new();
    for of_stream in [log, &streams.tasks] {
        for (number, entry) in of_stream.entries.iter().enumerate() {
            if entry.ids.len() > usize::from(entry.refused.is_none()) && !may_double(history, of_stream, number) {
                violations.push(format!("entry {number} is stored too often: {entry:?}"));
            }
        }
    }

    for (number, entry) in log.entries.iter().enumerate() {
        let is_lost = streams.remaining.as_ref().is_some_and(|remaining| !remaining.contains(&number));
        if entry.confirmed.is_some() && is_lost && !log.may_be_gone(number, Duration::MAX) {
            violations.push(format!("entry {number} is lost: {entry:?}"));
        }

        let letters = streams.dead.iter().filter(|dead| **dead == number).count();
        if letters > 1 && !may_double(history, log, number) {
            violations.push(format!("entry {number} has {letters} dead letters"));
        }
    }
    violations
}

fn may_double(history: &History, log: &Log, number: usize) -> bool {
    let entry = &log.entries[number];
    let answered = entry.confirmed.or(entry.refused).unwrap_or(Duration::MAX);
    let needs_key = entry.is_repeated || log.may_be_gone(number, answered);
    needs_key && history.queues.troubles.clocks.are_half_wrong(answered)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::{at, id, stream};
    use crate::history::clocks::Reading;

    #[test]
    fn doubled_lost_and_rejected_entries_are_seen() {
        let mut history = stream(4);
        history.streams.dead = vec![3];
        assert!(check(&history).is_empty());

        history.streams.stream.entries[0].ids.insert(id(9));
        history.streams.stream.entries[1].refused = Some(at(1));
        history.streams.remaining = Some(vec![0, 1, 3]);
        history.streams.dead.push(3);
        assert_eq!(check(&history).len(), 4);

        history.streams.stream.entries[2].removed = Some(at(8));
        assert_eq!(check(&history).len(), 3, "a removed entry is not lost");
    }

    #[test]
    fn neither_a_deleted_first_copy_nor_one_wrong_clock_excuses_a_second_copy() {
        let mut history = stream(2);
        let entries = &mut history.streams.stream.entries;
        entries[0].removed = Some(at(0));
        entries[0].ids.insert(id(8));
        entries[1].is_repeated = true;
        entries[1].ids.insert(id(9));

        let wrong = |node| Reading { node, machine_ms: 3_600_000, own_ms: 3_600_000, ..Reading::default() };
        history.queues.troubles.clocks.note(at(0), wrong(1), true);
        assert_eq!(check(&history).len(), 2);
        history.queues.troubles.clocks.note(at(0), wrong(2), true);
        assert!(check(&history).is_empty());
    }
}

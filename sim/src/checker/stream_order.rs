//! S21: an entry that is sent after another's confirm gets a greater id, whatever the clocks do. A reader gets each
//! retained entry once, in the order of the ids.

use model::stream::Id;

use crate::history::History;
use crate::history::streams::READER;

pub fn check(history: &History) -> Vec<String> {
    let log = &history.streams.stream;
    let mut violations = Vec::new();
    let mut ids: Vec<(Id, usize)> = log.ids().collect();
    ids.sort_unstable();
    for (place, (id, number)) in ids.iter().enumerate() {
        let sent = log.entries[*number].sent;
        let is_wrong = |(other_id, other): &&(Id, usize)| other_id == id || log.entries[*other].is_stored_by(sent);
        if let Some((other_id, other)) = ids[place + 1..].iter().find(is_wrong) {
            violations.push(format!("entry {number} has the id {id}, though entry {other} had {other_id}"));
            break;
        }
    }

    let mut last = Id::ZERO;
    for read in log.deliveries.iter().filter(|delivery| delivery.group == READER) {
        let is_passed = |(id, number): &(Id, usize)| last < *id && *id < read.id && !log.may_be_gone(*number, read.at);
        if read.id <= last || ids.iter().any(is_passed) {
            violations.push(format!("{read:?} does not follow {last}"));
        }
        last = read.id;
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::{at, delivery, stream};

    #[test]
    fn a_gap_a_repetition_and_an_id_that_goes_back_are_seen() {
        let mut history = stream(3);
        history.streams.stream.deliveries = vec![delivery(READER, 0, 5), delivery(READER, 2, 6)];
        assert_eq!(check(&history).len(), 1, "a gap");
        history.streams.stream.entries[1].removed = Some(at(4));
        assert!(check(&history).is_empty());

        history.streams.stream.deliveries.push(delivery(READER, 2, 7));
        assert_eq!(check(&history).len(), 1, "a repetition");
        history.streams.stream.entries[0].sent = at(3);
        assert_eq!(check(&history).len(), 2, "the last entry has the least id");
    }
}

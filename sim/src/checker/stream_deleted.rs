//! S21: a Kafka consumer gets no entry whose deletion was acknowledged. It gets the other entries, and reaches the end.

use crate::history::History;

pub fn check(history: &History) -> Vec<String> {
    let log = &history.streams.stream;
    let Some(fetched) = &log.fetched else { return Vec::new() };
    if let Some(offset) = fetched.stalled_at {
        return vec![format!("a Kafka consumer cannot pass offset {offset}")];
    }

    let mut violations = Vec::new();
    for number in &fetched.numbers {
        let entry = &log.entries[*number];
        // A deletion names one id, and spares a second copy.
        if entry.is_deleted && entry.ids.len() == 1 {
            violations.push(format!("a Kafka consumer has read the deleted entry {number}: {entry:?}"));
        }
    }
    for number in history.streams.remaining.iter().flatten() {
        if !fetched.numbers.contains(number) && !log.may_be_gone(*number, fetched.at) {
            violations.push(format!("a Kafka consumer has missed entry {number}: {:?}", log.entries[*number]));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::{at, stream};
    use crate::history::streams::Fetched;

    #[test]
    fn a_deleted_entry_a_missed_entry_and_a_stall_are_seen() {
        let violations = |numbers: &[usize], stalled_at| {
            let mut history = stream(3);
            history.streams.remaining = Some(vec![0, 2]);
            history.streams.stream.entries[1].is_deleted = true;
            history.streams.stream.fetched = Some(Fetched { at: at(9), numbers: numbers.to_vec(), stalled_at });
            check(&history).len()
        };
        assert_eq!(violations(&[0, 2], None), 0);
        assert_eq!(violations(&[0, 1, 2], None), 1);
        assert_eq!(violations(&[0], None), 1);
        assert_eq!(violations(&[0, 2], Some(3)), 1);
    }
}

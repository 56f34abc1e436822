//! S27: the copier's offsets commit with its records. At the end of a run and in each whole backup, an input below the
//! committed offset has exactly one output, and any other has none.

use crate::history::History;
use crate::history::transactions::RecordId;
use crate::plan::ORDERS;

pub fn check(history: &History) -> Vec<String> {
    let transactions = &history.groups.transactions;
    let mut violations = Vec::new();
    for (reader, reading) in &transactions.readings {
        let Some(committed) = reading.offset else { continue };
        for input in reading.records.iter().filter(|id| transactions.record(**id).topic == ORDERS) {
            let offsets = &transactions.record(*input).offsets;
            let is_output = |id: &&RecordId| transactions.record(**id).input == Some(*input);
            let outputs: Vec<&RecordId> = reading.records.iter().filter(is_output).collect();
            if outputs.len() != usize::from(offsets.iter().any(|offset| *offset < committed)) {
                let words = format!("{reader:?} has the committed offset {committed}, and the outputs {outputs:?}");
                violations.push(format!("{words} of {input:?} at {offsets:?}"));
                break;
            }
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::TransactionSample;
    use crate::history::transactions::Reader;
    use crate::plan::RECEIPTS;

    #[test]
    fn a_missing_a_second_and_an_early_output_are_seen() {
        for (committed, outputs, violations) in [(0, 0, 0), (1, 1, 0), (1, 0, 1), (1, 2, 1), (0, 1, 1)] {
            let mut sample = TransactionSample::default();
            let inputs = sample.write(&[ORDERS], Some(1));
            sample.see(Reader::Replay, &inputs, 2);
            for _ in 0..outputs {
                let ids = sample.write(&[RECEIPTS], Some(1));
                sample.history.groups.transactions.all[ids[0].transaction].records[0].input = Some(inputs[0]);
                sample.see(Reader::Replay, &ids, 2);
            }
            sample.history.groups.transactions.end(committed);
            assert_eq!(check(&sample.history).len(), violations, "{outputs} outputs at {committed}");
        }
    }
}

//! S27: no reader gets a marker, or a record of a transaction whose producer has not asked for the commit: one that is
//! open, aborted, abandoned or fenced. A fenced producer gets no confirmation. A restore leaves no transaction open,
//! since a producer that outlives it could commit a part of one.

use crate::history::History;
use crate::history::transactions::Proof;

pub fn check(history: &History) -> Vec<String> {
    let transactions = &history.groups.transactions;
    let mut violations = transactions.strays.clone();
    for (number, transaction) in transactions.all.iter().enumerate() {
        let Some(Proof { at, reader }) = transaction.committed else { continue };
        if transaction.may_commit.is_none_or(|asked| asked > at) {
            let sign = reader.map_or("is confirmed".to_owned(), |reader| format!("reaches {reader:?}"));
            violations.push(format!("transaction {number} of {} {sign} at {at:?}: {transaction:?}", transaction.id));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::{TransactionSample, at};
    use crate::history::transactions::Reader;
    use crate::plan::{ORDERS, SHIPMENTS};

    #[test]
    fn a_record_that_is_read_before_its_commit_is_asked_for_is_seen() {
        for (asked, violations) in [(Some(1), 0), (Some(3), 1), (None, 1)] {
            let mut sample = TransactionSample::default();
            let ids = sample.write(&[ORDERS], asked);
            sample.see(Reader::Cursor, &ids, 2);
            assert_eq!(check(&sample.history).len(), violations, "asked at {asked:?}");
        }
    }

    #[test]
    fn a_record_of_another_topic_or_size_is_seen() {
        let mut sample = TransactionSample::default();
        sample.write(&[ORDERS], Some(1));
        for (topic, value) in [(ORDERS, "0:0:1:"), (SHIPMENTS, "0:0:1:"), (ORDERS, "0:0:2:"), (ORDERS, "\0\0")] {
            sample.history.groups.transactions.see(at(2), Reader::Replay, topic, None, value.as_bytes());
        }
        assert_eq!(check(&sample.history).len(), 3);
    }
}

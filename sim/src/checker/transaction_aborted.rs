//! S27: no reader gets a marker, or a record of a transaction whose producer has not asked for the commit: one that is
//! open, aborted, abandoned or fenced. A fenced producer gets no confirmation. A restore leaves no transaction open,
//! since a producer that outlives it could commit a part of one. A share group with `read_committed` is a reader.

use crate::history::History;
use crate::history::shares::ABORTED;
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

    let groups = &history.groups.share_groups;
    for delivery in groups.resizers.deliveries.iter().filter(|_| groups.reads_committed) {
        if delivery.value.as_ref().is_some_and(|value| value.ends_with(ABORTED)) {
            violations.push(format!("{delivery:?}, to a share group that reads only committed records"));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::{ShareSample, TransactionSample, at};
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
    fn an_aborted_record_in_a_share_group_is_seen_at_one_isolation_level() {
        let mut sample = ShareSample::default();
        sample.deliver(0, 0, 1, 1_000);
        sample.groups().resizers.deliveries[0].value = Some(ABORTED.to_owned());
        assert!(check(&sample.history).is_empty());
        sample.groups().reads_committed = true;
        assert_eq!(check(&sample.history).len(), 1);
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

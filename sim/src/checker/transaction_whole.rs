//! S27: each reader gets all of a committed transaction that is in its topics, and each record has one offset. A
//! transaction is committed once its producer is told so, or any reader gets a record of it. A whole backup has those
//! that were committed before it began, and of any other all or nothing. Only a later record of its key replaces one.

use std::time::Duration;

use crate::history::History;
use crate::history::transactions::{Reader, Reading, RecordId, Transactions};

pub fn check(history: &History) -> Vec<String> {
    let transactions = &history.groups.transactions;
    let mut violations = Vec::new();
    for (reader, reading) in &transactions.readings {
        let as_of = match reader {
            Reader::Backup(began) | Reader::Point { began, .. } => *began,
            _ if transactions.have_ended => Duration::MAX,
            _ => continue,
        };
        if let Some(id) = first_missing(transactions, *reader, reading, as_of) {
            violations.push(format!("{reader:?} lacks {id:?} of {:?}", transactions.all[id.transaction]));
        }
    }

    let is_doubled = |number: &usize| transactions.all[*number].records.iter().any(|record| record.offsets.len() > 1);
    if let Some(number) = (0..transactions.all.len()).find(is_doubled) {
        violations.push(format!("transaction {number} has a record twice: {:?}", transactions.all[number]));
    }
    violations
}

fn first_missing(transactions: &Transactions, reader: Reader, reading: &Reading, as_of: Duration) -> Option<RecordId> {
    for (number, transaction) in transactions.all.iter().enumerate() {
        let mut ids = (0..transaction.records.len()).map(|index| RecordId { transaction: number, index });
        let is_seen = |id: RecordId| reading.records.contains(&id);
        let is_due = transaction.committed.is_some_and(|proof| proof.at <= as_of) || ids.clone().any(is_seen);
        let is_missing = |id: &RecordId| {
            let is_wanted = reader.topics().contains(&transactions.record(*id).topic);
            is_due && is_wanted && !is_seen(*id) && !is_replaced(transactions, reading, *id)
        };
        if let Some(id) = ids.find(is_missing) {
            return Some(id);
        }
    }
    None
}

fn is_replaced(transactions: &Transactions, reading: &Reading, id: RecordId) -> bool {
    let key = transactions.key(id);
    let offset = |id: RecordId| transactions.record(id).offsets.first();
    key.is_some() && reading.records.iter().any(|other| offset(*other) > offset(id) && transactions.key(*other) == key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::sample::{TransactionSample, at};
    use crate::plan::{BALANCES, ORDERS, SHIPMENTS};

    #[test]
    fn what_one_reader_gets_of_an_unconfirmed_transaction_the_others_must_get() {
        let mut sample = TransactionSample::default();
        let ids = sample.write(&[ORDERS, SHIPMENTS], Some(1));
        sample.history.groups.transactions.end(0);
        assert!(check(&sample.history).is_empty());

        sample.see(Reader::Queue, &ids[1..], 2);
        assert_eq!(check(&sample.history).len(), 3);
        sample.see(Reader::Replay, &ids, 2);
        sample.see(Reader::Follower, &ids[..1], 2);
        sample.see(Reader::Cursor, &ids[..1], 2);
        assert!(check(&sample.history).is_empty());

        sample.history.groups.transactions.place(ids[0], 9);
        assert_eq!(check(&sample.history).len(), 1, "a record has two offsets");
    }

    #[test]
    fn a_backup_may_lack_only_the_whole_of_a_later_transaction() {
        for (began, restored, violations) in [(1, 0, 0), (1, 1, 1), (1, 2, 0), (3, 0, 1)] {
            let mut sample = TransactionSample::default();
            let ids = sample.write(&[ORDERS, SHIPMENTS], Some(1));
            sample.see(Reader::Queue, &ids[1..], 2);
            sample.see(Reader::Backup(at(began)), &ids[..restored], 4);
            assert_eq!(check(&sample.history).len(), violations, "{restored} records as of {began}");
        }
    }

    #[test]
    fn only_a_later_record_that_the_reader_gets_replaces_one() {
        for (kept, violations) in [(0, 1), (1, 0)] {
            let mut sample = TransactionSample::default();
            let ids = sample.write(&[BALANCES, BALANCES], Some(1));
            sample.write(&[BALANCES], None);
            sample.see(Reader::Backup(at(3)), &[ids[kept]], 4);
            assert_eq!(check(&sample.history).len(), violations, "record {kept} is kept");
        }
    }
}

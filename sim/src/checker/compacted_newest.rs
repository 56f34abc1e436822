//! S4 for a compacted topic, as Kafka promises: an acknowledged record may be missing only if the log has a newer one
//! for its key, it was deleted on request, or it is a tombstone older than `delete.retention.ms`. A reader that
//! followed the topic ends with the same values as a new reader.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::history::{History, Partition};
use crate::plan::TOMBSTONE_MS;

/// Every acknowledged record is there, or replaced by a newer one.
pub fn check(history: &History) -> Vec<String> {
    let table = &history.table;
    let mut newest: BTreeMap<(Partition, &str), i64> = BTreeMap::new();
    let acknowledged = table.acknowledged.iter().map(|(place, (entry, _))| (place, entry));
    for (place, entry) in acknowledged.chain(&table.found) {
        let offset = newest.entry((place.partition, &entry.key)).or_insert(place.offset);
        *offset = place.offset.max(*offset);
    }
    let clocks = &history.queues.troubles.clocks;
    let start = |partition: &Partition| history.deleted.get(partition).map_or(0, |deleted| deleted.asked);
    let mut violations = Vec::new();
    for (place, (entry, at)) in table.acknowledged.iter().filter(|(place, _)| place.offset >= start(&place.partition)) {
        let replaced = newest[&(place.partition, entry.key.as_str())] > place.offset;
        let deleted = table.unknown.iter().any(|(partition, key)| (*partition, key) == (place.partition, &entry.key));
        let age = history.elapsed().saturating_sub(*at);
        // The difference also covers a single leader whose time runs fast.
        let is_old = || age + clocks.difference(*at, history.elapsed()) >= Duration::from_millis(TOMBSTONE_MS);
        let expired = entry.number.is_none() && (is_old() || clocks.are_half_wrong(Duration::MAX));
        if !table.found.contains_key(place) && !replaced && !deleted && !expired {
            violations
                .push(format!("{entry:?}, acknowledged at {place} {age:?} before the end, is gone and the newest"));
        }
    }
    let mut found: BTreeMap<(Partition, &String), (i64, Option<u64>)> = BTreeMap::new();
    found.extend(table.found.iter().map(|(at, entry)| ((at.partition, &entry.key), (at.offset, entry.number))));
    let followed = table.followed.iter().filter(|((partition, _), (offset, _))| *offset >= start(partition));
    for ((partition, key), (offset, number)) in followed {
        let there = found.get(&(*partition, key)).copied();
        if there != Some((*offset, *number)) && (number.is_some() || there.is_some()) {
            violations.push(format!("{key} of {partition} is {number:?} at {offset} to who followed, now {there:?}"));
        }
    }
    for ((partition, key), there) in found.into_iter().filter(|(_, (_, number))| number.is_some()) {
        if !table.followed.contains_key(&(partition, key.clone())) {
            violations.push(format!("{key} of {partition} is {there:?}, and who followed never had it"));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::table::Entry;
    use crate::history::{Deleted, Place};

    const PARTITION: Partition = Partition { topic: "table", index: 0 };

    fn history(records: &[(&str, Option<u64>, bool)]) -> History {
        let mut history = History::default();
        history.tell(Duration::from_secs(60), "it is late");
        for (offset, (key, number, found)) in (0..).zip(records) {
            let (place, entry) =
                (Place { partition: PARTITION, offset }, Entry { key: (*key).to_owned(), number: *number });
            history.table.acknowledged.insert(place, (entry.clone(), Duration::from_secs(50)));
            history.table.followed.insert((PARTITION, entry.key.clone()), (offset, *number));
            if *found {
                history.table.found.insert(place, entry);
            }
        }
        history
    }

    #[test]
    fn only_a_replaced_record_or_an_old_tombstone_may_be_gone() {
        assert!(check(&history(&[("a", Some(1), false), ("b", Some(2), true), ("a", Some(3), true)])).is_empty());
        assert_eq!(check(&history(&[("a", Some(1), true), ("a", Some(3), false)])).len(), 2);
        assert_eq!(check(&history(&[("a", Some(1), false)])).len(), 2);
        let mut deleted = history(&[("a", Some(1), false), ("a", None, false)]);
        assert!(check(&deleted).is_empty());
        deleted.table.acknowledged.values_mut().for_each(|(_, at)| *at = Duration::from_secs(58));
        assert_eq!(check(&deleted).len(), 1, "too early");
        deleted.table.unknown.push((PARTITION, "a".to_owned()));
        assert!(check(&deleted).is_empty());
    }

    #[test]
    fn a_deletion_does_not_excuse_a_missing_record_beyond_it() {
        let mut history = history(&[("a", Some(1), false), ("b", Some(2), false)]);
        history.deleted.insert(PARTITION, Deleted { asked: 1, ..Deleted::default() });
        assert_eq!(check(&history).len(), 2);
        history.deleted.insert(PARTITION, Deleted { asked: 2, ..Deleted::default() });
        assert!(check(&history).is_empty());
    }

    #[test]
    fn a_following_reader_must_end_with_the_values_in_the_log() {
        let mut history = history(&[("a", Some(1), true), ("b", Some(2), true)]);
        history.table.followed.insert((PARTITION, "a".to_owned()), (7, Some(9)));
        assert_eq!(check(&history).len(), 1);
        history.table.followed.remove(&(PARTITION, "b".to_owned()));
        assert_eq!(check(&history).len(), 2);
    }
}

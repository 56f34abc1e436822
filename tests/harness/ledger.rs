//! The checker of the crash tests: compares what producers were told with what a consumer reads afterwards.

use std::collections::{BTreeMap, BTreeSet};

/// A record with a value of its own, and its place.
#[derive(Debug)]
pub struct Record {
    partition: u32,
    offset: usize,
    value: String,
}

impl Record {
    /// Reads `PARTITION OFFSET VALUE`.
    pub fn parse(line: &str) -> Self {
        let [partition, offset, value] = line.split(' ').collect::<Vec<_>>()[..] else {
            panic!("not a partition, an offset and a value: {line:?}");
        };
        Self {
            partition: partition.parse().expect("a partition"),
            offset: offset.parse().expect("an offset"),
            value: value.to_owned(),
        }
    }
}

/// Names the first broken promise: offsets have no gap, no record is stored twice, and each acknowledged record is at
/// the place that its acknowledgement named.
pub fn check(acknowledged: &[Record], read: &[Record]) -> Result<(), String> {
    let mut logs = BTreeMap::<u32, Vec<&str>>::new();
    let mut seen = BTreeSet::new();
    for record in read {
        let log = logs.entry(record.partition).or_default();
        if record.offset != log.len() {
            return Err(format!("gap: {record:?} was read where offset {} was due", log.len()));
        }
        if !seen.insert(&record.value) {
            return Err(format!("doubled: {record:?} was read before"));
        }
        log.push(&record.value);
    }

    for record in acknowledged {
        let stored = logs.get(&record.partition).and_then(|log| log.get(record.offset));
        if stored != Some(&record.value.as_str()) {
            return Err(format!("lost: {record:?} was acknowledged, but its place holds {stored:?}"));
        }
    }
    Ok(())
}

#[test]
fn lost_moved_and_doubled_records_are_found() {
    let records = |lines: &str| lines.split(", ").map(Record::parse).collect::<Vec<_>>();
    let acknowledged = records("0 0 a, 0 1 b, 1 0 c");
    assert_eq!(check(&acknowledged, &records("1 0 c, 0 0 a, 0 1 b")), Ok(()));

    for (read, broken) in [
        ("0 0 a, 1 0 c", "lost"),
        ("0 0 a, 0 1 b", "lost"),
        ("0 0 b, 0 1 a, 1 0 c", "lost"),
        ("0 0 a, 0 1 b, 0 2 b, 1 0 c", "doubled"),
        ("0 1 b, 1 0 c", "gap"),
    ] {
        let found = check(&acknowledged, &records(read)).unwrap_err();
        assert!(found.starts_with(broken), "{read}: {found}");
    }
}

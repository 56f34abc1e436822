//! Checks that index lookups find the same records as a full scan, for seeded random logs and queries.
use std::ops::Range;

use model::{GroupId, NodeId, ReplicaId};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use storage::engine::sim::SimDisk;
use storage::{DerivedChange, Reader, Writer};
use tokio::sync::oneshot;

use super::lookup::{self, LISTED_SPAN_MIN};
use super::query::{Query, Subjects};
use super::rows::{self, Row};
use crate::golden::check;

const GROUP: GroupId = GroupId(1024);
const PATTERNS: [&str; 11] = ["a.1", "a.10", "a", "a.*", "a.>", "*.1", "b.*.c", "b.>", "b.7.c", "none.>", "a.1\0"];

fn replica(revision: u32) -> ReplicaId {
    ReplicaId::new(NodeId(1), revision)
}

struct Indexed {
    writer: Writer,
    reader: Reader,
    /// The offset and subject of each remaining record, in offset order.
    log: Vec<(i64, String)>,
    reach: i64,
}

impl Indexed {
    fn new() -> Self {
        let (writer, reader) = storage::open(SimDisk::new(1).open(), storage::Options::default()).unwrap();
        Self { writer, reader, log: Vec::new(), reach: 0 }
    }

    async fn write(&self, rows: Vec<Row>) {
        let (done, written) = oneshot::channel();
        self.writer.change_derived(GROUP, DerivedChange::Rows(rows), Box::new(|result| drop(done.send(result))));
        written.await.unwrap().unwrap();
    }

    /// Adds a random chunk, and sometimes prunes it. There are few subjects under `a` and possibly many under `b`, so
    /// that wildcard queries use both posting rows and chunk rows.
    async fn grow(&mut self, rng: &mut StdRng) {
        let mut records = Vec::new();
        for _ in 0..rng.random_range(0..30) {
            let subject = match rng.random_range(0..10) {
                0 => "a".to_owned(),
                1..5 => format!("a.{}", rng.random_range(0..12)),
                _ => format!("b.{}.c", rng.random_range(0..100)),
            };
            records.push((self.reach, subject));
            self.reach += if rng.random_bool(0.02) { LISTED_SPAN_MIN } else { 1 };
        }
        self.reach += 1;

        let whole = by_subject(&records);
        self.write(
            [rows::replace(self.reach, &Subjects::new(), &whole), vec![rows::head(replica(1), self.reach)]].concat(),
        )
        .await;
        let share_kept = [0.0, 0.5, 1.0, 1.0][rng.random_range(0..4_usize)];
        records.retain(|_| rng.random_bool(share_kept));
        self.write(rows::replace(self.reach, &whole, &by_subject(&records))).await;
        self.log.extend(records);
    }

    /// Repeats index lookups until the query's span is exhausted, and returns the offset and subject of each match.
    async fn find(&self, mut query: Query) -> Vec<(i64, String)> {
        let mut found = Vec::new();
        while !query.span.is_empty() {
            let asked = query.clone();
            let hits =
                self.reader.derived(GROUP, move |stored| lookup::find(stored, replica(1), &asked)).await.unwrap();
            assert!(!hits.seen.is_empty(), "{query:?}");
            for (subject, offsets) in hits.subjects {
                found.extend(offsets.into_iter().filter(|at| hits.seen.contains(at)).map(|at| (at, subject.clone())));
            }
            query.span =
                if query.backwards { query.span.start..hits.seen.start } else { hits.seen.end..query.span.end };
        }
        found.sort();
        found
    }

    /// Picks a random range of offsets. Most bounds fall on a record inside a chunk.
    fn span(&self, rng: &mut StdRng) -> Range<i64> {
        let [one, other] = [0, self.reach].map(|outermost| {
            self.log.get(rng.random_range(0..=self.log.len() * 3 / 2)).map_or(outermost, |(offset, _)| *offset)
        });
        one.min(other)..one.max(other)
    }
}

fn by_subject(records: &[(i64, String)]) -> Subjects {
    let mut sorted = records.to_vec();
    sorted.sort_by(|one, other| one.1.cmp(&other.1));
    let runs = sorted.chunk_by(|one, other| one.1 == other.1);
    runs.map(|run| (run[0].1.clone(), run.iter().map(|(offset, _)| *offset).collect())).collect()
}

#[tokio::test(start_paused = true)]
async fn the_index_finds_what_a_scan_finds() {
    for seed in 0..20 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut indexed = Indexed::new();
        for _ in 0..=2 * seed {
            indexed.grow(&mut rng).await;
        }

        for _ in 0..40 {
            let count = rng.random_range(0..4);
            let patterns = (0..count).map(|_| PATTERNS[rng.random_range(0..PATTERNS.len())].to_owned()).collect();
            let span = indexed.span(&mut rng);
            let query = Query { patterns, span, wanted: rng.random_range(1..50), backwards: rng.random() };

            let mut scanned = indexed.log.clone();
            scanned.retain(|(offset, subject)| query.span.contains(offset) && query.matches(subject));
            assert_eq!(indexed.find(query.clone()).await, scanned, "seed {seed}, {query:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_index_answers_neither_for_another_replica_nor_beyond_its_reach() {
    let indexed = Indexed::new();
    indexed.write(vec![rows::head(replica(1), 10)]).await;
    for (revision, end, is_answered) in [(1, 10, true), (2, 10, false), (1, 11, false)] {
        let query = Query { patterns: ["a".to_owned()].into(), span: 0..end, wanted: 1, backwards: false };
        let found = indexed.reader.derived(GROUP, move |stored| lookup::find(stored, replica(revision), &query)).await;
        assert_eq!(found.is_ok(), is_answered, "revision {revision}, end {end}");
    }
}

#[test]
fn rows_of_the_index() {
    let mut stored = rows::replace(301, &Subjects::new(), &vec![("orders.eu".to_owned(), vec![5, 299, 300])]);
    stored.push(rows::head(replica(1), 301));
    check(concat!(env!("CARGO_MANIFEST_DIR"), "/.."), "1/subject-index", |golden| {
        for (name, (key, value)) in ["Stretch", "Posting", "Head"].into_iter().zip(stored) {
            golden.bytes(&format!("{name}, key"), &storage::keys::derived(GROUP, &key));
            golden.bytes(name, &value.unwrap());
        }
    });
}

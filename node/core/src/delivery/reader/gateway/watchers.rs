//! The readers of one log that this node's clients use, and which of them a written subject wakes.
//! Invariant: a reader is entered before its pull and stays between pulls, so it misses no news.
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use model::stream::{Delivered, NamedCursorView, ReaderRef};
use model::subject::{ONE, REST};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::rpc::streams::{ReaderNote, ReadersNews};

/// How long an unused reader's position is kept for a new leader. It is committed well before.
const LINGER_TIMEOUT: Duration = Duration::from_secs(30);
/// The leader of a full log takes a reader for abandoned after a few of these, whenever it would expire.
const NOTE_INTERVAL_MAX: Duration = Duration::from_secs(3);

/// What a gateway needs to know of a reader.
#[derive(Clone, Debug)]
pub struct KnownReader {
    pub(super) which: ReaderRef,
    /// At least one.
    patterns: Vec<String>,
    /// How often the leader must hear that the reader is in use.
    note_interval: Duration,
}

pub(super) struct Watcher {
    pub(super) known: KnownReader,
    /// Held from a pull until its messages are sent, so overlapping pulls deliver in order.
    pub(super) pull_lock: Arc<tokio::sync::Mutex<()>>,
    /// Whether a pull may find more than the last one. Each waiting client has a receiver.
    pub(super) has_news: watch::Sender<bool>,
    pub(super) progress: Mutex<SentProgress>,
}

#[derive(Clone, Copy)]
pub(super) struct SentProgress {
    pub(super) sent: Delivered,
    /// Of the last pull that has ended.
    pub(super) token: u64,
    noted_at: Instant,
}

type ByPattern = BTreeMap<String, BTreeSet<ReaderRef>>;

#[derive(Default)]
pub(super) struct Watchers {
    all: BTreeMap<ReaderRef, Arc<Watcher>>,
    by_pattern: ByPattern,
    /// The readers of which the leader is to get a note.
    pub(super) unreported: BTreeSet<ReaderRef>,
}

impl KnownReader {
    /// `None` for a named cursor.
    pub fn of(view: &NamedCursorView) -> Option<Self> {
        let leases = view.rules.leases.as_ref().filter(|_| view.leases.is_reader)?;
        let expires = Duration::from_millis(leases.expires_ms.unwrap_or(i64::MAX).unsigned_abs());
        Some(Self {
            which: ReaderRef { name: view.name.clone(), generation: view.generation },
            patterns: if leases.subjects.is_empty() { vec![REST.to_owned()] } else { leases.subjects.clone() },
            note_interval: NOTE_INTERVAL_MAX.min(expires / 4),
        })
    }
}

impl Watcher {
    pub(super) fn wake(&self) {
        self.has_news.send_if_modified(|has_news| !std::mem::replace(has_news, true));
    }

    pub(super) fn note(&self) -> ReaderNote {
        let SentProgress { sent, token, .. } = *self.progress.lock();
        ReaderNote { which: self.known.which.clone(), sent, token, is_waiting: self.has_news.receiver_count() > 0 }
    }
}

impl Watchers {
    pub(super) fn enter(&mut self, known: &KnownReader) -> Arc<Watcher> {
        if let Some(watcher) = self.all.get(&known.which) {
            return watcher.clone();
        }
        for pattern in &known.patterns {
            self.by_pattern.entry(pattern.clone()).or_default().insert(known.which.clone());
        }

        let watcher = Arc::new(Watcher {
            known: known.clone(),
            pull_lock: Arc::default(),
            has_news: watch::Sender::new(true),
            progress: Mutex::new(SentProgress { sent: Delivered::default(), token: 0, noted_at: Instant::now() }),
        });
        self.all.insert(known.which.clone(), watcher.clone());
        watcher
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn has_filters(&self) -> bool {
        self.by_pattern.keys().any(|pattern| pattern != REST)
    }

    /// How many clients wait for the readers of this name.
    pub(super) fn waiting(&self, name: &str) -> usize {
        let of = |generation| ReaderRef { name: name.to_owned(), generation };
        self.all.range(of(0)..=of(u64::MAX)).map(|(_, watcher)| watcher.has_news.receiver_count()).sum()
    }

    pub(super) fn wake_all(&self) {
        self.all.values().for_each(|watcher| watcher.wake());
    }

    pub(super) fn wake(&self, news: &ReadersNews) {
        let Some(subjects) = &news.subjects else { return self.wake_all() };
        let mut patterns = BTreeSet::new();
        for subject in subjects {
            find(&self.by_pattern, "", subject, &mut patterns);
        }
        let matching = patterns.into_iter().filter_map(|pattern| self.by_pattern.get(pattern)).flatten();
        matching.chain(&news.ended).filter_map(|which| self.all.get(which)).for_each(|watcher| watcher.wake());
    }

    /// A new leader knows only the committed positions.
    pub(super) fn report_all(&mut self) {
        self.unreported.extend(self.all.keys().cloned());
    }

    pub(super) fn take_notes(&mut self) -> Vec<ReaderNote> {
        let mut notes = Vec::new();
        for watcher in std::mem::take(&mut self.unreported).iter().filter_map(|which| self.all.get(which)) {
            watcher.progress.lock().noted_at = Instant::now();
            notes.push(watcher.note());
        }
        notes
    }

    /// Keeps the readers that are in use from expiring, and forgets those that have long been unused.
    pub(super) fn sweep(&mut self) {
        self.all.retain(|which, watcher| {
            let silence = watcher.progress.lock().noted_at.elapsed();
            let is_used = Arc::strong_count(watcher) > 1;
            if is_used && silence >= watcher.known.note_interval {
                self.unreported.insert(which.clone());
            }
            if is_used || silence < LINGER_TIMEOUT || self.unreported.contains(which) {
                return true;
            }

            for pattern in &watcher.known.patterns {
                if let Some(readers) = self.by_pattern.get_mut(pattern) {
                    readers.remove(which);
                }
            }
            false
        });
        self.by_pattern.retain(|_, readers| !readers.is_empty());
    }
}

/// Adds the patterns that begin with `prefix`, and whose rest matches `words`. Sorted patterns are a tree of words.
fn find<'a>(all: &'a ByPattern, prefix: &str, words: &str, found: &mut BTreeSet<&'a str>) {
    let pattern = |last: &str| all.get_key_value(&format!("{prefix}{last}")).map(|(pattern, _)| pattern.as_str());
    let (word, rest) = words.split_once('.').map_or((words, None), |(word, rest)| (word, Some(rest)));
    found.extend(pattern(REST));

    for own in [ONE].into_iter().chain(Some(word).filter(|word| *word != ONE)) {
        let Some(rest) = rest else {
            found.extend(pattern(own));
            continue;
        };
        let longer = format!("{prefix}{own}.");
        let mut from_there = all.range::<str, _>((Bound::Included(longer.as_str()), Bound::Unbounded));
        if from_there.next().is_some_and(|(next, _)| next.starts_with(&longer)) {
            find(all, &longer, rest, found);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subject_finds_exactly_the_patterns_that_match_it() {
        let patterns = [">", "*", "a", "a.>", "a.*", "*.b", "a.b", "a.*.c", "*.*.>", "a-.b", "ab.c"];
        let all: ByPattern = patterns.iter().map(|pattern| ((*pattern).to_owned(), BTreeSet::new())).collect();
        for subject in ["a", "b", "a.b", "a.b.c", "b.b", "*", "a.*", "a.>", "ab.c"] {
            let mut found = BTreeSet::new();
            find(&all, "", subject, &mut found);
            let matching = patterns.into_iter().filter(|pattern| model::subject::matches(pattern, subject));
            assert_eq!(found, matching.collect::<BTreeSet<_>>(), "{subject}");
        }
    }
}

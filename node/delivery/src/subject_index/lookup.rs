//! Performs one search step in the stored subject index. If only a few subjects can match, the step reads their posting
//! rows, in a time that does not grow with the stream. For wider wildcards, it reads whole chunk rows.
//!
//! These functions block on disk reads, of about `BYTES_MAX` per step.
use std::collections::BTreeSet;

use model::{ReplicaId, subject};
use storage::{DerivedRows, Error};

use super::query::{Hits, Query};
use super::rows;

/// The byte limit for the rows that one search step reads. Each row counts as its value plus `ROW_BYTES`.
const BYTES_MAX: usize = 1 << 20;
const ROW_BYTES: usize = 256;
/// The maximum number of subjects that are listed to expand the wildcards of a query. Each subject costs a seek.
const LISTED_MAX: usize = 64;
/// The shortest offset range for which wildcards are expanded. For shorter ranges, reading the chunks is faster.
pub(super) const LISTED_SPAN_MIN: i64 = 16 << 10;

/// Returns the hits in a bounded part of `query.span`. Fails unless the stored index belongs to `replica` and covers
/// the whole span.
pub(super) fn find(stored: &DerivedRows<'_>, replica: ReplicaId, query: &Query) -> Result<Hits, Error> {
    let mut hits = query.no_hits();
    match few_subjects(stored, query)? {
        Some(subjects) => {
            for subject in &subjects {
                gather(stored, query, Some(subject.as_str()), subjects.len(), &mut hits)?;
            }
        }
        None => gather(stored, query, None, 1, &mut hits)?,
    }

    // Check after reading: if the replica was destroyed meanwhile, its missing rows would look like "no matches".
    if rows::reach(stored, replica)? < Some(query.span.end) {
        return Err(Error::Io("the subject index no longer exists".to_owned()));
    }
    Ok(hits)
}

/// Expands the query's patterns into all subjects that can match. Returns `None` if reading whole chunks is cheaper,
/// because there are too many subjects or the range is short.
fn few_subjects(stored: &DerivedRows<'_>, query: &Query) -> Result<Option<BTreeSet<String>>, Error> {
    if !query.is_literal() && (query.matches_all() || query.span.end - query.span.start < LISTED_SPAN_MIN) {
        return Ok(None);
    }

    let mut subjects = BTreeSet::new();
    let mut listed = 0;
    // A zero byte terminates the subject in a row key. No subject contains one, so such a pattern matches nothing.
    for pattern in query.patterns.iter().filter(|pattern| !pattern.contains('\0')) {
        if !subject::has_wildcard(pattern) {
            subjects.insert(pattern.clone());
            continue;
        }

        // List the subjects that share the pattern's literal prefix, seeking from each subject to the next.
        let words = pattern.split('.').take_while(|word| !subject::has_wildcard(word));
        let mut from = rows::beginning_with(&pattern[..words.map(|word| word.len() + 1).sum::<usize>()]);
        let to = followed_by(&from, u8::MAX);
        while let Some((key, _)) = stored.scan(&from, &to, 1, false)?.pop() {
            listed += 1;
            if listed > LISTED_MAX {
                return Ok(None);
            }
            let name = rows::subject_of(&key)?;
            if subject::matches(pattern, name) {
                subjects.insert(name.to_owned());
            }
            from = followed_by(&rows::postings(name), u8::MAX);
        }
    }
    Ok(Some(subjects))
}

/// Adds the matches from the posting rows of `subject` to `hits`, or from the chunk rows if `subject` is `None`. The
/// search step's limits on matches and bytes are divided equally among `parts` calls.
fn gather(
    stored: &DerivedRows<'_>,
    query: &Query,
    subject: Option<&str>,
    parts: usize,
    hits: &mut Hits,
) -> Result<(), Error> {
    let prefix = subject.map_or_else(|| rows::CHUNKS.to_vec(), rows::postings);
    let mut from = rows::key(&prefix, query.span.start + 1);
    let mut to = followed_by(&prefix, u8::MAX);
    // Rows are keyed by the end of their chunk. Include the first chunk that ends at or beyond the end of the span,
    // because that chunk may begin within the span.
    if let Some((last, _)) = stored.scan(&rows::key(&prefix, query.span.end), &to, 1, false)?.pop() {
        to = followed_by(&last, 0);
    }

    let mut found = 0;
    let mut bytes = 0;
    let mut count = 1;
    loop {
        let page = stored.scan(&from, &to, count, query.backwards)?;
        match page.last() {
            None => return Ok(()),
            Some((key, _)) if query.backwards => to = key.to_vec(),
            Some((key, _)) => from = followed_by(key, 0),
        }
        count = (count * 4).min(BYTES_MAX / ROW_BYTES);

        for (key, value) in &page {
            let end = rows::end_of(key)?;
            let subjects = rows::decode(subject, end, value)?;
            let first = subjects.iter().filter_map(|(_, offsets)| offsets.first().copied()).min();
            let last_seen = first.filter(|_| query.backwards).unwrap_or(end - 1);
            for (name, mut offsets) in subjects.into_iter().filter(|(name, _)| query.matches(name)) {
                offsets.retain(|offset| query.span.contains(offset));
                found += offsets.len();
                hits.subjects.push((name, offsets));
            }

            bytes += ROW_BYTES + value.len();
            let is_spent = found * parts >= query.wanted || bytes * parts >= BYTES_MAX;
            if is_spent && query.span.contains(&last_seen) {
                hits.stop_at(last_seen, query.backwards);
                return Ok(());
            }
        }
    }
}

fn followed_by(key: &[u8], byte: u8) -> Vec<u8> {
    [key, &[byte][..]].concat()
}

//! One look into the rows of the index. A few subjects are read from their own rows, in a time that does not grow with
//! the stream; wider wildcards from the rows of whole stretches. Blocks on the device, for about `BYTES_MAX`.
use std::collections::BTreeSet;

use model::{ReplicaId, subject};
use storage::{DerivedRows, Error};

use super::query::{Hits, Query};
use super::rows;

/// The bytes of one look's rows, each with `ROW_BYTES` besides its value.
const BYTES_MAX: usize = 1 << 20;
const ROW_BYTES: usize = 256;
/// The most subjects that are listed for wildcards. Each costs a seek.
const LISTED_MAX: usize = 64;
/// The stretches of a shorter span are read sooner than subjects are listed.
pub(super) const LISTED_SPAN_MIN: i64 = 16 << 10;

/// The query's span must lie within the index.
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

    // The rows of a replica that is destroyed meanwhile would seem to say that nothing matches.
    if rows::reach(stored, replica)? < Some(query.span.end) {
        return Err(Error::Io("the subject index no longer exists".to_owned()));
    }
    Ok(hits)
}

/// All subjects that can match, if they are few.
fn few_subjects(stored: &DerivedRows<'_>, query: &Query) -> Result<Option<BTreeSet<String>>, Error> {
    if !query.is_literal() && (query.matches_all() || query.span.end - query.span.start < LISTED_SPAN_MIN) {
        return Ok(None);
    }

    let mut subjects = BTreeSet::new();
    let mut listed = 0;
    // No subject has the byte that ends a subject in a key.
    for pattern in query.patterns.iter().filter(|pattern| !pattern.contains('\0')) {
        if !subject::has_wildcard(pattern) {
            subjects.insert(pattern.clone());
            continue;
        }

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

/// Reads the rows of one subject, or else of whole stretches, until it has used one of `parts` parts of the look.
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
    // The first stretch that ends beyond the span may begin within it.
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

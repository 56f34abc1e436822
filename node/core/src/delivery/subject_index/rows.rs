//! The rows of the index. A *stretch* is a run of records that is indexed at once, and is known by its end: the offset
//! after it. The `head` names the replica, and the offset below which all is indexed. `1, end` holds a stretch's
//! subjects with their offsets; `2, subject, 0, end` holds one subject's offsets again. No row is without offsets.
//! Invariant: a stretch's rows change together, and come together with the head that covers them.
use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use model::ReplicaId;
use storage::{DerivedRows, Error, codec};

use super::query::Subjects;

const HEAD: &[u8] = &[0];
pub(super) const CHUNKS: &[u8] = &[1];
const POSTINGS: u8 = 2;
const END_BYTES: usize = size_of::<i64>();

/// A key, and its value or `None` for its deletion.
pub(super) type Row = (Vec<u8>, Option<Bytes>);

pub(super) fn head(replica: ReplicaId, reach: i64) -> Row {
    (HEAD.to_vec(), Some(codec::encode(&(replica, reach))))
}

/// How far the index reaches. `None` if the rows are those of another replica, or in another format.
pub(super) fn reach(stored: &DerivedRows<'_>, replica: ReplicaId) -> Result<Option<i64>, Error> {
    let Some(value) = stored.get(HEAD)? else { return Ok(Some(0)) };
    let head = codec::decode::<(ReplicaId, i64)>(&value, value.len()).ok();
    Ok(head.filter(|(owner, _)| *owner == replica).map(|(_, reach)| reach))
}

/// The beginning of the keys of all subjects that begin with `text`.
pub(super) fn beginning_with(text: &str) -> Vec<u8> {
    [&[POSTINGS][..], text.as_bytes()].concat()
}

/// The beginning of one subject's keys.
pub(super) fn postings(subject: &str) -> Vec<u8> {
    [&[POSTINGS][..], subject.as_bytes(), &[0][..]].concat()
}

pub(super) fn key(prefix: &[u8], end: i64) -> Vec<u8> {
    [prefix, &end.to_be_bytes()[..]].concat()
}

pub(super) fn end_of(key: &[u8]) -> Result<i64, Error> {
    key.last_chunk().map(|end| i64::from_be_bytes(*end)).ok_or_else(malformed)
}

pub(super) fn subject_of(key: &[u8]) -> Result<&str, Error> {
    let subject = key.get(1..key.len().saturating_sub(1 + END_BYTES));
    subject.and_then(|subject| str::from_utf8(subject).ok()).ok_or_else(malformed)
}

fn malformed() -> Error {
    Error::Decode("a key of the subject index".to_owned())
}

/// The rows that turn the stretch `old` into `new`. Each names a subject once.
pub(super) fn replace(end: i64, old: &Subjects, new: &Subjects) -> Vec<Row> {
    let mut rows: BTreeMap<Vec<u8>, Option<Bytes>> =
        old.iter().map(|(subject, _)| (key(&postings(subject), end), None)).collect();

    let chunk: Vec<(&String, Vec<u64>)> = new.iter().map(|(subject, offsets)| (subject, gaps(end, offsets))).collect();
    for (subject, gaps) in &chunk {
        rows.insert(key(&postings(subject), end), Some(codec::encode(gaps)));
    }
    if !old.is_empty() || !new.is_empty() {
        rows.insert(key(CHUNKS, end), (!new.is_empty()).then(|| codec::encode(&chunk)));
    }
    rows.into_iter().collect()
}

/// The distances from `end` down to each offset in turn, most of which take one byte.
fn gaps(end: i64, offsets: &[i64]) -> Vec<u64> {
    let mut above = end;
    offsets.iter().rev().map(|offset| std::mem::replace(&mut above, *offset).abs_diff(*offset)).collect()
}

fn offsets(end: i64, gaps: Vec<u64>) -> Vec<i64> {
    let mut offset = end;
    let mut offsets = Vec::with_capacity(gaps.len());
    for gap in gaps {
        offset = offset.saturating_sub_unsigned(gap);
        offsets.push(offset);
    }
    offsets.reverse();
    offsets
}

/// Decodes the row of a subject, or without one the row of a whole stretch.
pub(super) fn decode(subject: Option<&str>, end: i64, value: &[u8]) -> Result<Subjects, Error> {
    let subjects: Vec<(String, Vec<u64>)> = match subject {
        Some(subject) => vec![(subject.to_owned(), codec::decode(value, value.len())?)],
        None => codec::decode(value, value.len())?,
    };
    Ok(subjects.into_iter().map(|(subject, gaps)| (subject, offsets(end, gaps))).collect())
}

/// The first stretch whose last offset lies in `span`, and its end.
pub(super) fn first_chunk(stored: &DerivedRows<'_>, span: Range<i64>) -> Result<Option<(i64, Subjects)>, Error> {
    let first = stored.scan(&key(CHUNKS, span.start + 1), &key(CHUNKS, span.end + 1), 1, false)?.pop();
    let Some((key, value)) = first else { return Ok(None) };
    let end = end_of(&key)?;
    Ok(Some((end, decode(None, end, &value)?)))
}

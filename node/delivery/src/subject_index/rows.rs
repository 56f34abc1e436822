//! The storage format of the subject index.
//!
//! A *chunk* is a run of records that are indexed together. It is identified by its `end`, the offset after the run.
//! There are three kinds of row:
//!
//! - The head, with the key `0`, holds the replica's id and the *reach*, below which every record is indexed.
//! - A chunk row, with the key `1, end`, holds all subjects of a chunk with their offsets.
//! - A posting row, with the key `2, subject, 0, end`, repeats the offsets of one subject in a chunk.
//!
//! Invariants: no chunk or posting row is empty. The rows of a chunk change atomically, and are first written together
//! with the head that covers them.
use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use model::ReplicaId;
use storage::{DerivedRows, Error, codec};

use super::query::Subjects;

const HEAD: &[u8] = &[0];
pub(super) const CHUNKS: &[u8] = &[1];
const POSTINGS: u8 = 2;
const END_BYTES: usize = size_of::<i64>();

/// A write to the index: a key with its new value, or with `None` to delete the row.
pub(super) type Row = (Vec<u8>, Option<Bytes>);

pub(super) fn head(replica: ReplicaId, reach: i64) -> Row {
    (HEAD.to_vec(), Some(codec::encode(&(replica, reach))))
}

/// Returns the offset below which every record is indexed, which is 0 for an empty index. Returns `None` if the stored
/// rows belong to another replica or have another format.
pub(super) fn reach(stored: &DerivedRows<'_>, replica: ReplicaId) -> Result<Option<i64>, Error> {
    let Some(value) = stored.get(HEAD)? else { return Ok(Some(0)) };
    let head = codec::decode::<(ReplicaId, i64)>(&value, value.len()).ok();
    Ok(head.filter(|(owner, _)| *owner == replica).map(|(_, reach)| reach))
}

/// Returns the key prefix of the posting rows of all subjects that start with `text`.
pub(super) fn beginning_with(text: &str) -> Vec<u8> {
    [&[POSTINGS][..], text.as_bytes()].concat()
}

/// Returns the key prefix of the posting rows of exactly this subject.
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

/// Returns the writes that change the chunk ending at `end` from `old` to `new`. Neither list may repeat a subject.
pub(super) fn replace(end: i64, old: &Subjects, new: &Subjects) -> Vec<Row> {
    let chunk: Vec<(&String, Vec<u64>)> = new.iter().map(|(subject, offsets)| (subject, gaps(end, offsets))).collect();
    let mut rows = Vec::with_capacity(chunk.len() + 1);
    if !old.is_empty() || !new.is_empty() {
        rows.push((key(CHUNKS, end), (!new.is_empty()).then(|| codec::encode(&chunk))));
    }

    let mut removed: BTreeSet<&String> = old.iter().map(|(subject, _)| subject).collect();
    for (subject, gaps) in &chunk {
        removed.remove(subject);
        rows.push((key(&postings(subject), end), Some(codec::encode(gaps))));
    }
    rows.extend(removed.into_iter().map(|subject| (key(&postings(subject), end), None)));
    rows
}

/// Delta-encodes ascending `offsets`, going backward from `end`. Most deltas are stored in one byte.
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

/// Decodes a posting row of `subject`, or a chunk row if `subject` is `None`.
pub(super) fn decode(subject: Option<&str>, end: i64, value: &[u8]) -> Result<Subjects, Error> {
    let subjects: Vec<(String, Vec<u64>)> = match subject {
        Some(subject) => vec![(subject.to_owned(), codec::decode(value, value.len())?)],
        None => codec::decode(value, value.len())?,
    };
    Ok(subjects.into_iter().map(|(subject, gaps)| (subject, offsets(end, gaps))).collect())
}

/// Returns the end and the contents of the first chunk whose last offset lies in `span`.
pub(super) fn first_chunk(stored: &DerivedRows<'_>, span: Range<i64>) -> Result<Option<(i64, Subjects)>, Error> {
    let first = stored.scan(&key(CHUNKS, span.start + 1), &key(CHUNKS, span.end + 1), 1, false)?.pop();
    let Some((key, value)) = first else { return Ok(None) };
    let end = end_of(&key)?;
    Ok(Some((end, decode(None, end, &value)?)))
}

//! The size of each record that an upgraded stream keeps, in pages of offsets.
//! Invariants: only present records have a size here; a page ascends, and is never empty.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::Key;

/// The offsets of one page. A page is one row, which each append and each removal writes again.
const PAGE_OFFSETS: i64 = 128;
/// What a page counts in memory, and each of its records.
const PAGE_BYTES: usize = 64;
pub(super) const SIZE_BYTES: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordSize {
    /// The record's offset, counted from the first of its page.
    pub place: u8,
    pub bytes: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RecordSizes {
    /// By their first offset.
    pub(super) pages: BTreeMap<i64, Vec<RecordSize>>,
    count: usize,
}

fn page_of(offset: i64) -> i64 {
    offset - offset % PAGE_OFFSETS
}

impl RecordSizes {
    pub(super) fn bytes(&self) -> usize {
        self.pages.len() * PAGE_BYTES + self.count * SIZE_BYTES
    }

    /// Restores a page. Returns false if it is malformed.
    pub(super) fn put(&mut self, first: i64, page: Vec<RecordSize>) -> bool {
        let ends_within = page.last().is_some_and(|last| i64::from(last.place) < PAGE_OFFSETS);
        let fits = ends_within && first == page_of(first) && page.is_sorted_by(|a, b| a.place < b.place);
        self.count += page.len();
        self.pages.insert(first, page);
        fits
    }

    /// `offset` must follow all others.
    pub(super) fn push(&mut self, offset: i64, bytes: u32, touched: &mut BTreeSet<Key>) {
        let first = page_of(offset);
        self.pages.entry(first).or_default().push(RecordSize { place: (offset - first) as u8, bytes });
        self.count += 1;
        touched.insert(Key::Sizes(first));
    }

    pub(super) fn get(&self, offset: i64) -> Option<u64> {
        let first = page_of(offset);
        let page = self.pages.get(&first)?;
        let found = page.binary_search_by_key(&(offset - first), |size| i64::from(size.place)).ok()?;
        Some(page[found].bytes.into())
    }

    pub(super) fn remove(&mut self, offsets: Range<i64>, touched: &mut BTreeSet<Key>) {
        let mut emptied = Vec::new();
        for (first, page) in self.pages.range_mut(page_of(offsets.start)..offsets.end) {
            let before = page.len();
            page.retain(|size| !offsets.contains(&(first + i64::from(size.place))));
            page.shrink_to(2 * page.len());
            if page.len() < before {
                self.count -= before - page.len();
                touched.insert(Key::Sizes(*first));
            }
            if page.is_empty() {
                emptied.push(*first);
            }
        }
        for first in emptied {
            self.pages.remove(&first);
        }
    }
}

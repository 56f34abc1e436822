//! The waiting messages of the cursors with a subject filter, one bit per offset. A page of bits is a small row, so
//! that marking a message writes a few bytes. Invariants: a marked message is unread and present; no page is empty.

use std::collections::{BTreeMap, BTreeSet};

use crate::limits;
use crate::stream::{Extent, LedgerKey};

const PAGE_OFFSETS: i64 = u128::BITS as i64;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Marks {
    /// By the number of the cursor and the number of the page.
    pages: BTreeMap<(u32, i64), u128>,
    /// The same pages by the number of the page first, so that a deletion visits only the cursors that it affects.
    by_page: BTreeMap<(i64, u32), u128>,
}

/// Appends may fill only half of the pages. The leader uses the rest for the oldest messages, which are deleted first.
#[derive(Clone, Copy)]
pub(super) enum Source {
    Append,
    Leader,
}

impl Marks {
    pub(super) fn has_any(&self, number: u32) -> bool {
        self.has_pages(number, 1)
    }

    pub(super) fn has_room(&self, number: u32, source: Source) -> bool {
        let divisor = match source {
            Source::Append => 2,
            Source::Leader => 1,
        };
        self.pages.len() < limits::MARK_PAGES_SHARED / divisor
            || !self.has_pages(number, limits::MARK_PAGES_RESERVED / divisor)
    }

    fn has_pages(&self, number: u32, count: usize) -> bool {
        self.pages.range((number, 0)..=(number, i64::MAX)).nth(count - 1).is_some()
    }

    pub(super) fn count(&self, number: u32, span: Extent) -> u64 {
        self.within(number, span).map(|(_, bits)| u64::from(bits.count_ones())).sum()
    }

    pub(super) fn insert(&mut self, number: u32, offset: i64, touched: &mut BTreeSet<LedgerKey>) {
        let page = offset / PAGE_OFFSETS;
        let bits = self.page(number, page).unwrap_or(0) | (1_u128 << (offset % PAGE_OFFSETS));
        self.put(number, page, bits);
        touched.insert(LedgerKey::Marks(number, page));
    }

    pub(super) fn remove(&mut self, number: u32, span: Extent, touched: &mut BTreeSet<LedgerKey>) {
        let removed: Vec<(i64, u128)> = self.within(number, span).filter(|(_, bits)| *bits != 0).collect();
        for (page, bits) in removed {
            let left = self.page(number, page).unwrap_or(0) & !bits;
            self.put(number, page, left);
            touched.insert(LedgerKey::Marks(number, page));
        }
    }

    /// The pages that reach into `span`, each with only the bits that lie in it.
    fn within(&self, number: u32, span: Extent) -> impl Iterator<Item = (i64, u128)> + '_ {
        let first = span.start / PAGE_OFFSETS;
        let last = first.max(span.next / PAGE_OFFSETS);
        let pages = self.pages.range((number, first)..=(number, last));
        pages.map(move |(&(_, page), &bits)| (page, bits & mask(page, span)))
    }

    /// The cursors with a mark in `span`, once for each page.
    pub(super) fn cursors_within(&self, span: Extent) -> impl Iterator<Item = u32> + '_ {
        let first = span.start / PAGE_OFFSETS;
        let last = first.max(span.next / PAGE_OFFSETS);
        let pages = self.by_page.range((first, 0)..=(last, u32::MAX));
        pages.filter_map(move |(&(page, number), &bits)| (bits & mask(page, span) != 0).then_some(number))
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = LedgerKey> + '_ {
        self.pages.keys().map(|&(number, page)| LedgerKey::Marks(number, page))
    }

    pub(super) fn page(&self, number: u32, page: i64) -> Option<u128> {
        self.pages.get(&(number, page)).copied()
    }

    pub(super) fn put(&mut self, number: u32, page: i64, bits: u128) {
        if bits == 0 {
            self.pages.remove(&(number, page));
            self.by_page.remove(&(page, number));
        } else {
            self.pages.insert((number, page), bits);
            self.by_page.insert((page, number), bits);
        }
    }
}

/// The bits of a page that lie in `span`.
fn mask(page: i64, span: Extent) -> u128 {
    let from = |offset: i64| {
        let place = offset.saturating_sub(page * PAGE_OFFSETS).clamp(0, PAGE_OFFSETS);
        u128::MAX.checked_shl(place as u32).unwrap_or(0)
    };
    from(span.start) & !from(span.next)
}

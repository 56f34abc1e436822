//! Counts what becomes of every message of a named cursor (ADR 050). The ledger exists from storage level 6 on.
//!
//! Each cursor has an *account*. A deletion is counted before its records go, because only then is it known which of
//! them were waiting. A cursor's own command is counted by comparing the cursor before and after it (`changes`). For a
//! cursor with a subject filter, only the messages that are known to match count as waiting (`marks`).
//!
//! Invariants: the ledger changes no delivery and no reply to another command; [`MessageCounts::adds_up`] holds for
//! every account; a record costs nothing for the idle cursors that it does not match.

mod changes;
mod filters;
mod marks;
mod overtaken;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Cursor, CursorRef, Extent, LedgerCommand, LedgerKey, StreamState, records};
use crate::cursor::ackset::{OffsetSet, Ranges};
use crate::named::Named;
use crate::record::BatchFacts;
use crate::{limits, subject};

pub use overtaken::SharedCounts;
pub(crate) use overtaken::note_overtaken;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ledger {
    head: LedgerHead,
    /// By the numbers of the cursors.
    accounts: BTreeMap<u32, Account>,
    marks: marks::Marks,
    filters: filters::Filters,
    /// The cursors without a filter, except for the overtaken ones.
    unfiltered: BTreeSet<u32>,
    overtaken: BTreeSet<u32>,
    /// The offset of the first pending message of each cursor with a filter.
    first_pending: BTreeMap<u32, i64>,
    touched: BTreeSet<LedgerKey>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LedgerHead {
    pub is_started: bool,
    /// The records below this offset are deleted on purpose.
    pub purged_below: i64,
    /// Below this offset, there may be records whose subjects apply could not read.
    pub unmarked_below: i64,
    pub shared: SharedCounts,
}

/// The counts that a cursor does not keep itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// The received messages minus the cursor's frontier, modulo 2^64, so that an append writes no row for a cursor
    /// without a filter.
    pub received_base: u64,
    pub skipped: u64,
    pub removed: u64,
    pub lost: u64,
    /// The pending messages whose records retention has deleted. They are lost unless their consumers finish them.
    pub at_risk: u64,
    pub recently_dead: RecentCount,
    pub recently_lost: RecentCount,
    /// Below this offset, a matching message may have no mark.
    pub unmarked_below: i64,
    /// Rises whenever the leader must search for matching messages from the log start again.
    pub version: u64,
    /// The shared counts at the time when the cursor was overtaken.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overtaken_at: Option<SharedCounts>,
}

/// A count that returns to zero when it has not grown for [`limits::LOSS_WARNING_MS`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecentCount {
    count: u64,
    last_ms: i64,
}

/// A row of the ledger. The order of variants is on disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LedgerValue {
    Head(Named<LedgerHead>),
    Account(Box<Named<Account>>),
    Marks(u128),
}

/// A cursor's messages by state. A message that a seek or a redrive makes unread again is received again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageCounts {
    pub received: u64,
    pub waiting: u64,
    pub in_flight: u64,
    pub acknowledged: u64,
    pub skipped: u64,
    pub removed: u64,
    pub dead: u64,
    pub lost: u64,
}

/// Why records are deleted.
#[derive(Clone, Copy)]
pub(crate) enum Cause {
    Intended,
    Retention { now_ms: i64 },
}

impl RecentCount {
    pub fn at(self, now_ms: i64) -> u64 {
        if now_ms.saturating_sub(self.last_ms) < limits::LOSS_WARNING_MS { self.count } else { 0 }
    }

    pub fn add(&mut self, count: u64, now_ms: i64) {
        if count > 0 {
            *self = Self { count: self.at(now_ms).saturating_add(count), last_ms: now_ms };
        }
    }
}

impl MessageCounts {
    /// `None` if the cursor has no account. `extent` must be the whole log.
    pub fn of(stream: &StreamState, which: CursorRef, extent: Extent) -> Option<Self> {
        let cursor = stream.cursor_at(which)?;
        let account = stream.ledger.account(which)?;
        let present = cursor.unread(extent).flat_map(|(from, to)| stream.present(from, to));
        let waiting = present.map(|(start, next)| match cursor.filter() {
            [] => next.abs_diff(start),
            _ => stream.ledger.marks.count(which.number, Extent { start, next }),
        });
        Some(Self {
            received: account.received_base.wrapping_add(frontier(cursor, extent)),
            waiting: waiting.sum(),
            in_flight: cursor.owners.count as u64,
            acknowledged: cursor.progress.acknowledged,
            skipped: account.skipped,
            removed: account.removed,
            dead: dead(cursor),
            lost: account.lost,
        })
    }

    /// Whether every received message is in exactly one state.
    pub fn adds_up(&self) -> bool {
        self.received == self.sum()
    }

    fn sum(&self) -> u64 {
        let states =
            [self.waiting, self.in_flight, self.acknowledged, self.skipped, self.removed, self.dead, self.lost];
        states.into_iter().fold(0, u64::wrapping_add)
    }
}

impl Account {
    fn lose(&mut self, count: u64, now_ms: i64) {
        self.lost = self.lost.wrapping_add(count);
        self.recently_lost.add(count, now_ms);
    }
}

impl Ledger {
    pub fn head(&self) -> LedgerHead {
        self.head
    }

    pub fn account(&self, which: CursorRef) -> Option<Account> {
        self.accounts.get(&which.number).map(|account| self.head.shared.added_to(*account))
    }

    pub fn is_marked(&self, which: CursorRef, offset: i64) -> bool {
        self.marks.count(which.number, single(offset)) > 0
    }

    /// Whether [`LedgerCommand::Mark`] has room for a further message of the cursor.
    pub fn can_mark(&self, which: CursorRef) -> bool {
        self.marks.has_room(which.number, marks::Source::Leader)
    }

    pub(super) fn close_account(&mut self, number: u32) {
        if self.accounts.remove(&number).is_some() {
            self.touched.insert(LedgerKey::Account(number));
            self.marks.remove(number, EVERYTHING, &mut self.touched);
            self.filters.remove(number);
            self.unfiltered.remove(&number);
            self.overtaken.remove(&number);
            self.first_pending.remove(&number);
        }
    }

    fn edit(&mut self, number: u32, cursor: &Cursor, edit: impl FnOnce(&mut Account)) {
        let Some(account) = self.accounts.get_mut(&number) else { return };
        let before = *account;
        *account = self.head.shared.added_to(before);
        edit(account);
        if *account != before {
            self.touched.insert(LedgerKey::Account(number));
        }
        self.classify(number, cursor);
    }

    fn edit_head(&mut self, edit: impl FnOnce(&mut LedgerHead)) {
        edit(&mut self.head);
        self.touched.insert(LedgerKey::Head);
    }

    fn classify(&mut self, number: u32, cursor: &Cursor) {
        self.unfiltered.remove(&number);
        self.overtaken.remove(&number);
        self.first_pending.remove(&number);

        if self.accounts.get(&number).is_some_and(|account| account.overtaken_at.is_some()) {
            self.overtaken.insert(number);
        } else if cursor.filter().is_empty() {
            self.unfiltered.insert(number);
        } else if let Some((first, _)) = cursor.owners.offsets.next_run(0) {
            self.first_pending.insert(number, first);
        }
    }

    /// The cursors whose own accounts a deletion of `span` can change.
    fn affected(&self, span: Extent, cause: Cause) -> BTreeSet<u32> {
        let mut numbers = self.unfiltered.clone();
        numbers.extend(self.marks.cursors_within(span));
        if matches!(cause, Cause::Retention { .. }) {
            let holders = self.first_pending.iter().filter(|(_, first)| **first < span.next);
            numbers.extend(holders.map(|(number, _)| *number));
        }
        numbers
    }

    /// The number of the cursor's waiting messages in `span`, which must lie in the log.
    fn waiting(&self, number: u32, cursor: &Cursor, gone: &OffsetSet, span: Extent) -> u64 {
        if span.start >= span.next {
            0
        } else if cursor.filter().is_empty() {
            cursor.unread(span).map(|(from, to)| to.abs_diff(from) - gone.count(from, to)).sum()
        } else {
            self.marks.count(number, span)
        }
    }

    /// Counts a present record that matches the cursor's filter as waiting, if the record is unread.
    fn mark(&mut self, number: u32, cursor: &Cursor, offset: i64, source: marks::Source) {
        if !cursor.is_unread(offset, single(offset)) || self.marks.count(number, single(offset)) > 0 {
            return;
        }
        if self.marks.has_room(number, source) {
            self.marks.insert(number, offset, &mut self.touched);
            self.edit(number, cursor, |account| account.received_base = account.received_base.wrapping_add(1));
        } else {
            self.edit(number, cursor, |account| account.unmarked_below = account.unmarked_below.max(offset + 1));
        }
    }

    pub(super) fn take_touched(&mut self) -> BTreeSet<LedgerKey> {
        std::mem::take(&mut self.touched)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = LedgerKey> + '_ {
        let accounts = self.accounts.keys().copied().map(LedgerKey::Account);
        std::iter::once(LedgerKey::Head).chain(accounts).chain(self.marks.keys())
    }

    pub(super) fn value(&self, key: LedgerKey) -> Option<LedgerValue> {
        match key {
            LedgerKey::Head => (self.head != LedgerHead::default()).then_some(LedgerValue::Head(Named(self.head))),
            LedgerKey::Account(number) => Some(LedgerValue::Account(Box::new(Named(*self.accounts.get(&number)?)))),
            LedgerKey::Marks(number, page) => self.marks.page(number, page).map(LedgerValue::Marks),
        }
    }

    /// Restores one row. Returns false if the value does not fit the key.
    pub(super) fn put(&mut self, key: LedgerKey, value: LedgerValue) -> bool {
        match (key, value) {
            (LedgerKey::Head, LedgerValue::Head(Named(head))) => self.head = head,
            (LedgerKey::Account(number), LedgerValue::Account(account)) => _ = self.accounts.insert(number, account.0),
            (LedgerKey::Marks(number, page), LedgerValue::Marks(bits)) => self.marks.put(number, page, bits),
            _ => return false,
        }
        true
    }

    /// Adds a cursor that has an account to the indexes, which are not stored.
    pub(super) fn index(&mut self, number: u32, cursor: &Cursor) {
        if self.accounts.contains_key(&number) {
            self.filters.insert(number, cursor.filter());
            self.classify(number, cursor);
        }
    }
}

pub(crate) fn apply(stream: &mut StreamState, command: LedgerCommand, extent: Extent) {
    match command {
        LedgerCommand::Start => {
            stream.ledger.edit_head(|head| head.is_started = true);
            open_accounts(stream, extent);
        }
        LedgerCommand::Purge { before } => {
            // The deletion that follows is rejected if it reaches beyond the log.
            let before = Some(before.unwrap_or(extent.next)).filter(|before| *before <= extent.next);
            stream.ledger.edit_head(|head| head.purged_below = head.purged_below.max(before.unwrap_or(0)));
        }
        LedgerCommand::Mark { cursor, version, offsets } => {
            if stream.cursor_at(cursor).is_some_and(|cursor| !cursor.filter().is_empty())
                && stream.ledger.account(cursor).is_some_and(|account| account.version == version)
            {
                mark_found(stream, cursor.number, &offsets, extent);
            }
        }
    }
}

fn mark_found(stream: &mut StreamState, number: u32, offsets: &Ranges, extent: Extent) {
    let Some(cursor) = stream.cursors.open.get(&number) else { return };
    let offsets = offsets.within(extent.next).unwrap_or_default().into_iter().flat_map(|(from, to)| from..to);
    for offset in offsets.take(limits::MARKS_PER_COMMAND_MAX) {
        if stream.has(offset, extent) {
            stream.ledger.mark(number, cursor, offset, marks::Source::Leader);
        }
    }
}

/// Gives an account to each cursor that has none, if the ledger is started.
pub(super) fn open_accounts(stream: &mut StreamState, extent: Extent) {
    if !stream.ledger.head.is_started {
        return;
    }
    for (&number, cursor) in &stream.cursors.open {
        if stream.ledger.accounts.contains_key(&number) {
            continue;
        }
        // With a filter, the cursor's own count includes messages of other subjects.
        let lost = if cursor.filter().is_empty() { cursor.view(stream, extent).progress.lost } else { 0 };
        stream.ledger.accounts.insert(number, Account { lost, unmarked_below: extent.next, ..Account::default() });
        stream.ledger.touched.insert(LedgerKey::Account(number));
        stream.ledger.index(number, cursor);

        let which = CursorRef { number, generation: cursor.identity.generation };
        if let Some(counts) = MessageCounts::of(stream, which, extent) {
            let base = counts.sum().wrapping_sub(counts.received);
            stream.ledger.edit(number, cursor, |account| account.received_base = base);
        }
    }
}

/// Marks the records of a batch that is about to get the offsets from `first` on, for the filters that they match.
pub(crate) fn count_append(stream: &mut StreamState, batch: &[u8], facts: &BatchFacts, first: i64) {
    if stream.ledger.filters.is_empty() {
        return;
    }
    // The records of a transaction are messages only if it commits.
    let readable = records::split(batch).filter(|_| !facts.is_transactional());
    let mut is_complete = readable.is_some();
    for (record, offset) in readable.into_iter().flatten().zip(first..) {
        let Some(subject) = records::key(record).and_then(subject::of_key) else {
            is_complete = false;
            continue;
        };
        for number in stream.ledger.filters.matching(subject) {
            if let Some(cursor) = stream.cursors.open.get(&number) {
                stream.ledger.mark(number, cursor, offset, marks::Source::Append);
            }
        }
    }
    if !is_complete {
        stream.ledger.edit_head(|head| head.unmarked_below = first + facts.offset_count());
    }
}

/// Counts the records of `from..to`, which lie in the log and are about to be deleted.
pub(crate) fn count_deletion(stream: &mut StreamState, from: i64, to: i64, cause: Cause) {
    if from < to && !stream.ledger.accounts.is_empty() {
        let purged_below = stream.ledger.head.purged_below.clamp(from, to);
        count_span(stream, Extent { start: from, next: purged_below }, Cause::Intended);
        count_span(stream, Extent { start: purged_below, next: to }, cause);
    }
}

/// Keeps the offsets of `span`, which the log is about to skip, out of the received messages.
pub(super) fn exclude(stream: &mut StreamState, span: Extent) {
    let StreamState { ledger, cursors, gone, .. } = stream;
    for (&number, cursor) in &cursors.open {
        let waiting = ledger.waiting(number, cursor, gone, span);
        ledger.edit(number, cursor, |account| account.received_base = account.received_base.wrapping_sub(waiting));
    }
}

fn count_span(stream: &mut StreamState, span: Extent, cause: Cause) {
    let StreamState { ledger, cursors, gone, .. } = stream;
    if span.start == span.next {
        return;
    }
    if !ledger.overtaken.is_empty() {
        let count = present(gone, span);
        ledger.edit_head(|head| head.shared.add(count, cause));
    }
    for number in ledger.affected(span, cause) {
        let Some(cursor) = cursors.open.get(&number) else { continue };
        let waiting = ledger.waiting(number, cursor, gone, span);
        let pending = pending_with_record(cursor, gone, span);
        if waiting == 0 && pending == 0 {
            continue;
        }
        ledger.marks.remove(number, span, &mut ledger.touched);
        ledger.edit(number, cursor, |account| match cause {
            Cause::Intended => account.removed = account.removed.wrapping_add(waiting),
            Cause::Retention { now_ms } => {
                account.lose(waiting, now_ms);
                account.at_risk += pending;
            }
        });
    }
}

const EVERYTHING: Extent = Extent { start: 0, next: i64::MAX };

fn present(gone: &OffsetSet, span: Extent) -> u64 {
    span.next.abs_diff(span.start) - gone.count(span.start, span.next)
}

fn single(offset: i64) -> Extent {
    Extent { start: offset, next: offset.saturating_add(1) }
}

/// A number that grows by one with each appended record that a cursor without a filter is to deliver.
fn frontier(cursor: &Cursor, extent: Extent) -> u64 {
    if cursor.filter().is_empty() { extent.next.max(cursor.progress.sought).unsigned_abs() } else { 0 }
}

fn dead(cursor: &Cursor) -> u64 {
    cursor.set.state().dead.into_iter().fold(0, u64::wrapping_add)
}

fn pending_with_record(cursor: &Cursor, gone: &OffsetSet, span: Extent) -> u64 {
    let offsets = &cursor.owners.offsets;
    let runs = std::iter::successors(offsets.next_run(span.start), |(_, end)| offsets.next_run(*end));
    let within = runs.take_while(|(from, _)| *from < span.next).map(|(from, to)| (from, to.min(span.next)));
    within.map(|(from, to)| to.abs_diff(from) - gone.count(from, to)).sum()
}

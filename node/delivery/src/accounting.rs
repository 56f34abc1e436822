//! The leader's part in counting lost messages (ADR 050).
//!
//! The state machine matches a record against the cursors' filters when the record is appended. The leader finds the
//! remaining matches: in records that are older than the filter, and in records whose subjects apply cannot read. It
//! also ends the pending messages whose records retention has deleted, so that they count as lost even if no client
//! asks for messages.
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use model::cursor::ackset::Ranges;
use model::limits::MARKS_PER_COMMAND_MAX;
use model::partition::{Extent, PartitionMachine};
use model::stream::{Command, Cursor, CursorRef, LeaseVerdict, LedgerCommand, Receipt};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::cursor_news::CursorNews;
use crate::page::PAGE_MAX;
use crate::proposals::Result;
use crate::served_log::ServedLog;
use crate::subject_index::SubjectIndex;

/// The time after which a maintenance round starts no further search.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(25);
/// How often the leader checks the leases of messages whose records retention has deleted.
const LEASE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct Accounting {
    log: Arc<ServedLog>,
    index: Arc<SubjectIndex>,
    news: Arc<CursorNews>,
    /// For each cursor and version of its account, the offset below which all waiting messages are marked.
    searched: Mutex<BTreeMap<(CursorRef, u64), i64>>,
}

/// A part of the log in which matching messages of a cursor may have no mark.
struct Search {
    which: CursorRef,
    version: u64,
    span: Range<i64>,
}

impl Accounting {
    pub(crate) fn new(log: Arc<ServedLog>, index: Arc<SubjectIndex>, news: Arc<CursorNews>) -> Self {
        Self { log, index, news, searched: Mutex::default() }
    }

    /// Does a bounded part of the work. Returns the delay until the next call is due if the log does not change.
    pub(crate) async fn maintain(&self) -> Result<Duration> {
        let delay = self.retire_deleted().await?;
        Box::pin(self.news.catch_up()).await;
        let searches = self.log.machine(|machine| self.searches(machine))?;
        let until = Instant::now() + SEARCH_TIMEOUT;
        for search in &searches {
            if Instant::now() < until {
                self.mark_matches(search).await?;
            }
        }
        Ok(if searches.is_empty() { delay } else { Duration::ZERO })
    }

    async fn retire_deleted(&self) -> Result<Duration> {
        let now_ms = self.log.wall_ms();
        let mut retirements = Vec::new();
        self.log.machine(|machine| {
            let stream = machine.stream();
            for (which, cursor) in stream.cursors() {
                if cursor.leases().is_some() && stream.ledger.account(which).is_some_and(|it| it.at_risk > 0) {
                    retirements.push((which, deleted_and_due(cursor, machine, now_ms)));
                }
            }
        })?;

        let delay = if retirements.is_empty() { Duration::MAX } else { LEASE_CHECK_INTERVAL };
        for (which, receipts) in retirements {
            if !receipts.is_empty() {
                self.log.settle(which, receipts).await?;
            }
        }
        Ok(delay)
    }

    /// Returns the outstanding searches, starting with the one that retention will reach first.
    fn searches(&self, machine: &PartitionMachine) -> Vec<Search> {
        let stream = machine.stream();
        let mut searched = self.searched.lock();
        searched.retain(|&(which, version), _| {
            stream.cursor_at(which).is_some() && stream.ledger.account(which).is_some_and(|it| it.version == version)
        });

        let mut searches = Vec::new();
        for (which, cursor) in stream.cursors().filter(|(_, cursor)| !cursor.filter().is_empty()) {
            let Some(account) = stream.ledger.account(which) else { continue };
            let start = searched.get(&(which, account.version)).copied().unwrap_or(0).max(machine.log_start());
            let next =
                account.unmarked_below.max(stream.ledger.head().unmarked_below).min(machine.last_stable_offset());
            if start < next
                && stream.ledger.can_mark(which)
                && let Some((first, _)) = cursor.unread(Extent { start, next }).next()
                && self.news.next_candidate(which, cursor.filter(), first) < next
            {
                searches.push(Search { which, version: account.version, span: first..next });
            }
        }
        searches.sort_by_key(|search| search.span.start);
        searches
    }

    async fn mark_matches(&self, search: &Search) -> Result<()> {
        let Search { which, version, .. } = *search;
        let patterns = self.log.with_cursor(which, |cursor, _| cursor.filter().to_vec())?;
        let matches = self.index.matching(&patterns, search.span.clone(), MARKS_PER_COMMAND_MAX, false).await?;

        let mut unmarked = self.unmarked(which, matches.offsets)?;
        if !unmarked.is_empty() {
            let offsets = Ranges::of(unmarked.iter().map(|offset| (*offset, offset + 1)));
            self.log.proposals.run(Command::Ledger(LedgerCommand::Mark { cursor: which, version, offsets })).await?;
            // The ledger may have had room for only some of the marks.
            unmarked = self.unmarked(which, unmarked)?;
        }
        let end = unmarked.first().copied().unwrap_or(matches.rest.start.min(search.span.end));
        self.searched.lock().insert((which, version), end);
        Ok(())
    }

    fn unmarked(&self, which: CursorRef, mut offsets: Vec<i64>) -> Result<Vec<i64>> {
        self.log.with_cursor(which, |cursor, machine| {
            let stream = machine.stream();
            let extent = machine.extent();
            offsets.retain(|&offset| {
                cursor.is_unread(offset, extent)
                    && stream.has(offset, extent)
                    && !stream.ledger.is_marked(which, offset)
            });
        })?;
        Ok(offsets)
    }
}

/// Returns `Retire` receipts for up to a page of messages that have neither a record nor a running lease.
fn deleted_and_due(cursor: &Cursor, machine: &PartitionMachine, now_ms: i64) -> Vec<Receipt> {
    let extent = machine.extent();
    let deleted = cursor.due(now_ms, extent).filter(|offset| !machine.stream().has(*offset, extent));
    let due = deleted.filter(|offset| cursor.lease(*offset).is_some_and(|lease| lease.due_ms <= now_ms));
    let owners = due.filter_map(|offset| cursor.leased(offset)).take(PAGE_MAX);
    let verdict = LeaseVerdict::Retire;
    owners.map(|(_, owner)| Receipt { offset: owner.offset, deliveries: owner.deliveries, verdict }).collect()
}

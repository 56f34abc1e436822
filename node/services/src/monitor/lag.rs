//! The lag of a named cursor, and that of a group or a member, summed over its partitions.

use std::collections::BTreeMap;

use node_delivery::NamedCursorReport;
use node_groups::{ConsumerGroup, GroupMember, PartitionLag};
use serde::Serialize;
use utoipa::ToSchema;

/// A consumer is slow once a record has waited for it this long.
pub(super) const SLOW_MS: u64 = 60_000;

/// The combined lag of several partitions. Lags are compared by age first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, ToSchema)]
pub struct Lag {
    /// The age of the oldest unread record, in milliseconds.
    pub ms: u64,
    /// The number of unread records.
    pub records: u64,
    /// Whether the lag of a partition is unknown, so that `ms` and `records` may be too low.
    pub partial: bool,
}

impl Lag {
    pub fn of(rows: &[PartitionLag]) -> Self {
        rows.iter().fold(Self::default(), Self::with)
    }

    /// Pending messages count, as the records of a group do until it commits; but not those that were removed.
    pub fn of_cursor(cursor: &NamedCursorReport) -> Self {
        let figures = cursor.figures.unwrap_or_default();
        let ms = (figures.lag_seconds.unwrap_or(0.0) * 1_000.0) as u64;
        let unread = figures.unread.saturating_sub(figures.unfiltered);
        let records = unread + figures.in_flight();
        Self { ms, records, partial: figures.lag_seconds.is_none() || figures.unfiltered > 0 }
    }

    /// The lag of the partitions of both.
    pub(super) fn and(self, other: Self) -> Self {
        Self {
            ms: self.ms.max(other.ms),
            records: self.records + other.records,
            partial: self.partial || other.partial,
        }
    }

    pub fn is_slow(self) -> bool {
        self.ms >= SLOW_MS
    }

    fn with(self, row: &PartitionLag) -> Self {
        let ms = (row.lag_seconds.unwrap_or(0.0) * 1_000.0) as u64;
        self.and(Self { ms, records: row.lag.unwrap_or(0).unsigned_abs(), partial: row.lag.is_none() })
    }
}

/// Each member with the lag of its partitions.
pub fn lags_by_member(group: &ConsumerGroup) -> Vec<(&GroupMember, Lag)> {
    let mut lags = BTreeMap::<Option<&String>, Lag>::new();
    for row in &group.partitions {
        let lag = lags.entry(row.owner.as_ref()).or_default();
        *lag = lag.with(row);
    }
    group.members.iter().map(|member| (member, lags.get(&Some(&member.id)).copied().unwrap_or_default())).collect()
}

//! The storage level that each command of a stream batch needs.
//! No match has a wildcard, and named types are taken apart field by field, so a new variant or field does not compile
//! until it is given a level here. Invariant: the level of a released command never changes.
#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

use super::Level::{self, V4, V5, V6};
use super::commands::highest;
use crate::mirror::MirrorChange;
use crate::named::Named;
use crate::stream::{
    Batch, Change, Command, Count, Discard, LeaseVerdict, Leases, LedgerCommand, OrderedBy, Outline, Replacement,
    RetentionPolicy, Rules, ShareRules, StreamLimits, Terms, Unsent, When,
};

impl Batch {
    pub fn level(&self) -> Level {
        highest(self.0.iter().map(Command::level))
    }
}

impl Command {
    fn level(&self) -> Level {
        match self {
            Self::Begin | Self::SetHead { .. } | Self::Trim { .. } | Self::Remove(_) => V4,
            Self::Open { rules: Named(rules), .. } => rules.level(),
            Self::Change(_, change) => change.level(),
            Self::Keep(Named(limits)) => limits.level(),
            Self::Upgrade | Self::Evict(_) | Self::EndLoad(_) | Self::Reader(_) => V5,
            Self::Deadline(_) => V5,
            Self::Ledger(LedgerCommand::Start | LedgerCommand::Purge { .. } | LedgerCommand::Mark { .. }) => V6,
            Self::ExpireProducers(_) => V6,
            Self::Mirror(_, Named(change)) => change.level(),
            Self::Delete(_) | Self::TrimStep(_) => V5,
            Self::BeginLoad(Named(Outline { start: _, next: _, max_timestamp: _, max_timestamp_offset: _ })) => V5,
        }
    }
}

impl Change {
    fn level(&self) -> Level {
        match self {
            Self::Close
            | Self::Seek(_)
            | Self::AddConsumer(_)
            | Self::RemoveConsumer(_)
            | Self::Take(_)
            | Self::Accept(_)
            | Self::Revive(_)
            | Self::Skip(_) => V4,
            Self::Configure(Named(rules)) => rules.level(),
            Self::Claim(claim) => claim.terms.level(),
            Self::Letters(command) => command.level().max(V4),
            Self::Settle(receipts) => highest(receipts.iter().map(|receipt| receipt.verdict.level())).max(V4),
            Self::GiveBack(Named(Unsent { token: _, from: _ })) => V5,
            Self::TakeRanges(_) | Self::AcceptIds(_) | Self::AcceptOffsets(_) => V5,
            Self::Pause(_) => V5,
            Self::Acknowledge(_) | Self::Dismiss(_) | Self::Recall => V5,
            Self::Replace(Named(Replacement { start: _, rules })) => rules.level().max(V5),
        }
    }
}

impl MirrorChange {
    fn level(&self) -> Level {
        match self {
            Self::Begin | Self::Adopt | Self::Trim { before: _ } | Self::Remove(_) | Self::Verified(_) => V6,
            Self::Open { end: _, copies_back: _ } | Self::CopiedBack(_) | Self::Freeze | Self::Release => V6,
        }
    }
}

impl Terms {
    fn level(self) -> Level {
        match (self.delivered, self.count) {
            (When::Now | When::MsAgo(_) | When::At(_), Count::Add | Count::Keep | Count::Set(_)) => V4,
        }
    }
}

impl LeaseVerdict {
    fn level(self) -> Level {
        match self {
            Self::Accept | Self::Reject | Self::Release { .. } | Self::Renew | Self::Retire => V4,
        }
    }
}

impl Rules {
    fn level(&self) -> Level {
        let Self { delivery_limit: _, dead_letter_topic: _, ordered_by, pins: _, leases, share } = self;
        let of_order = match ordered_by {
            None | Some(OrderedBy::Key | OrderedBy::RoutingKey | OrderedBy::Header(_)) => V4,
        };
        let of_share = match share.as_deref() {
            None => V4,
            Some(ShareRules { group_index: _, reads_uncommitted: _, can_renew: _, letters_have_value: _, backoff }) => {
                match backoff {
                    None => V5,
                    Some(_) => V6,
                }
            }
        };
        leases.as_deref().map_or(V4, Leases::level).max(of_order).max(of_share)
    }
}

impl Leases {
    fn level(&self) -> Level {
        let Self {
            ack_wait_ms: _,
            pending_max: _,
            subjects: _,
            is_cumulative: _,
            expires_ms: _,
            pushes_to: _,
            protocol_config: _,
            consumers_max,
            paused_until_ms,
            adjusts_pending,
        } = self;
        if *adjusts_pending {
            return V6;
        }
        if consumers_max.is_some() || paused_until_ms.is_some() { V5 } else { V4 }
    }
}

impl StreamLimits {
    pub(super) fn level(&self) -> Level {
        let Self {
            version: _,
            messages: _,
            bytes: _,
            per_key: _,
            age_ms: _,
            window_ms: _,
            discard,
            retention,
            is_indexed: _,
            is_sealed: _,
            allows_ttl,
            marker_ttl_ms,
        } = self;
        if *allows_ttl || marker_ttl_ms.is_some() {
            return V5;
        }
        match (discard, retention) {
            (
                Discard::Old | Discard::New | Discard::NewPerKey,
                RetentionPolicy::Limits | RetentionPolicy::WorkQueue | RetentionPolicy::Interest,
            ) => V4,
        }
    }
}

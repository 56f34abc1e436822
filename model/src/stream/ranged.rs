//! Takes and acknowledgements that name ranges of messages. They need storage level 5.
//! Invariant: each has the reply of the change that it stands for, and leaves the same messages pending.

use super::cursor::Around;
use super::{
    Change, Claimed, Command, Cursor, Id, IdRange, LeaseVerdict, Position, PositionRange, RangedTake, Receipt,
    RetentionPolicy, StreamRejection, Take,
};
use crate::cursor::ackset::{AckSetRejection, Ranges};
use crate::limits;

impl PositionRange {
    fn at(self, place: u8) -> Option<Position> {
        Some(Position { offset: self.first.offset.checked_add(place.into())?, id: self.first.id.plus(place.into())? })
    }
}

impl IdRange {
    fn last(self) -> Id {
        self.first.plus(self.more).unwrap_or(Id::MAX)
    }
}

impl RangedTake {
    /// A few bytes name many messages, so apply ignores those beyond a bound that no plan reaches.
    pub(super) fn count(&self) -> usize {
        self.messages.iter().map(|range| usize::from(range.more) + 1).sum::<usize>().min(limits::CURSOR_SETTLE_MAX)
    }

    fn of(take: Take) -> Self {
        let mut messages: Vec<PositionRange> = Vec::new();
        for message in take.messages {
            match messages.last_mut() {
                Some(range) if range.more < u8::MAX && range.at(range.more + 1) == Some(message) => range.more += 1,
                _ => messages.push(PositionRange { first: message, more: 0 }),
            }
        }
        Self { consumer: take.consumer, token: take.token, skipped: take.skipped, messages }
    }

    pub(super) fn into_take(self) -> Take {
        let mut messages = Vec::with_capacity(self.count());
        let named = self.messages.iter().flat_map(|range| (0..=range.more).filter_map(move |place| range.at(place)));
        messages.extend(named.take(self.count()));
        Take { consumer: self.consumer, token: self.token, skipped: self.skipped, messages }
    }
}

impl Command {
    /// The same command by ranges, if it has such a form.
    #[must_use]
    pub fn into_ranged(self) -> Self {
        match self {
            Self::Change(which, change) => Self::Change(which, change.into_ranged()),
            other => other,
        }
    }
}

impl Change {
    /// Whether the change does nothing but acknowledge messages.
    pub fn only_accepts(&self) -> bool {
        match self {
            Self::Accept(_) | Self::AcceptIds(_) | Self::AcceptOffsets(_) => true,
            Self::Settle(receipts) => receipts.iter().all(|receipt| receipt.verdict == LeaseVerdict::Accept),
            _ => false,
        }
    }

    fn into_ranged(self) -> Self {
        let only_accepts = self.only_accepts();
        let is_offset = |receipt: &Receipt| (0..i64::MAX).contains(&receipt.offset);
        match self {
            Self::Take(take) => Self::TakeRanges(RangedTake::of(take)),
            Self::Accept(mut ids) => {
                ids.sort_unstable();
                let ranges = ids.chunk_by(|id, next| id.next() == Some(*next));
                Self::AcceptIds(ranges.map(|ids| IdRange { first: ids[0], more: ids.len() as u64 - 1 }).collect())
            }
            Self::Settle(receipts) if only_accepts && receipts.iter().all(is_offset) => {
                let mut offsets: Vec<i64> = receipts.iter().map(|receipt| receipt.offset).collect();
                offsets.sort_unstable();
                offsets.dedup();
                Self::AcceptOffsets(Ranges::of(offsets.into_iter().map(|offset| (offset, offset + 1))))
            }
            other => other,
        }
    }
}

impl Cursor {
    pub(super) fn accept_ids(&mut self, range: IdRange) -> u64 {
        let offsets = self.owners.remove_ids(range.first, range.last());
        self.note_accepted(offsets)
    }

    pub(super) fn accept_offsets(&mut self, ranges: &Ranges, around: Around<'_>) -> Result<Claimed, StreamRejection> {
        let is_cumulative = self.leases().is_some_and(|leases| leases.is_cumulative);
        for (from, to) in ranges.within(i64::MAX).ok_or(AckSetRejection::Ranges)? {
            let offsets = self.owners.remove_leased(if is_cumulative { 0 } else { from }, to);
            self.note_accepted(offsets);

            if around.stream.limits.retention != RetentionPolicy::Limits {
                let mut next = from;
                while let Some((first, end)) = self.died.next_run(next).filter(|(first, _)| *first < to) {
                    (first..end.min(to)).for_each(|offset| self.accept_dead(offset));
                    next = end;
                }
            }
        }
        Ok(Claimed::default())
    }
}

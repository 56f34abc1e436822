//! Lists a queue's messages with their states, without delivering them.

use std::ops::Range;

use model::cursor::ackset::{AckSet, State};

use super::Now;
use super::deliveries::Deliveries;
use crate::rpc::queues::{PeekState, Peeked};
use crate::rpc::tools::{MessageView, QueueCursorView, StateCounts, Stretch};

/// The most stretches of a strip from the floor on.
const STRETCHES: i64 = 80;
/// The most stretches of settled messages before the floor.
const SETTLED_STRETCHES: i64 = 16;
/// The most messages looked at in a stretch, since deliveries wait meanwhile.
const SAMPLES: u64 = 64;

impl Deliveries {
    /// Up to `count` messages of these offsets, in the order of the log.
    pub(super) fn peek(&self, cursor: &AckSet, offsets: Range<i64>, count: usize, now: Now) -> Vec<Peeked> {
        let there = cursor.pinned(offsets.start, offsets.end).flat_map(|(from, to)| from..to);
        there.take(count).map(|offset| self.peeked(cursor, offset, now)).collect()
    }

    /// Like `peek`, with the holders and a strip that ends with `offsets`; without records.
    pub(super) fn view(&self, cursor: &AckSet, offsets: Range<i64>, count: usize, now: Now) -> QueueCursorView {
        let State { start, floor, .. } = *cursor.state();
        let next = offsets.end;
        let length = ((next - floor + STRETCHES - 1) / STRETCHES).max(1);

        let mut strip = Vec::new();
        for index in -SETTLED_STRETCHES..STRETCHES {
            let from = (floor + index * length).max(start);
            let end = (floor + (index + 1) * length).min(next);
            if from < end {
                let sample = (from..end).step_by(length.unsigned_abs().div_ceil(SAMPLES) as usize);
                strip.push(Stretch { from, end, states: self.count_states(cursor, sample, now) });
            }
        }

        let message = |peeked: Peeked| MessageView { peeked, holder: self.holder(peeked.offset), record: None };
        QueueCursorView {
            start,
            strip,
            messages: self.peek(cursor, offsets, count, now).into_iter().map(message).collect(),
            held: self.held(),
        }
    }

    fn count_states(&self, cursor: &AckSet, offsets: impl Iterator<Item = i64>, now: Now) -> StateCounts {
        let mut counts = StateCounts::default();
        for offset in offsets {
            if !cursor.is_live(offset) && cursor.exception(offset).dead.is_none() {
                counts.settled += 1;
                continue;
            }
            match self.peeked(cursor, offset, now).state {
                PeekState::Ready => counts.ready += 1,
                PeekState::Unacked => counts.unacked += 1,
                PeekState::Delayed => counts.delayed += 1,
                PeekState::Dead => counts.dead += 1,
            }
        }
        counts
    }

    fn peeked(&self, cursor: &AckSet, offset: i64, now: Now) -> Peeked {
        let exception = cursor.exception(offset);
        let state = match exception.not_before {
            _ if exception.dead.is_some() => PeekState::Dead,
            _ if self.is_taken(offset) => PeekState::Unacked,
            Some(time) if time > now.wall => PeekState::Delayed,
            _ => PeekState::Ready,
        };
        let expires_at = cursor.expires_at(offset);
        let failures = exception.failures;
        let not_before = exception.not_before;
        Peeked { offset, state, failures, not_before, expires_at, part: 0 }
    }
}

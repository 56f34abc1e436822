//! The pending messages that one take has delivered together, which share an owner, a lease and a row.
//! Invariants: a run is never empty; its members ascend by offset, by id and by both parts of the id.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::{Id, Lease, Position};
use crate::limits;

/// A message that is delivered and not acknowledged. It outlives its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    pub offset: i64,
    /// The consumer's number.
    pub consumer: u64,
    /// The token of the take or claim that delivered the message.
    pub token: u64,
    pub delivered_ms: i64,
    pub deliveries: u64,
}

/// Pending messages of one take.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnedRun {
    /// The id and the owner of the run's base. That message names the run even after its acknowledgement.
    pub id: Id,
    pub owner: Owner,
    /// The messages that are still pending.
    pub members: Vec<RunMember>,
}

/// How far a message lies behind the base of its run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunMember {
    /// In deliveries of the cursor.
    pub place: u8,
    pub offset: u32,
    pub ms: u32,
    pub seq: u32,
}

fn follows(earlier: Position, later: Position) -> bool {
    earlier.offset < later.offset && earlier.id < later.id && earlier.id.seq <= later.id.seq
}

impl Owner {
    /// The time since the last delivery.
    pub fn idle_ms(&self, now_ms: i64) -> i64 {
        now_ms.saturating_sub(self.delivered_ms).max(0)
    }
}

impl RunMember {
    fn of(message: Position, place: usize, base: Position) -> Option<Self> {
        Some(Self {
            place: place.try_into().ok()?,
            offset: message.offset.abs_diff(base.offset).try_into().ok()?,
            ms: message.id.ms.abs_diff(base.id.ms).try_into().ok()?,
            seq: message.id.seq.abs_diff(base.id.seq).try_into().ok()?,
        })
    }

    fn behind(self, base: Self) -> Self {
        Self {
            place: self.place.saturating_sub(base.place),
            offset: self.offset.saturating_sub(base.offset),
            ms: self.ms.saturating_sub(base.ms),
            seq: self.seq.saturating_sub(base.seq),
        }
    }

    /// The member's lease, given that of the base.
    pub(super) fn lease(self, of_base: Lease) -> Lease {
        let place = u64::from(self.place);
        let first_sequence = of_base.first_sequence.saturating_add(place);
        Lease { first_sequence, sequence: of_base.sequence.saturating_add(place), ..of_base }
    }
}

impl OwnedRun {
    pub(super) fn single(id: Id, owner: Owner) -> Self {
        Self { id, owner, members: vec![RunMember::default()] }
    }

    /// Adds as many of the messages that follow its base to a run of one as it can hold.
    pub(super) fn extend(&mut self, messages: impl Iterator<Item = Position>) {
        let base = self.base();
        let mut last = base;
        for message in messages.take(limits::OWNED_RUN_MAX - 1) {
            let Some(member) = RunMember::of(message, self.len(), base).filter(|_| follows(last, message)) else {
                break;
            };
            self.members.push(member);
            last = message;
        }
    }

    pub(super) fn len(&self) -> usize {
        self.members.len()
    }

    /// Whether the run holds its base and nothing else.
    pub(super) fn is_single(&self) -> bool {
        self.members == [RunMember::default()]
    }

    pub(super) fn base(&self) -> Position {
        Position { offset: self.owner.offset, id: self.id }
    }

    pub(super) fn last(&self) -> Position {
        self.position(self.members.last().copied().unwrap_or_default())
    }

    fn position(&self, member: RunMember) -> Position {
        let ms = self.id.ms.saturating_add(member.ms.into());
        let id = Id { ms, seq: self.id.seq.saturating_add(member.seq.into()) };
        Position { offset: self.owner.offset.saturating_add(member.offset.into()), id }
    }

    pub(super) fn positions(&self, within: Range<usize>) -> impl Iterator<Item = Position> + '_ {
        self.members[within].iter().map(|member| self.position(*member))
    }

    pub(super) fn messages(&self) -> impl Iterator<Item = Position> + '_ {
        self.positions(0..self.len())
    }

    pub(super) fn owner_of(&self, member: RunMember) -> (Id, Owner) {
        let Position { offset, id } = self.position(member);
        (id, Owner { offset, ..self.owner })
    }

    pub(super) fn owners(&self) -> impl Iterator<Item = (Id, Owner)> + '_ {
        self.members.iter().map(|member| self.owner_of(*member))
    }

    /// The number of members before the first one that `is_before` denies.
    pub(super) fn count_before(&self, is_before: impl Fn(Position) -> bool) -> usize {
        self.members.partition_point(|member| is_before(self.position(*member)))
    }

    /// The places of the members whose offsets lie in `from..to`.
    pub(super) fn within(&self, from: i64, to: i64) -> Range<usize> {
        let start = self.count_before(|message| message.offset < from);
        start..self.count_before(|message| message.offset < to).max(start)
    }

    /// The half-open ranges of those members' offsets.
    pub(super) fn ranges(&self, from: i64, to: i64) -> impl Iterator<Item = (i64, i64)> + '_ {
        let ranges = self.members[self.within(from, to)].chunk_by(|one, next| one.offset.abs_diff(next.offset) == 1);
        ranges.map(|members| {
            let first = self.position(members[0]).offset;
            (first, first.saturating_add(members.len() as i64))
        })
    }

    /// Whether a message lies between the base and the last member, by its id or by its offset.
    pub(super) fn spans(&self, message: Position) -> bool {
        let last = self.last();
        (self.id..=last.id).contains(&message.id) || (self.owner.offset..=last.offset).contains(&message.offset)
    }

    /// Splits the run wherever `side` changes. Each piece comes with the member that is its base.
    pub(super) fn split<S: PartialEq>(
        &self,
        side: impl Fn(Position) -> S,
    ) -> impl Iterator<Item = (RunMember, OwnedRun)> {
        self.members.chunk_by(move |one, next| side(self.position(*one)) == side(self.position(*next))).map(|members| {
            let base = members[0];
            let (id, owner) = self.owner_of(base);
            (base, OwnedRun { id, owner, members: members.iter().map(|member| member.behind(base)).collect() })
        })
    }

    /// Frees the memory of the removed members, since the cursor counts only those that are pending.
    pub(super) fn remove(&mut self, within: Range<usize>) {
        self.members.drain(within);
        if 2 * self.members.len() < self.members.capacity() {
            self.members.shrink_to_fit();
        }
    }

    pub(super) fn is_sound(&self) -> bool {
        (1..=limits::OWNED_RUN_MAX).contains(&self.len())
            && self.owner.offset >= 0
            && self.messages().zip(self.messages().skip(1)).all(|(earlier, later)| follows(earlier, later))
    }
}

//! Offsets that a transaction commits (KIP-447). The shard of their group takes part as a partition does: a verified
//! commit opens the producer's row, and a marker closes it.
//! Invariants: a pending offset has an open row and a group, counts in the shard's offsets, and is later than the
//! committed offset of its partition. So a marker needs no room, and the later write wins.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::command::{Marker, PendingCommit, TransactionCode};
use crate::apply::At;
use crate::assign::TopicPartition;
use crate::coordinator::{Code, Commit, CoordinatorMachine, Offset};
use crate::limits::ENDED_PRODUCERS_PER_SHARD;
use crate::planted::{self, Bug};
use crate::transaction::{Begin, Outcome, Participant, ProducerEpoch};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::coordinator) struct PendingOffsets {
    /// By group. No list is empty.
    pub(super) offsets: BTreeMap<String, Vec<PendingOffset>>,
    /// By producer id.
    open: BTreeMap<i64, OpenOffsets>,
    /// The latest marker of each producer id, which rejects late commits.
    ended: BTreeMap<i64, Ended>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PendingOffset {
    producer_id: i64,
    /// Of the entry that wrote the offset.
    index: u64,
    #[serde(rename = "spot")]
    topic_partition: TopicPartition,
    pub(super) offset: Offset,
}

/// A transaction that has written offsets to this shard, and whose marker has not come.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenOffsets {
    pub producer: ProducerEpoch,
    pub begin: Begin,
    /// When the first offsets came, ms since 1970.
    pub since_ms: i64,
    pub groups: BTreeSet<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Ended {
    number: u64,
    next_epoch: i16,
    /// Of the marker's entry.
    index: u64,
}

impl PendingOffsets {
    /// The groups that have pending offsets.
    pub(in crate::coordinator) fn groups(&self) -> impl Iterator<Item = &String> {
        self.offsets.keys()
    }

    pub(in crate::coordinator) fn has(&self, group: &str) -> bool {
        self.offsets.contains_key(group)
    }

    /// The partitions of a group that have a pending offset.
    pub(in crate::coordinator) fn topic_partitions(&self, group: &str) -> BTreeSet<TopicPartition> {
        self.offsets.get(group).into_iter().flatten().map(|pending| pending.topic_partition).collect()
    }

    /// Rejects a commit that comes after its transaction's marker, or after a later transaction's commit.
    fn check(&self, producer: ProducerEpoch, number: u64) -> Result<(), TransactionCode> {
        let (open, ended) = (self.open.get(&producer.id), self.ended.get(&producer.id));
        if ended.is_some_and(|ended| producer.epoch < ended.next_epoch) {
            return Err(TransactionCode::InvalidProducerEpoch);
        }
        if ended.is_some_and(|ended| number <= ended.number) || open.is_some_and(|open| number < open.begin.number) {
            return Err(TransactionCode::InvalidTxnState);
        }
        Ok(())
    }

    /// Remembers a marker. A commit that outlives this memory opens a row, which the leader's check of old rows aborts.
    fn note(&mut self, at: At, Marker { producer, end }: Marker) {
        if self.ended.get(&producer.id).is_none_or(|ended| ended.number < end.number) {
            self.ended.insert(producer.id, Ended { number: end.number, next_epoch: end.next_epoch, index: at.index });
        }
        if self.ended.len() > ENDED_PRODUCERS_PER_SHARD
            && let Some(oldest) = self.ended.iter().min_by_key(|(_, ended)| ended.index).map(|(id, _)| *id)
        {
            self.ended.remove(&oldest);
        }
    }
}

impl Participant for CoordinatorMachine {
    fn open_number(&self, producer_id: i64) -> Option<u64> {
        self.sections.pending.open.get(&producer_id).map(|open| open.begin.number)
    }

    fn ended_number(&self, producer_id: i64) -> Option<u64> {
        let PendingOffsets { open, ended, .. } = &self.sections.pending;
        ended.get(&producer_id).filter(|_| !open.contains_key(&producer_id)).map(|ended| ended.number)
    }
}

impl CoordinatorMachine {
    /// The partitions for which OffsetFetch with `require_stable` answers UNSTABLE_OFFSET_COMMIT.
    pub fn unstable_offsets(&self, group: &str) -> BTreeSet<TopicPartition> {
        self.sections.pending.topic_partitions(group)
    }

    /// The transactions whose markers this shard waits for, by producer id.
    pub fn open_offsets(&self) -> impl Iterator<Item = &OpenOffsets> {
        self.sections.pending.open.values()
    }

    /// Whether the producer has an open transaction here, or may begin the next one.
    pub fn expects_offsets_of(&self, producer: ProducerEpoch) -> bool {
        let PendingOffsets { open, ended, .. } = &self.sections.pending;
        open.get(&producer.id).is_some_and(|open| open.producer == producer)
            || ended.get(&producer.id).is_some_and(|ended| ended.next_epoch == producer.epoch)
    }

    pub(super) fn commit_pending(&mut self, at: At, pending: PendingCommit) -> Result<(), TransactionCode> {
        let PendingCommit { producer, begin, commit } = pending;
        self.sections.pending.check(producer, begin.number)?;
        match self.may_commit(&commit.who) {
            // Without a member anybody may commit, even in a group with members.
            Err(Code::UnknownMemberId) if commit.who.is_outside() => {}
            Ok(()) | Err(Code::RebalanceInProgress) => {}
            Err(Code::StaleMemberEpoch) => return Err(Code::IllegalGeneration.into()),
            Err(code) => return Err(code.into()),
        }
        self.check_room(&commit)?;
        if planted::is(Bug::PendingOffsetsCount) {
            self.store_offsets(at, commit.who.group, commit.offsets);
            return Ok(());
        }

        let Commit { who, offsets } = commit;
        self.close_older(producer.id, begin.number);
        self.group_or_new(at, who.group.clone());
        let opened = || OpenOffsets { producer, begin, since_ms: at.leader_ts, groups: BTreeSet::new() };
        self.sections.pending.open.entry(producer.id).or_insert_with(opened).groups.insert(who.group.clone());

        let offsets: BTreeMap<TopicPartition, Offset> = offsets.into_iter().collect();
        self.take_pending(&who.group, |old| {
            old.producer_id == producer.id && offsets.contains_key(&old.topic_partition)
        });
        for (topic_partition, offset) in offsets {
            self.offset_count += offset.weight();
            let pending = PendingOffset { producer_id: producer.id, index: at.index, topic_partition, offset };
            self.sections.pending.offsets.entry(who.group.clone()).or_default().push(pending);
        }
        Ok(())
    }

    pub(super) fn end_pending(&mut self, at: At, marker: Marker) {
        let Marker { producer, end } = marker;
        self.sections.pending.note(at, marker);
        self.close_older(producer.id, end.number);

        for group in self.close(producer.id, |number| number == end.number) {
            let own = self.take_pending(&group, |pending| pending.producer_id == producer.id);
            if end.outcome == Outcome::Abort || own.is_empty() {
                continue;
            }
            let written: BTreeMap<TopicPartition, u64> =
                own.iter().map(|pending| (pending.topic_partition, pending.index)).collect();
            self.take_pending(&group, |other| {
                written.get(&other.topic_partition).is_some_and(|index| other.index < *index)
            });
            self.store_offsets(
                at,
                group,
                own.into_iter().map(|pending| (pending.topic_partition, pending.offset)).collect(),
            );
        }
    }

    /// Drops the row of an earlier transaction. Leaders propose no later step before that transaction's marker is
    /// applied, so the row's offsets came after the marker.
    fn close_older(&mut self, producer_id: i64, number: u64) {
        for group in self.close(producer_id, |open| open < number) {
            self.take_pending(&group, |pending| pending.producer_id == producer_id);
        }
    }

    /// Removes the producer's row if its number is `wanted`, and returns its groups.
    fn close(&mut self, producer_id: i64, wanted: impl Fn(u64) -> bool) -> BTreeSet<String> {
        match self.sections.pending.open.entry(producer_id) {
            Entry::Occupied(open) if wanted(open.get().begin.number) => open.remove().groups,
            _ => BTreeSet::new(),
        }
    }

    /// Drops pending offsets of a group that are overwritten or deleted.
    pub(in crate::coordinator) fn drop_pending(&mut self, group: &str, is_gone: impl Fn(&TopicPartition) -> bool) {
        self.take_pending(group, |pending| is_gone(&pending.topic_partition));
    }

    fn take_pending(&mut self, group: &str, wanted: impl Fn(&PendingOffset) -> bool) -> Vec<PendingOffset> {
        let Some(offsets) = self.sections.pending.offsets.get_mut(group) else { return Vec::new() };
        let taken: Vec<_> = offsets.extract_if(.., |pending| wanted(pending)).collect();
        if offsets.is_empty() {
            self.sections.pending.offsets.remove(group);
        }
        self.forget(taken.iter().map(|pending| pending.offset.weight()).sum());
        taken
    }
}

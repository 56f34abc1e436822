//! The partitions that the members of a share group read. No member owns a partition, so the coordinator derives the
//! assignment from the subscriptions, and apply never uses it (ADR 033).
//!
//! Members with the same subscription form a ring. Their partitions are spaced evenly around the ring, and each is read
//! by the members that follow its position. Neighboring partitions overlap, so a member whose partition is empty
//! relieves the readers of the next one.
//!
//! Invariants: a partition with two subscribers has at least two readers. In a ring, all partitions have the same
//! number of readers, and the members' numbers of partitions differ by at most one.

use std::collections::{BTreeMap, BTreeSet};

use super::ShareGroup;
use crate::assign::{Assignment, TopicPartition};
use crate::ids::{PartitionIndex, TopicId};

impl ShareGroup {
    /// Returns `None` if the group has no such member.
    pub fn assignment_of(&self, member: &str) -> Option<BTreeSet<TopicPartition>> {
        let members = &self.membership.members;
        let topics = &members.get(member)?.subscription.topics;
        let ring: Vec<&str> = members
            .iter()
            .filter(|(_, other)| other.subscription.topics == *topics)
            .map(|(id, _)| id.as_str())
            .collect();
        let place = ring.iter().position(|id| *id == member)?;
        Some(read_by(place, ring.len(), &self.partitions_of(topics)))
    }

    /// Returns [`Self::assignment_of`] for every member.
    pub fn assignment(&self) -> Assignment {
        let mut rings = BTreeMap::<&BTreeSet<TopicId>, Vec<&str>>::new();
        for (id, member) in &self.membership.members {
            rings.entry(&member.subscription.topics).or_default().push(id.as_str());
        }

        let mut assignment = Assignment::new();
        for (topics, ring) in rings {
            let partitions = self.partitions_of(topics);
            for (place, id) in ring.iter().enumerate() {
                assignment.insert((*id).to_owned(), read_by(place, ring.len(), &partitions));
            }
        }
        assignment
    }

    /// Interleaves the topics, so that the backlog of one topic reaches as many members as possible.
    fn partitions_of(&self, topics: &BTreeSet<TopicId>) -> Vec<TopicPartition> {
        let mut partitions = Vec::new();
        for &topic in topics {
            let count = self.membership.topics.get(&topic).copied().unwrap_or(0);
            partitions.extend((0..count).map(|index| TopicPartition { topic, partition: PartitionIndex(index) }));
        }
        partitions.sort_by_key(|topic_partition| topic_partition.partition);
        partitions
    }
}

/// Returns the partitions of the member at `place` in a ring of `members`. The first reader of partition `n` is at
/// `n * members / partitions.len()`.
fn read_by<T: Copy + Ord>(place: usize, members: usize, partitions: &[T]) -> BTreeSet<T> {
    let count = partitions.len();
    let readers = (members.div_ceil(count.max(1)) + 1).min(members);
    let first_from = |place: usize| (place * count).div_ceil(members);
    // One extra turn around the ring keeps the subtraction from underflowing.
    let next = members + place + 1;
    (first_from(next - readers)..first_from(next)).map(|index| partitions[index % count]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ring(members: usize, partitions: usize) -> Vec<BTreeSet<usize>> {
        let partitions = Vec::from_iter(0..partitions);
        (0..members).map(|place| read_by(place, members, &partitions)).collect()
    }

    /// The rounds in which the members finish 600 jobs per partition. A member's partitions take turns.
    fn rounds_to_drain(members: usize, partitions: usize) -> usize {
        let ring = ring(members, partitions);
        let mut jobs = vec![600; partitions];
        let mut rounds = 0;
        while jobs.iter().any(|left| *left > 0) {
            for read in &ring {
                let busy: Vec<usize> = read.iter().copied().filter(|partition| jobs[*partition] > 0).collect();
                if !busy.is_empty() {
                    jobs[busy[rounds % busy.len()]] -= 1;
                }
            }
            rounds += 1;
        }
        rounds
    }

    #[test]
    fn every_partition_has_two_readers_and_the_shares_are_equal() {
        assert!(ring(3, 0).iter().all(BTreeSet::is_empty));
        for members in 1..=24 {
            for partitions in 1..=24 {
                let ring = ring(members, partitions);
                let readers = |partition: usize| ring.iter().filter(|read| read.contains(&partition)).count();
                assert!(readers(0) >= members.min(2), "{ring:?}");
                assert!((0..partitions).all(|partition| readers(partition) == readers(0)), "{ring:?}");

                let least = ring.iter().map(BTreeSet::len).min().unwrap();
                assert!(least >= 1 && ring.iter().all(|read| read.len() <= least + 1), "{ring:?}");
            }
        }
    }

    #[test]
    fn each_further_member_drains_a_backlog_sooner() {
        for partitions in 1..=6 {
            let rounds: Vec<usize> = (1..=10).map(|members| rounds_to_drain(members, partitions)).collect();
            assert!(rounds.windows(2).all(|pair| pair[1] < pair[0]), "{partitions} partitions: {rounds:?}");
        }
        assert!(3 * rounds_to_drain(5, 3) <= 2 * rounds_to_drain(3, 3));
    }
}

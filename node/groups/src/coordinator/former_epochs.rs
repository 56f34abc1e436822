//! Commits that carry a member's former epoch (KIP-1251). Apply takes only the current epoch, so the coordinator puts
//! that into a commit if the member has held each of its partitions ever since the commit's epoch.
//! A new coordinator knows this from the replicated state for each member's previous epoch, and rejects older ones.
use std::collections::BTreeMap;

use model::assign::TopicPartition;
use model::coordinator::consumer::JOINS;
use model::coordinator::{Beaten, Commit, ConsumerMember, Who};

use super::Coordinator;

impl Coordinator {
    fn read_member<R>(&self, who: &Who, read: impl FnOnce(&ConsumerMember) -> R) -> Option<R> {
        let member = self.read(|machine| {
            let member = machine.group(&who.group)?.consumer()?.members.get(&who.member)?;
            member.classic.is_none().then(|| read(member))
        });
        member.flatten()
    }

    /// Begins to follow the partitions of a member that an earlier coordinator has served. A partition that left the
    /// member comes back only with a new epoch, so a commit with the previous epoch overwrites no other owner's.
    pub(super) fn inherit_partitions(&mut self, who: &Who) {
        let held_since = self.read_member(who, |member| {
            let since = if member.epoch_before > JOINS { member.epoch_before } else { member.epoch };
            member.assigned.union(&member.revoking).map(|topic_partition| (*topic_partition, since)).collect()
        });
        if let (Some(session), Some(held_since)) = (self.session(who), held_since) {
            session.held_since = held_since;
        }
    }

    /// Notes the partitions that a member has gained and lost by a committed heartbeat.
    pub(super) fn follow_partitions(&mut self, who: &Who, beaten: &Beaten) {
        let revoking = self.read_member(who, |member| member.revoking.clone()).unwrap_or_default();
        let Some(session) = self.session(who) else { return };
        let before = std::mem::take(&mut session.held_since);
        let before: BTreeMap<TopicPartition, i32> = if who.generation > JOINS { before } else { BTreeMap::new() };

        for topic_partition in beaten.assigned.iter().flatten().chain(&revoking) {
            session.held_since.insert(*topic_partition, before.get(topic_partition).copied().unwrap_or(beaten.epoch));
        }
    }

    /// Replaces a former epoch that may still commit these partitions by the member's current epoch.
    pub(super) fn renew_epoch(&mut self, commit: &mut Commit) {
        let sent = commit.who.generation;
        let Some(current) = self.read_member(&commit.who, |member| member.epoch) else { return };
        let Some(session) = self.session(&commit.who) else { return };

        let is_held = |topic_partition: &TopicPartition| {
            session.held_since.get(topic_partition).is_some_and(|since| *since <= sent)
        };
        if JOINS < sent && sent < current && commit.offsets.iter().all(|(topic_partition, _)| is_held(topic_partition))
        {
            commit.who.generation = current;
        }
    }
}

//! Estimates how much a command adds to a shard. The shard's leader checks for room before it proposes.
//! Apply never checks this: replicas of other builds could decide differently.
//! Invariant: commands that add nothing are always admitted: repeated commits, heartbeats, deletions, leaves.

use std::collections::BTreeSet;

use super::share::{ShareChange, ShareCommand};
use super::transaction::{TransactionCode, TransactionCommand};
use super::{
    Beat, Classic, Code, Command, Commit, Consumer, ConsumerMember, CoordinatorMachine, Group, Join, Kind, Member,
    Protocol, Who, consumer,
};
use crate::assign::TopicPartition;
use crate::ids::TopicId;
use crate::limits::{GROUP_ID_BYTES_MAX, SHARD_BYTES_LAST, SHARD_BYTES_MAX};
use crate::named::Named;
use crate::size::stored;
use crate::tally::Tally;

/// Bytes of a partition by its topic's id.
const TOPIC_PARTITION_BYTES: usize = 21;
/// Bytes of a group or a member without texts and partitions.
const FRAME_BYTES: usize = 128;
/// Bytes of the length of a text.
const LENGTH_BYTES: usize = 5;

/// Why a command is not proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GrowthRejection {
    /// The shard has no room; clients give up at this code.
    Full(Code),
    /// The id of the group is longer than [`GROUP_ID_BYTES_MAX`].
    GroupId,
    /// The member id or `group.instance.id` is longer than [`GROUP_ID_BYTES_MAX`].
    MemberId,
    /// A command of a transaction breaks a bound.
    Transaction(TransactionCode),
}

impl CoordinatorMachine {
    /// Admits a command for proposal. Returns an upper bound of the bytes that it adds.
    ///
    /// # Errors
    /// As [`GrowthRejection`] says.
    pub fn admit(&self, command: &Command, tally: &mut Tally) -> Result<usize, GrowthRejection> {
        match command {
            Command::Commit(commit) => self.check_ids(&commit.who, false)?,
            Command::Join(join) => self.check_ids(&join.who, join.is_new)?,
            Command::Beat(beat) | Command::ShareBeat(beat) => {
                self.check_ids(&beat.who, beat.who.generation == consumer::JOINS)?;
            }
            Command::Transaction(Named(TransactionCommand::CommitOffsets(pending))) => {
                self.check_ids(&pending.commit.who, false)?;
            }
            Command::Transaction(Named(command)) => {
                self.check_transaction(command).map_err(GrowthRejection::Transaction)?
            }
            _ => {}
        }
        let growth = self.growth(command);
        let begins = match command.group() {
            Some(group) => !self.groups.contains_key(group),
            None => matches!(command, Command::Transaction(Named(command)) if self.is_new_id(command)),
        };
        let max = if begins { SHARD_BYTES_MAX } else { SHARD_BYTES_LAST };
        if tally.admit(growth, max, || self.stored_bytes()) {
            return Ok(growth);
        }
        match command {
            Command::Commit(_) | Command::Transaction(Named(TransactionCommand::CommitOffsets(_))) => {
                Err(GrowthRejection::Full(Code::InvalidCommitOffsetSize))
            }
            Command::Transaction(_) => Err(GrowthRejection::Transaction(TransactionCode::Full)),
            _ => Err(GrowthRejection::Full(Code::GroupMaxSizeReached)),
        }
    }

    /// An upper bound of the shard's stored size, which also covers rebalances among the current members.
    pub fn stored_bytes(&self) -> usize {
        let of_group = |(id, group): (&String, &Group)| stored(id) + stored(&group.offsets) + group.kind.stored_bytes();
        FRAME_BYTES + self.groups.iter().map(of_group).sum::<usize>() + self.transaction_bytes()
    }

    /// Checks the length of the ids of a new group and of a new member.
    ///
    /// # Errors
    /// `GroupId`, `MemberId`.
    pub fn check_ids(&self, who: &Who, is_new: bool) -> Result<(), GrowthRejection> {
        if who.group.len() > GROUP_ID_BYTES_MAX && !self.groups.contains_key(&who.group) {
            return Err(GrowthRejection::GroupId);
        }
        let longest = who.member.len().max(who.instance.as_ref().map_or(0, String::len));
        if is_new && longest > GROUP_ID_BYTES_MAX { Err(GrowthRejection::MemberId) } else { Ok(()) }
    }

    /// Bytes that the command adds at most, if it is accepted.
    fn growth(&self, command: &Command) -> usize {
        match command {
            Command::Commit(commit) => self.commit_growth(commit),
            Command::Join(join) => self.join_growth(join),
            Command::Beat(beat) | Command::ShareBeat(beat) => self.beat_growth(beat),
            Command::Share(Named(ShareCommand { group, change })) => match change {
                ShareChange::Create => self.group_growth(group),
                ShareChange::RecordTopic(_) => FRAME_BYTES,
                ShareChange::ForgetTopic(_) | ShareChange::EndDeletion { .. } => 0,
            },
            Command::Sync(sync) => {
                let topic_partitions = |topic_partitions: &Option<BTreeSet<TopicPartition>>| {
                    topic_partitions.as_ref().map_or(0, BTreeSet::len) * TOPIC_PARTITION_BYTES
                };
                sync.assignments.iter().map(|part| part.bytes.len() + topic_partitions(&part.topic_partitions)).sum()
            }
            Command::Refresh { group, topics, members } => {
                let Some(consumer) = self.group(group).and_then(Group::server_assigned) else { return 0 };
                let subscribed = |(id, topics): &(String, BTreeSet<TopicId>)| {
                    let known = consumer.members.get(id).map_or(0, |member| member.subscription.topics.len());
                    topics.len().saturating_sub(known) * size_of::<TopicId>()
                };
                consumer.partitions_growth(topics, "") + members.iter().map(subscribed).sum::<usize>()
            }
            Command::Transaction(Named(transaction)) => {
                command.group().map_or(0, |group| self.group_growth(group)) + self.transaction_growth(transaction)
            }
            Command::EndJoin(_)
            | Command::EndSync(_)
            | Command::Leave { .. }
            | Command::Expire(_)
            | Command::DeleteGroup(_)
            | Command::DeleteOffsets { .. }
            | Command::ExpireOffsets(_)
            | Command::ForgetTopics(_)
            | Command::Rebalance(_)
            | Command::Bound(_) => 0,
        }
    }

    fn group_growth(&self, id: &str) -> usize {
        if self.groups.contains_key(id) { 0 } else { 3 * FRAME_BYTES + id.len() }
    }

    fn commit_growth(&self, commit: &Commit) -> usize {
        let known = self.group(&commit.who.group).map(|group| &group.offsets);
        let offsets = commit.offsets.iter().map(|(topic_partition, offset)| {
            let before = known
                .and_then(|known| known.get(topic_partition))
                .map_or(0, |known| TOPIC_PARTITION_BYTES + stored(known));
            (TOPIC_PARTITION_BYTES + stored(offset)).saturating_sub(before)
        });
        self.group_growth(&commit.who.group) + offsets.sum::<usize>()
    }

    fn join_growth(&self, join: &Join) -> usize {
        let group = self.group(&join.who.group);
        let known = group.and_then(Group::classic).and_then(|group| {
            let id = group.named(&join.who).ok()?;
            group.members.get(&id)
        });
        let claimed = join.embedded.as_ref().map_or(0, |says| says.owned.len());
        let consumer = group.and_then(Group::consumer);
        let taken = consumer.and_then(|group| group.members.get(&join.who.member));
        let member = match known {
            _ if taken.is_some() => {
                let side = taken.and_then(|member| member.classic.as_ref());
                let name = side.map_or(0, |side| longest_name(&side.protocols));
                let said = side.map_or(0, |side| stored(&side.protocols))
                    + taken.map_or(0, |member| stored(&member.subscription.names));
                let says = stored(&join.member.protocols) + stored(&join.member.topics);
                says.saturating_sub(said) + longest_name(&join.member.protocols).saturating_sub(name)
            }
            Some(known) => {
                let owned = known.owns.as_ref().map_or(0, BTreeSet::len);
                let kept = known.assignment.len() + owned * TOPIC_PARTITION_BYTES;
                let name = longest_name(&join.member.protocols).saturating_sub(longest_name(&known.protocols));
                let says = stored(&join.member) + if known.owns.is_some() { LENGTH_BYTES } else { 0 };
                says.saturating_sub(stored(known) - kept) + name + claimed.saturating_sub(owned) * TOPIC_PARTITION_BYTES
            }
            // The group may store the new member's id as its leader, and one of its protocols as the chosen protocol.
            None => {
                let named = longest_name(&join.member.protocols) + stored(&join.protocol_type);
                3 * (FRAME_BYTES + stored(&join.who)) + stored(&join.member) + named
            }
        };
        let assigned = consumer.zip(join.embedded.as_ref()).map_or(0, |(group, says)| {
            let subscribed = taken.map_or(0, |member| member.subscription.topics.len());
            let ids = says.topics.len().saturating_sub(subscribed) * size_of::<TopicId>();
            ids + group.partitions_growth(&says.topics, &join.who.member)
        });
        self.group_growth(&join.who.group) + member + assigned
    }

    fn beat_growth(&self, beat: &Beat) -> usize {
        if beat.who.generation < consumer::JOINS {
            return 0;
        }
        let nobody = Consumer::default();
        let group = self.group(&beat.who.group);
        let consumer = group.and_then(Group::server_assigned).unwrap_or(&nobody);
        let known = consumer.members.get(&beat.who.member);
        let said = known.map_or(0, |member| stored(&member.subscription));
        let says = beat.subscription.as_ref().map_or(0, stored);
        let member = match known {
            Some(_) => 0,
            None => 3 * (FRAME_BYTES + stored(&beat.who)) + stored(&beat.client_id) + stored(&beat.client_host),
        };
        let taken = group.and_then(Group::classic).map_or(0, Classic::upgrade_bytes);
        self.group_growth(&beat.who.group)
            + says.saturating_sub(said)
            + member
            + taken
            + consumer.partitions_growth(&beat.topics, &beat.who.member)
    }
}

fn longest_name(protocols: &[Protocol]) -> usize {
    protocols.iter().map(|protocol| protocol.name.len()).max().unwrap_or(0)
}

/// Bytes of a generation's leader id and protocol name.
fn chosen_bytes(id: usize, name: usize) -> usize {
    2 * (1 + LENGTH_BYTES) + id + name
}

impl Kind {
    /// An upper bound of the stored size, also after a downgrade.
    fn stored_bytes(&self) -> usize {
        match self {
            Kind::Classic(group) => group.stored_bytes(),
            Kind::Consumer(group) => group.stored_bytes(),
            // The frames of the membership leave room for the index, and for the partition that a member shares.
            Kind::Share(group) => group.membership.stored_bytes() + group.state().topics.len() * FRAME_BYTES,
        }
    }
}

impl Classic {
    fn longest_id(&self) -> usize {
        self.members.keys().map(String::len).max().unwrap_or(0)
    }

    fn stored_bytes(&self) -> usize {
        let name = self.members.values().map(|member| longest_name(&member.protocols)).max().unwrap_or(0);
        let chosen = chosen_bytes(self.longest_id(), name).max(stored(&self.leader) + stored(&self.protocol));
        let members = self.members.iter().map(|(id, member)| stored(id) + stored(member));
        FRAME_BYTES + stored(&self.protocol_type) + chosen + members.sum::<usize>()
    }

    /// Bytes that an upgrade to the consumer protocol adds: the members' topic ids and partitions.
    fn upgrade_bytes(&self) -> usize {
        let longest = self.longest_id();
        let member = |(id, member): (&String, &Member)| {
            let owned = member.owns.as_ref().map_or(0, BTreeSet::len) * Consumer::partition_bytes(longest);
            FRAME_BYTES + stored(id) + member.topics.len() * size_of::<TopicId>() + owned
        };
        FRAME_BYTES + self.members.iter().map(member).sum::<usize>()
    }
}

impl Consumer {
    /// Bytes of one partition in `target`, `owners` and its owner's `assigned`.
    fn partition_bytes(id_bytes: usize) -> usize {
        3 * TOPIC_PARTITION_BYTES + LENGTH_BYTES + id_bytes
    }

    fn longest_id(&self) -> usize {
        self.members.keys().map(String::len).max().unwrap_or(0)
    }

    /// Bytes that `topics` add, assuming that `member` may get all their partitions.
    fn partitions_growth(&self, topics: &[(TopicId, i32)], member: &str) -> usize {
        let (known, longest) = (self.longest_id(), self.longest_id().max(member.len()));
        let count = |count: i32| usize::try_from(count).unwrap_or(0);
        let growth = |(topic, now): &(TopicId, i32)| {
            let before = count(self.topics.get(topic).copied().unwrap_or(0));
            let new = count(*now).saturating_sub(before);
            let topic = if before == 0 { TOPIC_PARTITION_BYTES } else { 0 };
            topic + new * Self::partition_bytes(longest) + before * (longest - known)
        };
        topics.iter().map(growth).sum()
    }

    /// Assumes that the member with the longest id owns every partition.
    fn stored_bytes(&self) -> usize {
        let member = |(id, member): (&String, &ConsumerMember)| {
            let ConsumerMember { instance, client_id, client_host, subscription, classic, .. } = member;
            let says = stored(&(instance, client_id, client_host)) + stored(subscription) + stored(classic);
            FRAME_BYTES + 2 * stored(id) + says
        };
        let sides = self.members.values().filter_map(|member| member.classic.as_ref());
        let name = sides.map(|side| longest_name(&side.protocols)).max().unwrap_or(0);
        let wanted: usize = self.topics.values().map(|count| usize::try_from(*count).unwrap_or(0)).sum();
        let is_wanted = |topic_partition: &TopicPartition| {
            self.topics.get(&topic_partition.topic).is_some_and(|count| topic_partition.partition.0 < *count)
        };
        let others = self.owners.keys().filter(|topic_partition| !is_wanted(topic_partition)).count();
        2 * FRAME_BYTES
            + chosen_bytes(self.longest_id(), name)
            + self.members.iter().map(member).sum::<usize>()
            + self.topics.len() * TOPIC_PARTITION_BYTES
            + (wanted + others) * Self::partition_bytes(self.longest_id())
    }
}

impl Command {
    /// The group that the command addresses; `None` if it addresses the whole shard.
    pub fn group(&self) -> Option<&str> {
        match self {
            Command::Join(Join { who, .. }) | Command::Expire(who) => Some(&who.group),
            Command::Sync(sync) => Some(&sync.who.group),
            Command::Commit(commit) => Some(&commit.who.group),
            Command::Beat(beat) | Command::ShareBeat(beat) => Some(&beat.who.group),
            Command::Share(Named(command)) => Some(&command.group),
            Command::EndJoin(turn) | Command::EndSync(turn) => Some(&turn.group),
            Command::Leave { group, .. } | Command::DeleteOffsets { group, .. } | Command::Refresh { group, .. } => {
                Some(group)
            }
            Command::DeleteGroup(group) | Command::Rebalance(group) => Some(group),
            Command::Transaction(Named(TransactionCommand::CommitOffsets(pending))) => Some(&pending.commit.who.group),
            Command::ExpireOffsets(_) | Command::ForgetTopics(_) | Command::Bound(_) | Command::Transaction(_) => None,
        }
    }
}

#[cfg(test)]
pub(super) mod tests;

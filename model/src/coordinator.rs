//! A coordinator shard: consumer groups and their committed offsets, replicated. Leaders, generations and fencing are
//! decided in apply, so that a new coordinator continues from the same state, even in the middle of a rebalance.
//! Heartbeats, timers and waiting requests are not replicated: only their outcomes arrive here, as commands.
//! Invariant: a group's rejected command changes nothing. Responses to members are derived from the state (`answers`).

pub mod answers;
pub mod bounds;
pub mod capacity;
pub mod classic;
pub mod consumer;
mod growth;
mod join;
pub mod migration;
pub mod offsets;
mod rebalance;
mod sections;
pub mod share;
pub mod transaction;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use answers::{Answer, Joined, Share};
pub use bounds::Bounds;
pub use classic::{Classic, Member, Phase, Protocol, Who};
pub use consumer::{Beat, Beaten, Consumer, ConsumerMember, Subscription};
pub use growth::GrowthRejection;
pub use join::Join;
pub use migration::{ClassicSide, Embedded, Migration};
pub use offsets::{Commit, Offset, Retention};
pub use sections::Sections;
use share::{ShareCommand, ShareGroup, ShareSummary};
use transaction::{Changed, TransactionCode, TransactionCommand};

use crate::apply::At;
use crate::assign::TopicPartition;
use crate::ids::TopicId;
use crate::named::Named;

/// A command of a shard. Variants are only ever added at the end: their order is on disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Kafka's JoinGroup, by a member whose id the coordinator knows or has made.
    Join(Join),
    /// Ends the join phase: the initial delay or the rebalance timeout has passed.
    EndJoin(Turn),
    /// Kafka's SyncGroup.
    Sync(Sync),
    /// Ends the sync phase: the rebalance timeout has passed since the join ended.
    EndSync(Turn),
    /// Kafka's LeaveGroup.
    Leave {
        group: String,
        /// The members that leave. Their generation is ignored.
        members: Vec<Who>,
    },
    /// A member's session has timed out.
    Expire(Who),
    /// Kafka's OffsetCommit.
    Commit(Commit),
    /// Kafka's DeleteGroups, of one group. A share group stays, marked as being deleted, until its cursors are closed.
    DeleteGroup(String),
    /// Kafka's OffsetDelete (KIP-496): one result per partition.
    DeleteOffsets {
        group: String,
        /// The offsets, each with the name that members subscribe to.
        #[serde(rename = "spots")]
        topic_partitions: Vec<(TopicPartition, String)>,
    },
    /// Deletes expired offsets (KIP-211), and groups without members and offsets.
    ExpireOffsets(Retention),
    /// Deletes the offsets of deleted topics, and what share groups know of them.
    ForgetTopics(Vec<TopicId>),
    /// A ConsumerGroupHeartbeat that changes the group's state.
    Beat(Beat),
    /// Updates the subscribed topics of a consumer-protocol or share group after the cluster's topics changed.
    Refresh {
        group: String,
        /// All topics that its members subscribe to, with their partitions.
        topics: Vec<(TopicId, i32)>,
        /// The subscribed topics of each member.
        members: Vec<(String, BTreeSet<TopicId>)>,
    },
    /// An operator wants this group to rebalance, though nothing has changed in it.
    Rebalance(String),
    /// Sets the shard's limits, from the settings of its leader's node.
    Bound(Bounds),
    /// Kafka's transactions, and the offsets that they commit.
    Transaction(Named<TransactionCommand>),
    /// A ShareGroupHeartbeat that changes the group's state.
    ShareBeat(Beat),
    /// Any other change of a share group.
    Share(Named<ShareCommand>),
}

/// One rebalance of one group: a timer that comes late finds another generation and changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Turn {
    pub group: String,
    /// Its generation when the timer was set.
    pub generation: i32,
}

/// Kafka's SyncGroup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sync {
    pub who: Who,
    /// The type that the member believes the group has (KIP-559).
    pub protocol_type: Option<String>,
    /// The protocol that it believes was chosen.
    pub protocol: Option<String>,
    /// Each member's assignment. Only the group's leader sends them.
    pub assignments: Vec<Part>,
}

/// What the leader assigns to one member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    pub member: String,
    /// The assignment as the leader encoded it.
    pub bytes: Vec<u8>,
    /// The decoded partitions, if `bytes` is a consumer assignment that holds nothing else.
    #[serde(rename = "spots")]
    pub topic_partitions: Option<BTreeSet<TopicPartition>>,
}

/// The reply to the proposer of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// Of all commands but those below.
    Done(Result<(), Code>),
    /// Of Leave and DeleteOffsets: one per member or partition.
    Each(Vec<Result<(), Code>>),
    /// Of ExpireOffsets and ForgetTopics: the number of deleted offsets.
    Forgotten(u64),
    /// Of Beat and ShareBeat.
    Beaten(Result<Beaten, Code>),
    /// Of a change of a transactional id.
    Transaction(Result<Changed, TransactionCode>),
    /// Of offsets in a transaction.
    Pending(Result<(), TransactionCode>),
    /// Of Share.
    Share(Result<ShareSummary, Code>),
}

/// The Kafka error codes with which a group can reject a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[repr(i16)]
pub enum Code {
    #[error("the generation id does not match the group's current generation")]
    IllegalGeneration = 22,
    #[error("the group uses a different protocol type, or no protocol is supported by all members")]
    InconsistentGroupProtocol = 23,
    #[error("the group has no such member")]
    UnknownMemberId = 25,
    #[error("the group is rebalancing")]
    RebalanceInProgress = 27,
    /// INVALID_COMMIT_OFFSET_SIZE: Kafka's answer to a commit that cannot be kept; clients give up rather than ask
    /// again.
    #[error("the coordinator has reached its limit of groups or committed offsets")]
    InvalidCommitOffsetSize = 28,
    #[error("the group still has members")]
    NonEmptyGroup = 68,
    #[error("there is no such group")]
    GroupIdNotFound = 69,
    #[error("the group has reached its limit of members or member metadata, or the coordinator is full")]
    GroupMaxSizeReached = 81,
    #[error("another member has this group.instance.id")]
    FencedInstanceId = 82,
    #[error("the group is subscribed to the topic")]
    GroupSubscribedToTopic = 86,
    #[error("the member epoch is fenced: the member must give up all partitions and rejoin the group")]
    FencedMemberEpoch = 110,
    #[error("another member has this group.instance.id and has not left")]
    UnreleasedInstanceId = 111,
    #[error("the member epoch is stale: retry with the current epoch")]
    StaleMemberEpoch = 113,
}

impl Code {
    /// The number on Kafka's wire.
    pub const fn kafka(self) -> i16 {
        self as i16
    }
}

/// A consumer group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// Its members, by the protocol that they speak.
    pub kind: Kind,
    pub offsets: BTreeMap<TopicPartition, Offset>,
}

/// The protocol of a group. An empty classic or consumer group takes the protocol of the next member that joins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// JoinGroup and SyncGroup: a member assigns.
    Classic(Classic),
    /// ConsumerGroupHeartbeat (KIP-848): the coordinator assigns.
    Consumer(Consumer),
    /// ShareGroupHeartbeat (KIP-932): members read the same partitions.
    Share(ShareGroup),
}

impl Default for Kind {
    fn default() -> Self {
        Kind::Classic(Classic::default())
    }
}

impl Kind {
    /// Kafka's name of the protocol.
    pub fn name(&self) -> &'static str {
        match self {
            Kind::Classic(_) => "classic",
            Kind::Consumer(_) => "consumer",
            Kind::Share(_) => "share",
        }
    }

    /// Kafka's name of the group's state.
    pub fn state(&self) -> &'static str {
        match self {
            Kind::Classic(group) => group.state(),
            Kind::Consumer(group) => group.state(),
            Kind::Share(group) => group.state_name(),
        }
    }

    fn is_empty(&self) -> bool {
        match self {
            Kind::Classic(classic) => classic.members.is_empty(),
            Kind::Consumer(consumer) | Kind::Share(ShareGroup { membership: consumer, .. }) => {
                consumer.members.is_empty()
            }
        }
    }
}

impl Group {
    pub fn is_empty(&self) -> bool {
        self.kind.is_empty()
    }

    /// Its members, if they speak the classic protocol.
    pub fn classic(&self) -> Option<&Classic> {
        match &self.kind {
            Kind::Classic(classic) => Some(classic),
            Kind::Consumer(_) | Kind::Share(_) => None,
        }
    }

    /// Its members, if they speak the consumer protocol.
    pub fn consumer(&self) -> Option<&Consumer> {
        match &self.kind {
            Kind::Classic(_) | Kind::Share(_) => None,
            Kind::Consumer(consumer) => Some(consumer),
        }
    }

    pub fn share(&self) -> Option<&ShareGroup> {
        match &self.kind {
            Kind::Classic(_) | Kind::Consumer(_) => None,
            Kind::Share(group) => Some(group),
        }
    }

    /// Its members, if the coordinator assigns their partitions: in a consumer-protocol group or a share group.
    pub fn server_assigned(&self) -> Option<&Consumer> {
        self.consumer().or_else(|| Some(&self.share()?.membership))
    }
}

/// The replicated machine of one shard. All of it is the Raft snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoordinatorMachine {
    groups: BTreeMap<String, Group>,
    bounds: Bounds,
    /// Committed and pending offsets of all groups together, by their weight.
    offset_count: usize,
    /// A snapshot holds these after the fields above.
    #[serde(skip)]
    sections: Sections,
}

impl CoordinatorMachine {
    pub fn apply(&mut self, at: At, command: Command) -> Reply {
        match command {
            Command::Join(join) => Reply::Done(self.join(at, join)),
            Command::EndJoin(turn) => Reply::Done(self.turn(&turn, Phase::Preparing, |group| group.complete_join(at))),
            Command::Sync(sync) => Reply::Done(self.sync(at, sync)),
            Command::EndSync(turn) => Reply::Done(self.turn(&turn, Phase::Completing, |group| group.complete_sync(at))),
            Command::Leave { group, members } => Reply::Each(
                members.into_iter().map(|who| self.leave(at, &Who { group: group.clone(), ..who })).collect(),
            ),
            Command::Expire(who) => Reply::Done(self.expire(at, &who)),
            Command::Commit(commit) => Reply::Done(self.commit(at, commit)),
            Command::DeleteGroup(group) => Reply::Done(self.delete_group(&group)),
            Command::DeleteOffsets { group, topic_partitions } => {
                Reply::Each(self.delete_offsets(&group, &topic_partitions))
            }
            Command::ExpireOffsets(retention) => Reply::Forgotten(self.expire_offsets(at, retention)),
            Command::ForgetTopics(topics) => Reply::Forgotten(self.forget_topics(&topics)),
            Command::Beat(beat) => Reply::Beaten(self.beat(at, beat)),
            Command::Refresh { group, topics, members } => Reply::Done(self.refresh(&group, &topics, members)),
            Command::Rebalance(group) => Reply::Done(self.rebalance(at, &group)),
            Command::Bound(bounds) => {
                self.bounds = bounds;
                Reply::Done(Ok(()))
            }
            Command::Transaction(Named(command)) => self.apply_transaction(at, command),
            Command::ShareBeat(beat) => Reply::Beaten(self.share_beat(at, beat)),
            Command::Share(Named(command)) => Reply::Share(self.change_share_group(at, command)),
        }
    }

    pub fn group(&self, id: &str) -> Option<&Group> {
        self.groups.get(id)
    }

    /// All groups, by id.
    pub fn groups(&self) -> impl Iterator<Item = (&String, &Group)> {
        self.groups.iter()
    }

    fn members(&mut self, id: &str) -> Result<&mut Kind, Code> {
        self.groups.get_mut(id).map(|group| &mut group.kind).ok_or(Code::UnknownMemberId)
    }

    fn turn(&mut self, turn: &Turn, phase: Phase, end: impl FnOnce(&mut Classic)) -> Result<(), Code> {
        match self.members(&turn.group)? {
            Kind::Classic(group) if group.generation == turn.generation && group.phase == phase => {
                end(group);
                Ok(())
            }
            _ => Err(Code::IllegalGeneration),
        }
    }

    fn sync(&mut self, at: At, sync: Sync) -> Result<(), Code> {
        match self.members(&sync.who.group)? {
            Kind::Classic(group) => group.sync(at, sync),
            Kind::Consumer(group) => group.synced(&sync),
            Kind::Share(_) => Err(Code::UnknownMemberId),
        }
    }

    fn expire(&mut self, at: At, who: &Who) -> Result<(), Code> {
        if let Kind::Share(ShareGroup { membership, .. }) = self.members(&who.group)? {
            let member = membership.named(who)?;
            membership.remove(at, &member);
            return Ok(());
        }
        self.leave(at, who)
    }

    fn leave(&mut self, at: At, who: &Who) -> Result<(), Code> {
        let kind = self.members(&who.group)?;
        match kind {
            Kind::Classic(group) => {
                let member = group.named(who)?;
                group.remove(at, &member);
            }
            Kind::Consumer(group) => {
                let member = group.named(who)?;
                group.remove(at, &member);
            }
            Kind::Share(_) => return Err(Code::UnknownMemberId),
        }
        kind.downgrade_if_due(at);
        Ok(())
    }

    /// Applies a ConsumerGroupHeartbeat. An empty classic group becomes a consumer-protocol group with fresh epochs; a
    /// classic group of consumers is upgraded with its members.
    fn beat(&mut self, at: At, beat: Beat) -> Result<Beaten, Code> {
        let id = beat.who.group.clone();
        let (joins, has_room) = (beat.who.generation == consumer::JOINS, self.has_room(&id));
        match self.groups.get_mut(&id) {
            Some(Group { kind: kind @ (Kind::Consumer(_) | Kind::Share(_)), .. }) => kind.beat(at, beat),
            Some(Group { kind: Kind::Classic(group), .. }) if !group.members.is_empty() => {
                let mut taken = Consumer::of(group, &beat).ok_or(Code::GroupIdNotFound)?;
                // The group may have been downgraded when this member was expelled: the member must rejoin.
                joins.then_some(()).ok_or(Code::UnknownMemberId)?;
                let beaten = taken.beat(at, beat)?;
                self.groups.entry(id).or_default().kind = Kind::Consumer(taken);
                Ok(beaten)
            }
            _ if !joins => Err(Code::UnknownMemberId),
            _ if !has_room => Err(Code::GroupMaxSizeReached),
            _ => {
                let mut fresh = Consumer::default();
                let beaten = fresh.beat(at, beat)?;
                self.groups.entry(id).or_default().kind = Kind::Consumer(fresh);
                Ok(beaten)
            }
        }
    }

    fn refresh(
        &mut self,
        id: &str,
        topics: &[(TopicId, i32)],
        members: Vec<(String, BTreeSet<TopicId>)>,
    ) -> Result<(), Code> {
        match self.groups.get_mut(id).map(|group| &mut group.kind) {
            Some(Kind::Consumer(group) | Kind::Share(ShareGroup { membership: group, .. })) => {
                group.refresh(topics, members);
                Ok(())
            }
            _ => Err(Code::GroupIdNotFound),
        }
    }

    /// Members of the classic protocol must join again; those of the consumer protocol get a new epoch with a target
    /// made anew.
    fn rebalance(&mut self, at: At, id: &str) -> Result<(), Code> {
        match self.groups.get_mut(id) {
            None => Err(Code::GroupIdNotFound),
            Some(group) if group.is_empty() => Err(Code::UnknownMemberId),
            Some(Group { kind: Kind::Classic(group), .. }) => {
                group.rebalance(at);
                Ok(())
            }
            Some(Group { kind: Kind::Consumer(group) | Kind::Share(ShareGroup { membership: group, .. }), .. }) => {
                group.retarget();
                Ok(())
            }
        }
    }

    fn delete_group(&mut self, id: &str) -> Result<(), Code> {
        match self.groups.get_mut(id) {
            None => Err(Code::GroupIdNotFound),
            Some(group) if !group.is_empty() => Err(Code::NonEmptyGroup),
            Some(Group { kind: Kind::Share(group), .. }) => {
                group.state.0.is_deleting = true;
                Ok(())
            }
            Some(group) => {
                let gone = group.weight();
                self.forget(gone);
                self.groups.remove(id);
                self.drop_pending(id, |_| true);
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod crowd;
#[cfg(test)]
mod tests;

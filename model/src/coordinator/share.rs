//! A share group (KIP-932). Its members are those of a KIP-848 group whose assignor shares partitions, so nothing is
//! revoked. Its progress is in the named cursors of the topics that it reads, which carry the group's creation index.
//! Invariants: a share group has no offsets, never expires, and never takes or yields the id of another kind of group.

mod assignment;

use serde::{Deserialize, Serialize};

use super::consumer::JOINS;
use super::{Beat, Beaten, Code, Consumer, CoordinatorMachine, Group, Kind};
use crate::apply::At;
use crate::assign::Assignor;
use crate::ids::TopicId;
use crate::limits::SHARE_GROUP_TOPICS_MAX;
use crate::named::Named;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareGroup {
    /// Its epoch and members. Members are told [`Self::assignment_of`], not the assignment that is stored here.
    pub membership: Consumer,
    pub(super) state: Named<ShareState>,
}

/// What a share group has besides its members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareState {
    /// The creation index, which is higher than that of each earlier group of this id.
    pub index: u64,
    /// The topics in which the group may have cursors.
    pub topics: Vec<ReadTopic>,
    /// `DeleteGroup` has ended the group, and its cursors are being closed. A new group may take its place.
    pub is_deleting: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadTopic {
    pub id: TopicId,
    /// How many partitions the topic had when the group first read it. Later ones are read from their beginning.
    pub partitions: i32,
}

/// A share group, as other nodes learn of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareSummary {
    pub state: ShareState,
    pub members: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareCommand {
    pub group: String,
    pub change: ShareChange,
}

/// Each change may be repeated. One that finds no living share group is rejected with `GroupIdNotFound`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShareChange {
    /// Creates the group if there is none, for AlterShareGroupOffsets. Rejected if it has members.
    Create,
    /// Notes a topic before the group's first cursor in it is opened. A known topic stays as it is.
    RecordTopic(ReadTopic),
    /// Rejected if the group has members.
    ForgetTopic(TopicId),
    /// Removes the group of this index, if it is being deleted.
    EndDeletion { index: u64 },
}

impl ShareState {
    pub fn topic(&self, id: TopicId) -> Option<ReadTopic> {
        self.topics.iter().find(|topic| topic.id == id).copied()
    }
}

impl ShareGroup {
    pub fn state(&self) -> &ShareState {
        &self.state.0
    }

    pub fn summary(&self) -> ShareSummary {
        ShareSummary { state: self.state().clone(), members: self.membership.members.len() }
    }

    pub(super) fn state_name(&self) -> &'static str {
        match self.membership.members.is_empty() {
            true if self.state().is_deleting => "Dead",
            true => "Empty",
            false => "Stable",
        }
    }

    fn change(&mut self, change: ShareChange) -> Result<(), Code> {
        let state = &mut self.state.0;
        match change {
            ShareChange::Create | ShareChange::ForgetTopic(_) if !self.membership.members.is_empty() => {
                return Err(Code::NonEmptyGroup);
            }
            ShareChange::RecordTopic(topic) if state.topic(topic.id).is_none() => {
                if state.topics.len() >= SHARE_GROUP_TOPICS_MAX {
                    return Err(Code::GroupMaxSizeReached);
                }
                state.topics.push(topic);
            }
            ShareChange::ForgetTopic(id) => state.topics.retain(|topic| topic.id != id),
            // The group of a late `EndDeletion` has been replaced by this one.
            ShareChange::Create | ShareChange::RecordTopic(_) | ShareChange::EndDeletion { .. } => {}
        }
        Ok(())
    }
}

impl CoordinatorMachine {
    /// Applies a ShareGroupHeartbeat.
    pub(super) fn share_beat(&mut self, at: At, mut beat: Beat) -> Result<Beaten, Code> {
        if let Some(subscription) = &mut beat.subscription {
            subscription.assignor = Some(Assignor::Simple);
        }
        let id = beat.who.group.clone();
        if let Some(group) = self.living_share_group(&id)? {
            return group.membership.beat(at, beat);
        }

        // Kafka's GROUP_ID_NOT_FOUND would end the client. This code makes it join again.
        if beat.who.generation != JOINS {
            return Err(Code::UnknownMemberId);
        }
        let mut membership = Consumer::default();
        let beaten = membership.beat(at, beat)?;
        self.create_share_group(at, id, membership)?;
        Ok(beaten)
    }

    pub(super) fn change_share_group(&mut self, at: At, command: ShareCommand) -> Result<ShareSummary, Code> {
        let ShareCommand { group: id, change } = command;
        if let Some(group) = self.living_share_group(&id)? {
            group.change(change)?;
            return Ok(group.summary());
        }

        let deleting = self.group(&id).and_then(Group::share).map(ShareGroup::summary);
        match (change, deleting) {
            (ShareChange::Create, _) => self.create_share_group(at, id, Consumer::default()),
            (ShareChange::EndDeletion { index }, Some(deleting)) if deleting.state.index == index => {
                self.groups.remove(&id);
                Ok(deleting)
            }
            _ => Err(Code::GroupIdNotFound),
        }
    }

    /// `None` if a new share group may take the id. Even an empty group of another kind keeps it, for its offsets.
    fn living_share_group(&mut self, id: &str) -> Result<Option<&mut ShareGroup>, Code> {
        match self.groups.get_mut(id).map(|group| &mut group.kind) {
            Some(Kind::Share(group)) if !group.state().is_deleting => Ok(Some(group)),
            Some(Kind::Share(_)) | None => Ok(None),
            Some(Kind::Classic(_) | Kind::Consumer(_)) => Err(Code::GroupIdNotFound),
        }
    }

    /// Share groups never expire, so they leave half of the shard's places to the other groups.
    fn create_share_group(&mut self, at: At, id: String, membership: Consumer) -> Result<ShareSummary, Code> {
        let others = self.groups.iter().filter(|(other, group)| **other != id && group.share().is_some()).count();
        if !self.has_room(&id) || others >= self.bounds.groups.div_ceil(2) as usize {
            return Err(Code::GroupMaxSizeReached);
        }

        let state = Named(ShareState { index: self.next_share_index(at), ..ShareState::default() });
        let group = ShareGroup { membership, state };
        let summary = group.summary();
        self.groups.entry(id).or_default().kind = Kind::Share(group);
        Ok(summary)
    }

    /// A backup may hold cursors of groups that its copy of the shard lacks, so the index of an entry would not do.
    /// The time orders a new group after those, and so does the term, which a restore raises by far.
    fn next_share_index(&mut self, at: At) -> u64 {
        let clock = &mut self.sections.share_clock;
        *clock = clock.saturating_add(1).max(u64::try_from(at.leader_ts).unwrap_or(0));
        clock.saturating_add(at.term)
    }

    /// The topics that share groups read.
    pub(super) fn shared_topics(&self) -> impl Iterator<Item = TopicId> {
        self.groups.values().filter_map(Group::share).flat_map(|group| &group.state().topics).map(|topic| topic.id)
    }
}

#[cfg(test)]
mod tests;

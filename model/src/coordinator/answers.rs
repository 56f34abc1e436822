//! Derives the responses to JoinGroup, SyncGroup and Heartbeat from the state. The first two may have to wait.
//! A waiting request asks again after each change, so a new coordinator needs no state of the old coordinator.

use std::collections::BTreeSet;

use super::{Classic, Code, CoordinatorMachine, Group, Kind, Phase, Who};
use crate::assign::TopicPartition;
use crate::planted::{self, Bug};

/// An answer, a rejection, or `None`: not yet.
pub type Answer<T> = Option<Result<T, Code>>;

/// The response to JoinGroup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joined<'a> {
    /// The generation, or its epoch in a group of the consumer protocol.
    pub generation: i32,
    /// Such as `consumer`.
    pub protocol_type: Option<&'a str>,
    /// The protocol that was chosen.
    pub protocol: Option<&'a str>,
    /// The member's current id.
    pub member: String,
    /// The classic group; `None` if the coordinator assigns, or the generation is already over.
    pub group: Option<&'a Classic>,
}

impl<'a> Joined<'a> {
    fn of(group: &'a Classic, member: String) -> Self {
        let (protocol_type, protocol) = (group.protocol_type.as_deref(), group.protocol.as_deref());
        Joined { generation: group.generation, protocol_type, protocol, member, group: Some(group) }
    }

    /// The generation ended before the member got its response. Its SyncGroup tells it to rejoin.
    fn over(group: &'a Classic, member: String) -> Self {
        let of_member = group.members.get(&member).and_then(|member| member.protocols.first());
        let protocol = group.protocol.as_deref().or(of_member.map(|protocol| protocol.name.as_str()));
        Joined { protocol, group: None, ..Joined::of(group, member) }
    }

    /// The member that computes the assignment.
    pub fn leader(&self) -> Option<&'a String> {
        self.group.and_then(|group| group.leader.as_ref())
    }

    /// Whether this member is the leader, which gets all members' metadata even if nothing changed (KIP-814).
    pub fn leads(&self) -> bool {
        self.leader() == Some(&self.member)
    }

    /// The assignment of this generation is there already: the leader need not make one (KIP-814).
    pub fn skip_assignment(&self) -> bool {
        self.leads() && self.group.is_some_and(|group| group.phase == Phase::Stable)
    }

    /// Every member's id, instance id and metadata for the chosen protocol.
    pub fn members(&self) -> impl Iterator<Item = (&String, Option<&String>, Vec<u8>)> {
        let protocol = self.protocol.unwrap_or_default();
        let all = self.group.into_iter().flat_map(|group| &group.members);
        all.map(move |(id, member)| (id, member.instance.as_ref(), member.metadata(protocol)))
    }
}

/// A member's assignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Share {
    /// As the group's leader encoded it.
    Bytes(Vec<u8>),
    /// As the coordinator computed it.
    Partitions(BTreeSet<TopicPartition>),
}

impl CoordinatorMachine {
    /// The response to JoinGroup.
    pub fn join_answer(&self, who: &Who) -> Answer<Joined<'_>> {
        let group = match self.kind(who) {
            Ok(Kind::Classic(group)) => group,
            Ok(Kind::Consumer(group)) => return Some(group.joined(who)),
            Ok(Kind::Share(_)) => return Some(Err(Code::UnknownMemberId)),
            Err(code) => return Some(Err(code)),
        };
        let member = match group.named(who) {
            Ok(member) => member,
            Err(code) => return Some(Err(code)),
        };
        match group.phase {
            Phase::Preparing if group.members.get(&member).is_some_and(|member| member.ready) => None,
            Phase::Preparing => Some(Ok(Joined::over(group, member))),
            _ => Some(Ok(Joined::of(group, member))),
        }
    }

    /// The response to SyncGroup.
    pub fn sync_answer(&self, who: &Who) -> Answer<Share> {
        let group = match self.kind(who) {
            Ok(Kind::Classic(group)) => group,
            Ok(Kind::Consumer(group)) => return Some(group.share(who)),
            Ok(Kind::Share(_)) => return Some(Err(Code::UnknownMemberId)),
            Err(code) => return Some(Err(code)),
        };
        let member = match group.current(who) {
            Ok(member) => member,
            Err(code) => return Some(Err(code)),
        };
        let assigned = || Share::Bytes(member.assignment.clone());
        match group.phase {
            Phase::Stable => Some(Ok(assigned())),
            Phase::Completing if planted::is(Bug::DoubleOwner) => Some(Ok(assigned())),
            Phase::Completing => None,
            Phase::Preparing | Phase::Empty => Some(Err(Code::RebalanceInProgress)),
        }
    }

    /// The response to Heartbeat.
    ///
    /// # Errors
    /// `UnknownMemberId`, `FencedInstanceId`, `IllegalGeneration`; `RebalanceInProgress`: the member should join again.
    pub fn heartbeat(&self, who: &Who) -> Result<(), Code> {
        let group = match self.kind(who)? {
            Kind::Classic(group) => group,
            Kind::Consumer(group) => return group.classic_heartbeat(who),
            Kind::Share(_) => return Err(Code::UnknownMemberId),
        };
        group.current(who)?;
        match group.phase {
            Phase::Preparing => Err(Code::RebalanceInProgress),
            Phase::Completing | Phase::Stable | Phase::Empty => Ok(()),
        }
    }

    fn kind(&self, who: &Who) -> Result<&Kind, Code> {
        self.group(&who.group).map(|Group { kind, .. }| kind).ok_or(Code::UnknownMemberId)
    }
}

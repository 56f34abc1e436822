//! Online migration between the protocols (KIP-848). The first consumer-protocol member upgrades a classic group, and
//! the last to leave downgrades it. In between, classic members get their assignments through JoinGroup and SyncGroup.
//! Invariant: across both changes a member owns the partitions that it may be reading, until it reports them revoked.

mod types;

use std::collections::{BTreeMap, BTreeSet};

pub use types::{ClassicSide, Embedded, Migration};

use super::consumer::JOINS;
use super::{
    Beat, Beaten, Classic, Code, Consumer, ConsumerMember, Join, Joined, Kind, Member, Phase, Protocol, Share,
    Subscription, Sync, Who,
};
use crate::apply::At;
use crate::ids::TopicId;

/// The type of protocol whose metadata the coordinator understands.
pub const CONSUMER: &str = "consumer";

impl Kind {
    /// Applies a heartbeat, then downgrades the group if its last consumer-protocol member has left.
    pub(super) fn beat(&mut self, at: At, beat: Beat) -> Result<Beaten, Code> {
        let Kind::Consumer(group) = self else { return Err(Code::GroupIdNotFound) };
        let beaten = group.beat(at, beat)?;
        self.downgrade_if_due(at);
        Ok(beaten)
    }

    /// Downgrades the group to the classic protocol if that is due. All members must then rejoin.
    pub(super) fn downgrade_if_due(&mut self, at: At) {
        if let Kind::Consumer(group) = self
            && group.is_downgrade_due()
        {
            *self = Kind::Classic(group.classic(at));
        }
    }
}

impl Consumer {
    /// Upgrades a classic group; `None` if policy or size forbids that, or a member is not a consumer.
    pub(super) fn of(classic: &Classic, beat: &Beat) -> Option<Consumer> {
        let fits = beat.migration.upgrades && classic.members.len() <= beat.members_max as usize;
        if !fits || classic.protocol_type.as_deref() != Some(CONSUMER) {
            return None;
        }
        let named: BTreeMap<&str, TopicId> = beat.named.iter().map(|(name, topic)| (name.as_str(), *topic)).collect();
        // Epoch 0 means "joining", and no member has seen a generation below 1.
        let mut group = Consumer { epoch: classic.generation.max(1), ..Consumer::default() };
        for (id, member) in &classic.members {
            let member = ConsumerMember::upgraded(member, group.epoch, &named)?;
            group.take(id, member);
        }
        Some(group)
    }

    /// Adds a member with its partitions, except those that another member already owns.
    fn take(&mut self, id: &str, mut member: ConsumerMember) {
        member.assigned.retain(|topic_partition| !self.owners.contains_key(topic_partition));
        self.owners.extend(member.assigned.iter().map(|topic_partition| (*topic_partition, id.to_owned())));
        self.target.insert(id.to_owned(), member.assigned.clone());
        self.members.insert(id.to_owned(), member);
    }

    /// Whether only members of the classic protocol are left, and may be a group of that protocol.
    pub(super) fn is_downgrade_due(&self) -> bool {
        let all_classic = self.members.values().all(|member| member.classic.is_some());
        !self.members.is_empty() && all_classic && self.members.len() <= self.downgrade_max as usize
    }

    /// The downgraded group, whose generation is this group's epoch.
    fn classic(&self, at: At) -> Classic {
        let members = self.members.iter().filter_map(|(id, member)| Some((id.clone(), member.downgraded()?)));
        Classic {
            phase: Phase::Preparing,
            generation: self.epoch,
            protocol_type: Some(CONSUMER.to_owned()),
            members: members.collect(),
            since_ms: at.leader_ts,
            ..Classic::default()
        }
    }

    /// JoinGroup: the member is answered at once, with its epoch as generation. Gives its id.
    pub(super) fn join(&mut self, at: At, join: Join) -> Result<String, Code> {
        let Some(embedded) = join.embedded.clone().filter(|_| self.fits(&join)) else {
            return Err(Code::InconsistentGroupProtocol);
        };
        let Who { group, member: id, instance, .. } = join.who.clone();
        let known = self.classic_member(&join.who).map(|(_, member)| member.epoch);
        let epoch = match known {
            Ok(epoch) => epoch.max(JOINS),
            Err(code) if !join.is_new => return Err(code),
            Err(_) if join.migration == Migration::default() => return Err(Code::InconsistentGroupProtocol),
            Err(_) => JOINS,
        };
        let topics = embedded.topics.iter().map(|(topic, _)| *topic).collect();
        let Member { client_id, client_host, session_timeout_ms, rebalance_timeout_ms, protocols, .. } = join.member;
        let beat = Beat {
            who: Who { group, member: id.clone(), instance, generation: epoch },
            client_id,
            client_host,
            rebalance_timeout_ms: Some(rebalance_timeout_ms),
            subscription: Some(Subscription { names: join.member.topics, topics, ..Subscription::default() }),
            topics: embedded.topics,
            owned: Some(embedded.owned),
            members_max: join.members_max,
            classic: Some(ClassicSide { session_timeout_ms, protocols }),
            named: Vec::new(),
            migration: join.migration,
        };
        self.beat(at, beat)?;
        Ok(id)
    }

    /// Whether the member is a consumer and shares a protocol with all other classic members.
    fn fits(&self, join: &Join) -> bool {
        let same = |id: &String, member: &ConsumerMember| {
            *id == join.who.member || (join.who.instance.is_some() && member.instance == join.who.instance)
        };
        let others = self.members.iter().filter(|(id, member)| !same(id, member));
        let others: Vec<_> = others.filter_map(|(_, member)| member.classic.as_ref()).collect();
        let all_know = |protocol: &Protocol| others.iter().all(|other| other.knows(&protocol.name));
        join.protocol_type == CONSUMER && join.member.protocols.iter().any(all_know)
    }

    /// The member of the classic protocol that the request means.
    fn classic_member(&self, who: &Who) -> Result<(&ClassicSide, &ConsumerMember), Code> {
        let id = match who.instance.as_deref().map(|instance| self.instance(instance).ok_or(Code::UnknownMemberId)) {
            None => &who.member,
            Some(holder) if holder? == &who.member => &who.member,
            Some(_) => return Err(Code::FencedInstanceId),
        };
        let member = self.members.get(id).ok_or(Code::UnknownMemberId)?;
        member.classic.as_ref().map(|side| (side, member)).ok_or(Code::UnknownMemberId)
    }

    /// Like `classic_member`, but also checks the epoch.
    fn current_classic(&self, who: &Who) -> Result<(&ClassicSide, &ConsumerMember), Code> {
        let (side, member) = self.classic_member(who)?;
        if who.generation == member.epoch { Ok((side, member)) } else { Err(Code::IllegalGeneration) }
    }

    /// The response to JoinGroup.
    pub(super) fn joined(&self, who: &Who) -> Result<Joined<'_>, Code> {
        let (side, member) = self.classic_member(who)?;
        let protocol = side.protocols.first().map(|protocol| protocol.name.as_str());
        let (generation, protocol_type) = (member.epoch, Some(CONSUMER));
        Ok(Joined { generation, protocol_type, protocol, member: who.member.clone(), group: None })
    }

    /// Validates a SyncGroup.
    pub(super) fn synced(&self, sync: &Sync) -> Result<(), Code> {
        let (side, _) = self.current_classic(&sync.who)?;
        let same_type = sync.protocol_type.as_deref().is_none_or(|said| said == CONSUMER);
        if !same_type || sync.protocol.as_deref().is_some_and(|said| !side.knows(said)) {
            return Err(Code::InconsistentGroupProtocol);
        }
        self.share(&sync.who).map(drop)
    }

    /// The response to SyncGroup: the member's partitions, or `RebalanceInProgress` if it must rejoin first.
    pub(super) fn share(&self, who: &Who) -> Result<Share, Code> {
        let (_, member) = self.current_classic(who)?;
        if member.epoch < self.epoch && member.revoking.is_empty() {
            return Err(Code::RebalanceInProgress);
        }
        Ok(Share::Partitions(member.assigned.clone()))
    }

    /// The response to a classic Heartbeat.
    pub(super) fn classic_heartbeat(&self, who: &Who) -> Result<(), Code> {
        self.current_classic(who)?;
        if self.must_join(&who.member) { Err(Code::RebalanceInProgress) } else { Ok(()) }
    }

    /// Whether a classic member must rejoin: to reach the group's epoch, get freed partitions or confirm a revocation.
    fn must_join(&self, id: &str) -> bool {
        self.members.get(id).is_some_and(|member| !member.revoking.is_empty()) || self.next(id, None).is_some()
    }

    /// The members that must revoke partitions or rejoin, each with its rebalance timeout in ms.
    pub fn owing(&self) -> impl Iterator<Item = (&String, i32)> {
        let owes = |(id, member): &(&String, &ConsumerMember)| {
            !member.revoking.is_empty() || (member.classic.is_some() && self.must_join(id))
        };
        self.members.iter().filter(owes).map(|(id, member)| (id, member.rebalance_timeout_ms))
    }
}

impl ConsumerMember {
    /// A classic member's own session timeout; `None` for other members, whose timeout the coordinator sets.
    pub fn session_timeout_ms(&self) -> Option<i32> {
        self.classic.as_ref().map(|side| side.session_timeout_ms)
    }

    fn upgraded(member: &Member, epoch: i32, named: &BTreeMap<&str, TopicId>) -> Option<Self> {
        let topics = member.topics.iter().filter_map(|name| named.get(name.as_str()).copied()).collect();
        Some(ConsumerMember {
            instance: member.instance.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            subscription: Subscription { names: member.topics.clone(), topics, ..Subscription::default() },
            epoch,
            epoch_before: epoch,
            assigned: member.owns.clone()?,
            revoking: BTreeSet::new(),
            classic: Some(ClassicSide {
                session_timeout_ms: member.session_timeout_ms,
                protocols: member.protocols.clone(),
            }),
        })
    }

    fn downgraded(&self) -> Option<Member> {
        let side = self.classic.clone()?;
        Some(Member {
            instance: self.instance.clone(),
            client_id: self.client_id.clone(),
            client_host: self.client_host.clone(),
            session_timeout_ms: side.session_timeout_ms,
            rebalance_timeout_ms: self.rebalance_timeout_ms,
            protocols: side.protocols,
            topics: self.subscription.names.clone(),
            owns: Some(self.assigned.union(&self.revoking).copied().collect()),
            ..Member::default()
        })
    }
}

#[cfg(test)]
mod tests;

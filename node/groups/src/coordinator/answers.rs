//! Answers held JoinGroup and SyncGroup requests once the replicated machine has their responses.
use std::collections::BTreeMap;

use model::coordinator::{self, Command, CoordinatorMachine, Group, Who};
use node_base::router::shard::{CoordinatorError, JoinResult, SyncResult};
use tokio::time::Instant;

use super::timers::PhaseSummary;
use super::volatile::Waiting;
use super::{After, Coordinator};

impl Coordinator {
    /// Updates the timers of a changed group and answers its held requests. `only_joined` means that no waiting member
    /// can have been evicted.
    pub(super) fn group_changed(&mut self, group: &str, only_joined: bool, now: Instant) {
        let summary =
            self.read(|machine| machine.group(group).and_then(Group::classic).map(PhaseSummary::of)).flatten();
        let same_phase = self.set_phase_timer(group, summary.as_ref(), now);
        self.set_revocations(group, now);
        // The subscriptions of classic members were resolved outside this actor, possibly in an older image.
        self.refresh_group(group, |consumer| consumer.members.values().any(|member| member.classic.is_some()));
        let still_collecting = only_joined && same_phase && summary.as_ref().is_some_and(PhaseSummary::is_preparing);
        let Some(volatile) = self.groups.get_mut(group) else { return };
        let joins = if still_collecting { BTreeMap::new() } else { std::mem::take(&mut volatile.joins) };
        let syncs = std::mem::take(&mut volatile.syncs);
        let joined = self.answer_ready(joins, joined);
        let synced = self.answer_ready(syncs, synced);
        let Some(volatile) = self.groups.get_mut(group) else { return };
        volatile.joins.extend(joined);
        volatile.syncs.extend(synced);
        if volatile.is_idle() {
            self.groups.remove(group);
        }
    }

    /// Answers the requests that have a response, and returns the others.
    fn answer_ready<T>(
        &mut self,
        waiting: BTreeMap<String, Waiting<T>>,
        answer: impl Fn(&CoordinatorMachine, &Who) -> Option<Result<T, coordinator::Code>>,
    ) -> Vec<(String, Waiting<T>)> {
        if waiting.is_empty() {
            return Vec::new();
        }
        let answers: Vec<_> = self
            .read(|machine| waiting.values().map(|waiting| answer(machine, &waiting.who)).collect())
            .unwrap_or_default();
        let mut rest = Vec::new();
        for ((id, waiting), answer) in waiting.into_iter().zip(answers) {
            let Some(answer) = answer else {
                rest.push((id, waiting));
                continue;
            };
            self.touch(&waiting.who);
            if waiting.reply_to.send(answer.map_err(CoordinatorError::from)).is_err() {
                self.expire_if_idle(waiting.who);
            }
        }
        rest
    }

    /// Removes a consumer that hung up while it waited, if it reads no partition. Otherwise the group would wait a
    /// session for it, in which the next member may give up as well.
    fn expire_if_idle(&mut self, who: Who) {
        let is_idle = self.read(|machine| {
            let member = machine.group(&who.group)?.classic()?.members.get(&who.member)?;
            Some(member.instance.is_none() && member.owns.as_ref()?.is_empty())
        });
        if is_idle.flatten() == Some(true) {
            self.queue.push_back((Command::Expire(Who { generation: -1, ..who }), After::Nothing));
        }
    }
}

fn joined(machine: &CoordinatorMachine, who: &Who) -> Option<Result<JoinResult, coordinator::Code>> {
    let joined = |joined: coordinator::Joined<'_>| JoinResult {
        generation: joined.generation,
        protocol_type: joined.protocol_type.map(str::to_owned),
        protocol: joined.protocol.map(str::to_owned),
        leader: joined.leader().cloned().unwrap_or_default(),
        skip_assignment: joined.skip_assignment(),
        members: match joined.leads() {
            true => {
                joined.members().map(|(id, instance, metadata)| (id.clone(), instance.cloned(), metadata)).collect()
            }
            false => Vec::new(),
        },
        member: joined.member,
    };
    machine.join_answer(who).map(|answer| answer.map(joined))
}

fn synced(machine: &CoordinatorMachine, who: &Who) -> Option<Result<SyncResult, coordinator::Code>> {
    let joined = machine.join_answer(who).and_then(Result::ok);
    let owned = |name: Option<&str>| name.map(str::to_owned);
    let synced = |share| SyncResult {
        protocol_type: owned(joined.as_ref().and_then(|joined| joined.protocol_type)),
        protocol: owned(joined.as_ref().and_then(|joined| joined.protocol)),
        share,
    };
    machine.sync_answer(who).map(|answer| answer.map(synced))
}

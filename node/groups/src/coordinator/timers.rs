//! The coordinator's timers: sessions, rebalance phases and offset retention.
//! An expired timer only proposes a command; the replicated machine makes the change.
use std::time::Duration;

use model::coordinator::share::ShareGroup;
use model::coordinator::{Classic, Command, Group, Kind, Phase, Retention, Turn as Ends, Who};
use model::tally::Tally;
use tokio::time::Instant;

use super::volatile::{Alarm, PhaseTimer, Session};
use super::{After, Coordinator};

/// Offsets that one command forgets at most.
const OFFSETS_PER_COMMAND: u32 = 1_000;
/// The delay before a timer proposes its command again, in case the proposal was lost.
pub(super) const RETRY: Duration = Duration::from_secs(5);

/// What a group's timers depend on.
pub(super) struct PhaseSummary {
    of: (Phase, i32),
    gathers: bool,
    size: usize,
    rebalance_timeout: Duration,
}

impl PhaseSummary {
    pub(super) fn of(group: &Classic) -> Self {
        Self {
            of: (group.phase, group.generation),
            gathers: group.gathers,
            size: group.members.len(),
            rebalance_timeout: milliseconds(group.rebalance_timeout_ms().into()),
        }
    }

    /// Whether the group still collects joins, so that none can be answered yet.
    pub(super) fn is_preparing(&self) -> bool {
        self.of.0 == Phase::Preparing
    }
}

pub(super) fn milliseconds(value: i64) -> Duration {
    Duration::from_millis(u64::try_from(value).unwrap_or(0))
}

impl Coordinator {
    /// The value of a numeric broker config on this node.
    pub(super) fn number(&self, key: &str) -> i64 {
        let image = self.context.image.borrow();
        image.configs().broker_value(key, Some(self.context.node)).parse().unwrap_or(0)
    }

    /// The session timeout of a group's consumer-protocol members, or of a share group's members.
    pub(super) fn session_timeout(&self, group: &str) -> Duration {
        let is_share = self.read(|machine| machine.group(group).and_then(Group::share).is_some()) == Some(true);
        let (image, node) = (self.context.image.borrow(), self.context.node);
        if is_share {
            return milliseconds(image.configs().share_session_ms(group, node));
        }
        milliseconds(image.configs().group_value(group, "consumer.session.timeout.ms", Some(node)).parse().unwrap_or(0))
    }

    /// Restarts all session and phase timers, and proposes this node's limits for the shard.
    pub(super) fn take_over(&mut self, now: Instant) {
        let of = |group: &Group| -> Vec<(String, Option<i32>)> {
            match &group.kind {
                Kind::Classic(classic) => {
                    classic.members.iter().map(|(id, member)| (id.clone(), Some(member.session_timeout_ms))).collect()
                }
                Kind::Consumer(consumer) | Kind::Share(ShareGroup { membership: consumer, .. }) => {
                    consumer.members.iter().map(|(id, member)| (id.clone(), member.session_timeout_ms())).collect()
                }
            }
        };
        let all = self.read(|machine| machine.groups().map(|(id, group)| (id.clone(), of(group))).collect::<Vec<_>>());
        for (group, members) in all.unwrap_or_default() {
            for (member, timeout_ms) in members {
                let timeout = timeout_ms.map_or_else(|| self.session_timeout(&group), |ms| milliseconds(ms.into()));
                self.set_session(&group, &member, timeout, now);
                self.inherit_partitions(&Who { group: group.clone(), member, ..Who::default() });
            }
            self.group_changed(&group, false, now);
        }
        let bounds = self.context.shard_bounds;
        if self.read(|machine| machine.bounds() != bounds).unwrap_or(false) {
            self.queue.push_back((Command::Bound(bounds), After::Nothing));
        }
        self.tally = Tally::default();
        self.deletion = None;
        self.refreshed = None;
        self.follow_image();
        self.alarms.set(now, Alarm::Retention);
        self.inherit_transactions(now);
    }

    /// Begins the session of a member that has joined.
    pub(super) fn begin_session(&mut self, who: &Who, now: Instant) {
        let timeout = self.read(|machine| match &machine.group(&who.group)?.kind {
            Kind::Classic(group) => Some(group.members.get(&who.member)?.session_timeout_ms),
            Kind::Consumer(group) => group.members.get(&who.member)?.session_timeout_ms(),
            Kind::Share(_) => None,
        });
        if let Some(timeout_ms) = timeout.flatten() {
            self.set_session(&who.group, &who.member, milliseconds(timeout_ms.into()), now);
        }
    }

    pub(super) fn set_session(&mut self, group: &str, member: &str, timeout: Duration, now: Instant) {
        let volatile = self.groups.entry(group.to_owned()).or_default();
        let deadline = now + timeout;
        // The existing alarm is early enough, unless the timeout has become shorter.
        let has_alarm = volatile.sessions.get(member).is_some_and(|session| session.deadline <= deadline);
        let held_since = volatile.sessions.remove(member).map(|session| session.held_since).unwrap_or_default();
        volatile.sessions.insert(member.to_owned(), Session { held_since, ..Session::new(deadline, timeout) });
        if !has_alarm {
            self.alarms.set(deadline, Alarm::Session(group.to_owned(), member.to_owned()));
        }
    }

    /// Extends the member's session.
    pub(super) fn touch(&mut self, who: &Who) {
        if let Some(session) = self.session(who) {
            session.deadline = Instant::now() + session.timeout;
        }
    }

    pub(super) fn session(&mut self, who: &Who) -> Option<&mut Session> {
        self.groups.get_mut(&who.group)?.sessions.get_mut(&who.member)
    }

    /// Sets or clears the timer of the group's rebalance phase. Returns whether the same phase is still running.
    pub(super) fn set_phase_timer(&mut self, group: &str, summary: Option<&PhaseSummary>, now: Instant) -> bool {
        let summary = summary.filter(|summary| matches!(summary.of.0, Phase::Preparing | Phase::Completing));
        let Some(summary) = summary else {
            if let Some(volatile) = self.groups.get_mut(group) {
                volatile.phase_timer = None;
            }
            return false;
        };
        let delay = milliseconds(self.number("group.initial.rebalance.delay.ms"));
        let volatile = self.groups.entry(group.to_owned()).or_default();
        if volatile.phase_timer.as_ref().is_some_and(|phase_timer| phase_timer.of == summary.of) {
            return true;
        }
        let last = now + summary.rebalance_timeout;
        let due = if summary.gathers { last.min(now + delay) } else { last };
        volatile.phase_timer = Some(PhaseTimer { of: summary.of, due, last, size: summary.size });
        self.alarms.set(due, Alarm::PhaseTimer(group.to_owned()));
        false
    }

    /// Acts on every alarm that is due.
    pub(super) fn fire_alarms(&mut self, now: Instant) {
        while let Some(alarm) = self.alarms.due(now) {
            match alarm {
                Alarm::Session(group, member) => self.end_session(group, member, now),
                Alarm::Revocation(group, member) => self.end_revocation(group, member, now),
                Alarm::Fetch(group, member) => self.end_fetch(group, member, now),
                Alarm::PhaseTimer(group) => self.end_phase(group, now),
                Alarm::Retention => {
                    self.expire_offsets();
                    self.expire_ids();
                    let every = milliseconds(self.number("offsets.retention.check.interval.ms"));
                    self.alarms.set(now + every.max(RETRY), Alarm::Retention);
                }
                Alarm::Transaction(id) => self.time_out(id, now),
                Alarm::Held(id) => self.release_overdue(&id, now),
                Alarm::Markers => self.resend_markers(now),
                Alarm::Completion => self.complete_transactions(),
            }
        }
    }

    /// Expires a member, unless its session was extended, it waits for a response, or it has left.
    fn end_session(&mut self, group: String, member: String, now: Instant) {
        let is_member = |group: &Group| match &group.kind {
            Kind::Classic(classic) => classic.members.contains_key(&member),
            Kind::Consumer(consumer) => consumer.members.contains_key(&member),
            Kind::Share(share) => share.membership.members.contains_key(&member),
        };
        let is_member = self.read(|machine| machine.group(&group).is_some_and(is_member)).unwrap_or(false);
        let Some(volatile) = self.groups.get_mut(&group) else { return };
        let waits = volatile.waits(&member);
        let Some(session) = volatile.sessions.get_mut(&member) else { return };
        let silent = session.deadline <= now;
        if silent && !is_member {
            volatile.sessions.remove(&member);
            if volatile.is_idle() {
                self.groups.remove(&group);
            }
            return;
        }
        if silent {
            session.deadline = now + session.timeout;
        }
        self.alarms.set(session.deadline, Alarm::Session(group.clone(), member.clone()));
        if silent && !waits {
            tracing::info!(group, member, "removing a group member whose session timed out");
            let who = Who { group, member, instance: None, generation: -1 };
            self.queue.push_back((Command::Expire(who), After::Nothing));
        }
    }

    /// Ends a phase, unless new members extend the initial rebalance delay.
    fn end_phase(&mut self, group: String, now: Instant) {
        let summary =
            self.read(|machine| machine.group(&group).and_then(Group::classic).map(PhaseSummary::of)).flatten();
        let delay = milliseconds(self.number("group.initial.rebalance.delay.ms"));
        let phase_timer = self.groups.get_mut(&group).and_then(|volatile| volatile.phase_timer.as_mut());
        let (Some(phase_timer), Some(summary)) = (phase_timer, summary) else { return };
        if phase_timer.due > now || phase_timer.of != summary.of {
            return;
        }
        let prolonged = summary.gathers && summary.size > phase_timer.size && now < phase_timer.last;
        phase_timer.size = summary.size;
        phase_timer.due = if prolonged { phase_timer.last.min(now + delay) } else { now + RETRY };
        self.alarms.set(phase_timer.due, Alarm::PhaseTimer(group.clone()));
        if prolonged {
            return;
        }
        let (phase, generation) = summary.of;
        let ends = Ends { group, generation };
        let command = if phase == Phase::Preparing { Command::EndJoin(ends) } else { Command::EndSync(ends) };
        self.queue.push_back((command, After::Nothing));
    }

    /// Queues the removal of expired offsets, if there are any.
    pub(super) fn expire_offsets(&mut self) {
        let ms = self.number("offsets.retention.minutes").saturating_mul(60_000);
        let now_ms = self.context.clock.wall_ms();
        if self.read(|machine| machine.has_expired(now_ms, ms)).unwrap_or(false) {
            let retention = Retention { ms, offsets_max: OFFSETS_PER_COMMAND };
            self.queue.push_back((Command::ExpireOffsets(retention), After::Nothing));
        }
    }

    /// Refreshes subscriptions, and queues the removal of the offsets of deleted topics.
    pub(super) fn follow_image(&mut self) {
        let image = self.context.image.borrow().clone();
        self.refresh(&image);
        let last = image.last_deleted();
        if self.deletion == last {
            return;
        }
        self.deletion = last;
        let topics = self.read(|machine| machine.topics()).unwrap_or_default();
        let gone: Vec<_> = topics.into_iter().filter(|topic| image.was_deleted(*topic)).collect();
        if !gone.is_empty() {
            self.queue.push_back((Command::ForgetTopics(gone), After::Nothing));
        }
    }
}

//! What a history says for certain about the records that the members of a share group hold. A hold ends by a verdict,
//! with its lock or its session, or at a new leader's recall. Only a client ends it as a failure, and only while the
//! node that has delivered the record still leads.

use std::ptr;
use std::time::Duration;

use super::queue_times::FASTER_PART;
use crate::history::shares::{
    Acknowledgement, DELIVERY_LIMIT, Delivery, LOCK_TIMEOUT, Leadership, Log, Outcome, Session, ShareGroups, Verdict,
};
use crate::history::troubles::Troubles;
use crate::history::{History, Place};

/// How long a node without faults may take to learn that a client has closed its connection.
const CLOSE_DELAY: Duration = Duration::from_millis(500);

pub struct Holds<'a> {
    pub groups: &'a ShareGroups,
    pub log: &'a Log,
    troubles: &'a Troubles,
}

impl<'a> Holds<'a> {
    pub fn of(history: &'a History) -> Self {
        let groups = &history.groups.share_groups;
        Self { groups, log: &groups.resizers, troubles: &history.queues.troubles }
    }

    /// Whether the member surely holds the record from its delivery until this time.
    pub fn lasts(&self, delivery: &Delivery, until: Duration) -> bool {
        self.lasts_but_for(None, delivery, until)
    }

    /// The deliveries of a record whose members surely hold it while `request` is served, unless that ends a hold.
    pub fn during(&self, request: &Acknowledgement, place: Place) -> Vec<&'a Delivery> {
        let (Outcome::Confirmed(until) | Outcome::NotHeld(until)) = request.outcome else { return Vec::new() };
        let earlier = self.log.deliveries_of(place).filter(|delivery| delivery.at <= request.sent);
        earlier.filter(|delivery| self.lasts_but_for(Some(request), delivery, until)).collect()
    }

    fn lasts_but_for(&self, request: Option<&Acknowledgement>, delivery: &Delivery, until: Duration) -> bool {
        let is_given_up = self.verdicts_of(delivery).any(|(one, verdict)| {
            verdict != Verdict::Renew && one.sent <= until && request.is_none_or(|request| !ptr::eq(request, one))
        });
        let is_recalled = self.leaderships(delivery).any(|new| (delivery.asked..=until).contains(&new.from));
        !is_given_up && !is_recalled && until < self.expiry(delivery) && until < self.session(delivery).alive
    }

    /// The most deliveries of a record that clients can have used up by this time, apart from one.
    pub fn failures_max(&self, place: Place, by: Duration, apart: Option<&Delivery>) -> usize {
        let others = self.log.deliveries_of(place).filter(|one| apart.is_none_or(|apart| !ptr::eq(apart, *one)));
        let seen = others.filter(|one| one.asked <= by && self.may_fail(one, by)).count();

        let written = self.groups.jobs.get(&place).map_or(Duration::ZERO, |job| job.sent);
        let lost = self.log.sessions.iter().filter(|session| session.lost_fetch.contains(&place.partition.index));
        seen + lost.filter(|session| session.alive <= by && written <= self.closed_by(session)).count()
    }

    /// Whether clients can have killed the record by this time.
    pub fn may_be_dead(&self, place: Place, by: Duration) -> bool {
        self.log.verdicts_on(place).any(|(one, verdict)| verdict == Verdict::Reject && one.sent <= by)
            || self.failures_max(place, by, None) >= DELIVERY_LIMIT
    }

    /// The latest time at which the session's node learns that the connection is closed.
    fn closed_by(&self, session: &Session) -> Duration {
        session.abandoned.map_or(Duration::MAX, |at| self.troubles.calm_from(session.node, at + CLOSE_DELAY))
    }

    fn may_fail(&self, delivery: &Delivery, by: Duration) -> bool {
        let session = self.session(delivery);
        let releases = self.verdicts_of(delivery).filter(|(_, verdict)| *verdict == Verdict::Release);
        let first = releases.map(|(one, _)| one.sent).chain(session.abandoned).fold(self.expiry(delivery), Ord::min);

        let is_accepted =
            self.verdicts_of(delivery).any(|(one, verdict)| verdict.accepts() && one.is_confirmed_before(first));
        let still_leads = self
            .leaderships(delivery)
            .any(|one| one.node == session.node && one.from <= first.max(delivery.at) && first <= one.until);
        first <= by && still_leads && !is_accepted
    }

    /// The earliest time at which the lock can run out. A member renews it at most once.
    fn expiry(&self, delivery: &Delivery) -> Duration {
        let early = self.troubles.may_be_early_by(delivery.asked, delivery.asked + 2 * LOCK_TIMEOUT);
        let lock = LOCK_TIMEOUT.saturating_sub(early) * FASTER_PART / (FASTER_PART + 1);
        let unrenewed = delivery.asked + lock;
        let renewal = self
            .verdicts_of(delivery)
            .find(|(one, verdict)| *verdict == Verdict::Renew && one.is_confirmed_before(unrenewed));
        renewal.map_or(unrenewed, |(one, _)| one.sent + lock)
    }

    /// The member's verdicts that may meet this delivery.
    fn verdicts_of(&self, delivery: &Delivery) -> impl Iterator<Item = (&Acknowledgement, Verdict)> {
        let own = self.log.verdicts_on(delivery.place);
        let own = own.filter(move |(one, _)| self.log.is_same_member(one.session, delivery.session));
        own.filter(move |(one, _)| one.sent >= delivery.at || one.outcome == Outcome::Unknown)
    }

    fn leaderships(&self, delivery: &Delivery) -> impl Iterator<Item = &Leadership> {
        self.groups.leaderships.iter().filter(move |one| one.partition == delivery.place.partition.index)
    }

    fn session(&self, delivery: &Delivery) -> &Session {
        &self.log.sessions[delivery.session]
    }
}

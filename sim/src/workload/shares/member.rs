//! An application in a share group. It fetches from the leader of each of its partitions in turn, and acknowledges at
//! once or with its next fetch. It never accepts poison. Before healing it also releases and rejects other records,
//! stalls, renews, acknowledges what another member holds, and crashes or leaves, to return with a new id.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::SmallRng;
use tokio::time::sleep;

use super::membership::Membership;
use super::session::{Ended, Session};
use crate::history::Place;
use crate::history::shares::{Delivery, LOCK_TIMEOUT, Log, POISON, Verdict};
use crate::plan::heal_time;
use crate::workload::{SharedHistory, now};

const RECORDS_MAX: i32 = 6;
/// Between two rounds of fetches.
const PAUSE_MS: Range<u64> = 20..150;
/// How long the work on the records of a response takes before healing.
const WORK_MS: Range<u64> = 20..400;

pub struct Member {
    /// With `lives`, makes the member's id unique in its group.
    number: usize,
    lives: usize,
    membership: Membership,
    sessions: BTreeMap<u32, Session>,
    history: SharedHistory,
    rng: SmallRng,
}

fn id(number: usize, lives: usize) -> String {
    format!("member-{number}-{lives}")
}

impl Member {
    pub fn new(group: &'static str, number: usize, history: SharedHistory, rng: SmallRng) -> Self {
        let membership = Membership::new(group, id(number, 0), history.clone());
        Self { number, lives: 0, membership, sessions: BTreeMap::new(), history, rng }
    }

    /// Never ends.
    pub async fn work(&mut self) {
        loop {
            self.pause(PAUSE_MS).await;
            Box::pin(self.membership.beat()).await;
            let mut wanted = Box::pin(self.membership.by_leader()).await;
            for node in self.sessions.keys() {
                wanted.entry(*node).or_default();
            }

            for (node, partitions) in wanted {
                let Err(ended) = Box::pin(self.turn_to(node, partitions)).await else { continue };
                self.membership.coordinator.client.forget_leaders();
                if ended == Ended::Member {
                    self.restart();
                    break;
                }
            }
        }
    }

    pub async fn delete_group(mut self) {
        self.sessions.clear();
        Box::pin(self.membership.leave()).await;
        Box::pin(self.membership.delete_group()).await;
    }

    fn restart(&mut self) {
        self.sessions.values().for_each(Session::abandon);
        self.sessions.clear();
        self.lives += 1;
        let group = self.membership.coordinator.group;
        self.membership = Membership::new(group, id(self.number, self.lives), self.history.clone());
    }

    async fn turn_to(&mut self, node: u32, partitions: BTreeSet<i32>) -> Result<(), Ended> {
        let mut session = match self.sessions.remove(&node) {
            Some(session) => session,
            None => {
                let version = if self.rng.random_bool(0.25) { 1 } else { 2 };
                Box::pin(Session::connect(&self.membership, node, version)).await.ok_or(Ended::Session)?
            }
        };
        if partitions.is_empty() {
            return Err(session.close().await);
        }

        let fetched = session.fetch(partitions, self.rng.random_range(1..=RECORDS_MAX)).await?;
        if fetched.has_error {
            self.membership.coordinator.client.forget_leaders();
        }
        if now() < heal_time() {
            Box::pin(self.misbehave(&mut session, &fetched.deliveries)).await?;
        }
        session.verdicts = fetched.deliveries.iter().map(|one| (one.place, self.judge(one))).collect();
        if !session.verdicts.is_empty() && self.rng.random_bool(0.5) {
            session.acknowledge().await?;
        }
        self.sessions.insert(node, session);
        Ok(())
    }

    async fn misbehave(&mut self, session: &mut Session, held: &[Delivery]) -> Result<(), Ended> {
        if self.rng.random_bool(0.2)
            && let Some(place) = session.log(|log| held_by_another(log, session.number))
        {
            session.verdicts.insert(place, Verdict::Accept);
            session.acknowledge().await?;
        }
        let Some(first) = held.first() else { return Ok(()) };

        self.pause(WORK_MS).await;
        match self.rng.random_range(0..100) {
            0..4 => {
                self.history.borrow_mut().count("share member crashed");
                session.abandon();
                return Err(Ended::Member);
            }
            4..7 => {
                session.verdicts.insert(first.place, self.judge(first));
                session.close().await;
                Box::pin(self.membership.leave()).await;
                return Err(Ended::Member);
            }
            7..10 => sleep(LOCK_TIMEOUT * 5 / 4).await,
            10..14 if session.version == 2 => {
                sleep(LOCK_TIMEOUT / 3).await;
                session.verdicts = held.iter().map(|one| (one.place, Verdict::Renew)).collect();
                session.acknowledge().await?;
                self.history.borrow_mut().count("share member renewed");
                // Beyond the end of the first lock.
                sleep(LOCK_TIMEOUT * 2 / 3).await;
            }
            _ => {}
        }
        Ok(())
    }

    fn judge(&mut self, delivery: &Delivery) -> Verdict {
        let Some(value) = &delivery.value else { return Verdict::Gap };
        if value.ends_with(POISON) {
            return Verdict::Release;
        }
        match self.rng.random_range(0..100) {
            _ if now() >= heal_time() => Verdict::Accept,
            0..8 => Verdict::Release,
            8..11 => Verdict::Reject,
            11..13 => Verdict::Gap,
            _ => Verdict::Accept,
        }
    }

    async fn pause(&mut self, ms: Range<u64>) {
        sleep(Duration::from_millis(self.rng.random_range(ms))).await;
    }
}

/// The last record that the session's node has delivered to another member, unless that member has judged it.
fn held_by_another(log: &Log, session: usize) -> Option<Place> {
    let is_foreign = |one: &&Delivery| {
        log.sessions[one.session].node == log.sessions[session].node && !log.is_same_member(one.session, session)
    };
    let last = log.deliveries.iter().rfind(is_foreign)?;
    let is_open = log.verdicts_on(last.place).all(|(one, _)| one.sent < last.at);
    let is_own = log.deliveries_of(last.place).any(|one| one.session == session);
    (is_open && !is_own).then_some(last.place)
}

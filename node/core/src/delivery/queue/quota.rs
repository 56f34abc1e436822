//! What a connection's quotas do to its subscriptions. A rate lowers credit and never holds a delivery back, so a
//! message waits in its queue, where other consumers can have it and no timeout runs.
use std::sync::{Arc, Weak};
use std::task::Context;
use std::time::Duration;

use futures::future::{BoxFuture, join};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::gateway::Subscription;
use crate::access::{Rate, Throttle};
use crate::delivery::types::AnswerDelay;

/// A consumer's credit covers its rate for 1/`STEPS` of a second, and a pause lasts at least as long. The meter saves
/// that time up, and the leader hears of few pauses.
const STEPS: u32 = 10;

/// The credit of one subscription: what its client asks for, within `consumer_byte_rate`.
pub struct MeteredCredit {
    throttle: Throttle,
    asked: u32,
    /// `None` without a quota.
    allowed: Option<u32>,
    /// The size of the largest recent delivery; 0 before the first.
    message_bytes: u64,
    pause: Option<BoxFuture<'static, ()>>,
}

impl MeteredCredit {
    pub fn new(throttle: Throttle, asked: u32) -> Self {
        let mut credit = Self { throttle, asked, allowed: None, message_bytes: 0, pause: None };
        let debt = credit.throttle.debt(Rate::Consume);
        credit.allow(0, debt);
        credit
    }

    pub fn granted(&self) -> u32 {
        self.allowed.map_or(self.asked, |allowed| allowed.min(self.asked))
    }

    pub fn ask(&mut self, subscription: &Subscription, asked: u32) {
        self.asked = asked;
        subscription.set_credit(self.granted());
    }

    /// As [`Subscription::retire`]. A pause that is not polled would hold up the other waits of its connection.
    pub fn retire(&mut self, subscription: &Subscription) {
        self.pause = None;
        subscription.retire();
    }

    /// Charges a delivery. The subscription has one owner, and another for each unsettled delivery.
    pub fn spend(&mut self, subscription: &Arc<Subscription>, bytes: usize) {
        self.message_bytes = (self.message_bytes / 8 * 7).max(bytes as u64);
        let debt = self.throttle.spend(Rate::Consume, bytes);
        self.update(subscription, debt);
    }

    /// Ends a pause whose debt is paid, or has `context` woken then.
    pub fn poll_resume(&mut self, subscription: &Arc<Subscription>, context: &mut Context<'_>) {
        if self.pause.take_if(|pause| pause.as_mut().poll(context).is_ready()).is_some() {
            self.update(subscription, Duration::ZERO);
        }
    }

    fn update(&mut self, subscription: &Arc<Subscription>, debt: Duration) {
        let before = self.granted();
        self.allow(Arc::strong_count(subscription) as u64 - 1, debt);
        if self.granted() != before {
            subscription.set_credit(self.granted());
        }
    }

    /// Credit only grows between two pauses, so a consumer below its rate causes no traffic to the leader.
    fn allow(&mut self, unsettled: u64, debt: Duration) {
        if self.pause.is_none() && !debt.is_zero() {
            let throttle = self.throttle.clone();
            self.pause = Some(Box::pin(async move {
                join(throttle.wait(Rate::Consume), sleep(Duration::from_secs(1) / STEPS)).await;
            }));
        }
        if self.pause.is_some() {
            self.allowed = Some(0);
            return;
        }

        self.allowed = self.throttle.rate(Rate::Consume).map(|rate| {
            let step = (rate / u64::from(STEPS)).checked_div(self.message_bytes).unwrap_or(0);
            u32::try_from(unsettled + step + 1).unwrap_or(u32::MAX).max(self.allowed.unwrap_or(0))
        });
    }
}

/// The subscriptions whose acknowledgements come over one connection.
#[derive(Default)]
pub struct Acknowledgers(Mutex<Delayed>);

#[derive(Default)]
struct Delayed {
    delay: AnswerDelay,
    subscriptions: Vec<Weak<Subscription>>,
}

impl Acknowledgers {
    pub fn add(&self, subscription: &Arc<Subscription>) {
        let Delayed { delay, subscriptions } = &mut *self.0.lock();
        // Ended subscriptions are dropped whenever the list has doubled, which bounds it.
        if subscriptions.len() == subscriptions.capacity() {
            subscriptions.retain(|one| one.strong_count() > 0);
            subscriptions.reserve(subscriptions.len());
        }
        subscriptions.push(Arc::downgrade(subscription));
        if *delay != AnswerDelay::None {
            subscription.set_answer_delay(*delay);
        }
    }

    pub fn set_delay(&self, delay: AnswerDelay) {
        let mut delayed = self.0.lock();
        if std::mem::replace(&mut delayed.delay, delay) != delay {
            delayed.subscriptions.iter().filter_map(Weak::upgrade).for_each(|one| one.set_answer_delay(delay));
        }
    }
}

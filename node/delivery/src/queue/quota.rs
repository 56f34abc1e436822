//! Applies the quotas of a client connection to its subscriptions.
//!
//! Invariant: a rate limit lowers the consumer's credit, and never delays a message that the leader has already
//! delivered. Messages therefore wait in the queue, where other consumers can receive them and no acknowledgement
//! timeout runs.
use std::sync::{Arc, Weak};
use std::task::Context;
use std::time::Duration;

use futures::future::{BoxFuture, join};
use node_cluster::access::{Rate, Throttle};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::gateway::Subscription;
use crate::types::AnswerDelay;

/// A consumer's credit covers 1/`STEPS` of a second at its permitted rate, and a pause lasts at least that long. The
/// minimum keeps credit updates to the leader rare. It costs no throughput, because the rate limiter accumulates
/// allowance during the pause.
const STEPS: u32 = 10;

/// The credit of one subscription: the prefetch count that its client asks for, capped by the `consumer_byte_rate`
/// quota.
pub struct MeteredCredit {
    throttle: Throttle,
    asked: u32,
    /// The credit that the quota permits, or `None` if no quota applies.
    allowed: Option<u32>,
    /// The size of the largest recent delivery, which converts the byte rate into messages. It is 0 before the first
    /// delivery.
    message_bytes: u64,
    /// Set while the credit is zero because the quota is exceeded. Resolves when deliveries may resume.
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

    /// Changes the credit that the client asks for, and grants as much of it as the quota permits.
    pub fn ask(&mut self, subscription: &Subscription, asked: u32) {
        self.asked = asked;
        subscription.set_credit(self.granted());
    }

    /// Cancels the consumer like `Subscription::retire`, and drops its pause. A pause that is no longer polled would
    /// block the connection's other waits for the quota.
    pub fn retire(&mut self, subscription: &Subscription) {
        self.pause = None;
        subscription.retire();
    }

    /// Charges a delivery of `bytes` to the quota, and adjusts the credit. The caller must hold one reference to
    /// `subscription`, plus one for each unsettled delivery, because the reference count is used to count those
    /// deliveries.
    pub fn spend(&mut self, subscription: &Arc<Subscription>, bytes: usize) {
        self.message_bytes = (self.message_bytes / 8 * 7).max(bytes as u64);
        let debt = self.throttle.spend(Rate::Consume, bytes);
        self.update(subscription, debt);
    }

    /// Restores the credit if the consumer's pause is over. During a pause, registers `context` to be woken at its end.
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

    /// Recomputes the credit that the quota permits. A nonzero `debt`, the time until the client is within its rate
    /// again, starts a pause. Between pauses the credit only grows, so a consumer below its rate causes no steady
    /// traffic to the leader.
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

/// The subscriptions whose acknowledgements arrive over one connection. When a quota stops the node from reading that
/// connection, their leaders must be told, or the deliveries would time out.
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
        // Remove ended subscriptions whenever the list has doubled. This bounds the list at constant amortized cost.
        if subscriptions.len() == subscriptions.capacity() {
            subscriptions.retain(|one| one.strong_count() > 0);
            subscriptions.reserve(subscriptions.len());
        }
        subscriptions.push(Arc::downgrade(subscription));
        if *delay != AnswerDelay::None {
            subscription.set_answer_delay(*delay);
        }
    }

    /// Tells every subscription how long a quota currently delays its acknowledgements.
    pub fn set_delay(&self, delay: AnswerDelay) {
        let mut delayed = self.0.lock();
        if std::mem::replace(&mut delayed.delay, delay) != delay {
            delayed.subscriptions.iter().filter_map(Weak::upgrade).for_each(|one| one.set_answer_delay(delay));
        }
    }
}

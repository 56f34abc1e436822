//! RabbitMQ 4.3's delayed retry: if a queue or its policy sets `x-delayed-retry-type`, a requeued message waits before
//! its redelivery, and the delay grows linearly with each failure. A queue that sets only `x-delayed-retry-min` doubles
//! the delay instead, which is not handled here.

use super::arguments::{RETRY_TYPES, Requeue};
use super::{Policy, QueueSpec};
use crate::exchange::{ArgValue, Args};

/// A queue's settings for delayed redelivery: whether a `basic.nack`, a `basic.reject` or both delay the message, and
/// the shortest and longest delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TypedRetry {
    delayed: &'static [Requeue],
    min_ms: i64,
    max_ms: i64,
}

impl TypedRetry {
    /// Reads a queue's settings for delayed redelivery, or returns `None` if neither the queue nor its policy sets
    /// `delayed-retry-type`. The policy's type takes precedence. If both set a delay, the lower one applies.
    pub fn of(queue: &QueueSpec, policy: Option<&Policy>) -> Option<Self> {
        let by_policy = policy.and_then(|policy| policy.declared.as_ref()?.get("delayed-retry-type"));
        let named = by_policy.or_else(|| queue.declared.as_ref()?.get("x-delayed-retry-type"))?.as_text()?;
        let (_, delayed) = RETRY_TYPES.into_iter().find(|(name, _)| *name == named)?;
        let own = queue.as_declared();
        let definition = policy.map(Policy::as_declared).unwrap_or_default();
        let lower = |key: &str| number(&own, &format!("x-{key}")).into_iter().chain(number(&definition, key)).min();
        let min_ms = lower("delayed-retry-min").unwrap_or(0);
        Some(Self { delayed, min_ms, max_ms: lower("delayed-retry-max").unwrap_or(min_ms) })
    }

    /// How many milliseconds a requeued message waits before its redelivery: the minimum delay times its number of
    /// failures including this one, up to the maximum delay.
    pub fn delay_ms(self, requeue: Requeue, failures: u32) -> i64 {
        if !self.delayed.contains(&requeue) {
            return 0;
        }
        self.min_ms.saturating_mul(i64::from(failures) + 1).min(self.max_ms)
    }
}

fn number(args: &Args, name: &str) -> Option<i64> {
    match args.get(name)? {
        ArgValue::Int(number) => Some(*number),
        _ => None,
    }
}

//! RabbitMQ 4.3's delayed retry, for queues whose arguments or policy set `x-delayed-retry-type`. The delay grows
//! linearly with the failures. Without a type, the queue uses `Backoff`, which doubles the delay.

use super::arguments::{RETRY_TYPES, Requeue};
use super::{Policy, QueueSpec};
use crate::exchange::{ArgValue, Args};

/// Which requeued messages wait, and for how long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TypedRetry {
    delayed: &'static [Requeue],
    min_ms: i64,
    max_ms: i64,
}

impl TypedRetry {
    /// The retry settings of a queue, or `None` if neither the queue nor the policy sets a type. The policy's type
    /// takes precedence. If both set a delay, the lower one applies.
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

    /// The delay in ms of a message that had failed `failures` times before this delivery.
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

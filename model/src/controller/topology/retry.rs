//! Delayed retry as RabbitMQ 4.3 has it, for queues whose arguments or policy name `x-delayed-retry-type`.
//! Without a type the cursor's own `Backoff` is in force, which doubles.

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
    /// `None` if neither the queue nor the policy names a type. The policy's type wins; of two times the lower wins.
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

//! RabbitMQ's policies, which set arguments for all queues and exchanges of a virtual host whose names match a pattern.
//!
//! The controller's Raft state machine stores a policy but never matches its pattern, because nodes with different
//! versions of the regular expression library could diverge. Each node matches patterns when it reads the metadata, and
//! checks all its partitions again whenever a policy changes.
//!
//! Invariant: a policy sets only the arguments that can change while a queue exists.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::arguments::text;
use super::name::check_name;
use super::{Arguments, EntityKind, QueueSpec, TopologyError, size_of};
use crate::controller::Image;
use crate::exchange::Args;
use crate::limits;

/// The queue arguments that a policy may not set, because they cannot change while a queue exists.
const FIXED: [&str; 4] = ["max-priority", "ordered-by", "single-active-consumer", "queue-type"];

/// The only policy key that applies to exchanges.
const ALTERNATE: &str = "alternate-exchange";

/// RabbitMQ policy keys, such as `ha-mode`, that Flotilla accepts but ignores for queues, because ignoring them loses
/// no message. Of these, only `max-age` has an effect, on streams.
const WITHOUT_EFFECT: [&str; 24] = [
    "cancel-on-ha-failover",
    "consumer-disconnected-timeout",
    "dead-letter-strategy",
    "ha-mode",
    "ha-params",
    "ha-promote-on-failure",
    "ha-promote-on-shutdown",
    "ha-sync-batch-size",
    "ha-sync-mode",
    "initial-cluster-size",
    "max-age",
    "max-in-memory-bytes",
    "max-in-memory-length",
    "max-segment-size",
    "member-placement-tag",
    "queue-leader-locator",
    "queue-master-locator",
    "queue-mode",
    "queue-version",
    "quorum-initial-group-size",
    "quorum-target-group-size",
    "stream-filter-size-bytes",
    "stream-max-segment-size-bytes",
    "target-group-size",
];

/// A policy's `apply-to` value, such as all queues, only quorum queues, or exchanges. Add new variants only at the end,
/// because the stored format uses a variant's position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppliesTo {
    /// The policy applies to queues and exchanges.
    All,
    /// The policy applies to RabbitMQ's queues of every type, including streams.
    Queues,
    Classic,
    Quorum,
    Streams,
    /// The policy applies only to exchanges. Requires storage level 3 (`storage.version`).
    Exchanges,
}

impl AppliesTo {
    const ALL: [(&'static str, AppliesTo); 6] = [
        ("all", AppliesTo::All),
        ("queues", AppliesTo::Queues),
        ("classic_queues", AppliesTo::Classic),
        ("quorum_queues", AppliesTo::Quorum),
        ("streams", AppliesTo::Streams),
        ("exchanges", AppliesTo::Exchanges),
    ];

    /// Parses RabbitMQ's `apply-to` value.
    ///
    /// # Errors
    /// There is no such name.
    pub fn named(name: &str) -> Result<Self, TopologyError> {
        let known = Self::ALL.into_iter().find(|(known, _)| *known == name).map(|(_, value)| value);
        let all = Self::ALL.map(|(name, _)| name).join(", ");
        known.ok_or_else(|| {
            TopologyError::Precondition(format!("invalid apply-to value '{name}': must be one of {all}"))
        })
    }

    /// The spelling of this `apply-to` value in RabbitMQ's API, such as `quorum_queues`.
    pub fn name(self) -> &'static str {
        Self::ALL.into_iter().find(|(_, known)| *known == self).map_or("", |(name, _)| name)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// The regular expression that selects queues and exchanges by name. It may match any part of the name.
    pub pattern: String,
    pub applies_to: AppliesTo,
    /// Of the matching policies, the one with the highest priority applies. In a tie the first by name wins.
    pub priority: i32,
    pub definition: Arguments,
    /// The policy's keys and values as the client sent them, including ignored keys such as `ha-mode`. `None` if the
    /// policy was set below storage level 3 (`storage.version`).
    #[serde(skip)]
    pub declared: Option<Args>,
}

impl Policy {
    /// Whether the policy covers the queue's type: classic, quorum or stream. The caller matches the name pattern.
    pub fn takes(&self, spec: &QueueSpec) -> bool {
        if spec.stream.is_some() && !self.suits_streams() {
            return false;
        }

        // A queue without a type is classic, as in RabbitMQ. A policy that was set below storage level 3
        // (`storage.version`) treats such a queue as a quorum queue, until the policy is set again.
        let untyped = if self.declared.is_some() { "classic" } else { "quorum" };
        let kind = spec.arguments.queue_type.as_deref().unwrap_or(untyped);
        match self.applies_to {
            AppliesTo::All | AppliesTo::Queues => true,
            AppliesTo::Classic => kind == "classic",
            AppliesTo::Quorum => kind == "quorum",
            AppliesTo::Streams => kind == "stream",
            AppliesTo::Exchanges => false,
        }
    }

    /// Whether setting the policy again would change whether it applies to this queue. A policy from below storage
    /// level 3 (`storage.version`) treats a queue without a type as a quorum queue, and a newer policy treats it as
    /// classic.
    pub fn changes_if_set_again(&self, spec: &QueueSpec) -> bool {
        let is_by_type = matches!(self.applies_to, AppliesTo::Classic | AppliesTo::Quorum);
        is_by_type && self.declared.is_none() && spec.arguments.queue_type.is_none()
    }

    /// Whether the policy applies to exchanges whose names match.
    pub fn takes_exchanges(&self) -> bool {
        matches!(self.applies_to, AppliesTo::All | AppliesTo::Exchanges)
    }

    /// The alternate exchange that the policy gives to exchanges that were declared without one.
    pub fn alternate(&self) -> Option<&str> {
        self.declared.as_ref()?.get(ALTERNATE)?.as_text()
    }
}

impl Arguments {
    /// Parses the definition of a policy, whose keys are queue arguments without the prefix `x-`, such as `max-length`.
    ///
    /// # Errors
    /// A value is invalid, a key is unknown (as in RabbitMQ), or a key cannot change while a queue exists.
    pub fn of_policy(definition: &Args) -> Result<Self, TopologyError> {
        let refused = |why: String| TopologyError::Precondition(format!("invalid policy: {why}"));
        let mut args = Args::new();
        for (name, value) in definition {
            if FIXED.contains(&name.as_str()) || name.starts_with("x-") {
                return Err(refused(format!("'{name}' cannot be set by a policy")));
            }
            args.insert(format!("x-{name}"), value.clone());
        }
        let (read, unknown) =
            Self::parse_known(&args).map_err(|error| refused(error.to_string().replace("'x-", "'")))?;
        for name in unknown.into_iter().filter_map(|name| name.strip_prefix("x-")) {
            if name == ALTERNATE {
                text(name, &definition[name])?;
            } else if name.starts_with("federation-") {
                return Err(refused(format!("'{name}' is not supported: Flotilla has no federation")));
            } else if !WITHOUT_EFFECT.contains(&name) {
                return Err(refused(format!("unknown key '{name}'")));
            }
        }
        Ok(read)
    }

    /// Converts queue arguments to the keys and values of a policy, so that `x-max-length` becomes `max-length`.
    pub fn definition(&self) -> Args {
        let named = self.named().into_iter();
        named.map(|(name, value)| (name.strip_prefix("x-").unwrap_or(name).to_owned(), value)).collect()
    }

    /// Merges a queue's own arguments with those of its policy. If both set a limit such as `max-length`, the lower one
    /// wins, as in RabbitMQ. For other settings, the queue's own value wins.
    #[must_use]
    pub fn with(&self, policy: &Arguments) -> Arguments {
        let own = self.clone();
        Arguments {
            message_ttl_ms: lower(own.message_ttl_ms, policy.message_ttl_ms),
            expires_ms: lower(own.expires_ms, policy.expires_ms),
            max_length: lower(own.max_length, policy.max_length),
            max_length_bytes: lower(own.max_length_bytes, policy.max_length_bytes),
            overflow: if own.overflow == Default::default() { policy.overflow } else { own.overflow },
            dead_letter_exchange: own.dead_letter_exchange.or_else(|| policy.dead_letter_exchange.clone()),
            dead_letter_routing_key: own.dead_letter_routing_key.or_else(|| policy.dead_letter_routing_key.clone()),
            max_priority: own.max_priority,
            single_active_consumer: own.single_active_consumer,
            queue_type: own.queue_type,
            delivery_limit: match (own.delivery_limit, policy.delivery_limit) {
                // Both the queue and its policy set a delivery limit, and the stricter one wins. A negative limit means
                // unlimited, so here the stricter one is the larger number.
                (Some(one), Some(other)) if one < 0 || other < 0 => Some(one.max(other)),
                (one, other) => lower(one, other),
            },
            consumer_timeout_ms: lower(own.consumer_timeout_ms, policy.consumer_timeout_ms),
            retry: own.retry.or(policy.retry),
            max_rate: lower(own.max_rate, policy.max_rate),
            dedup_ms: own.dedup_ms.or(policy.dedup_ms),
        }
    }
}

fn lower<T: Ord>(one: Option<T>, other: Option<T>) -> Option<T> {
    one.into_iter().chain(other).min()
}

impl Image {
    /// Whether a node of 0.5.0 exempts classic queues from this policy's delivery limit. This release exempts them from
    /// every policy's limit, and only keeps the stored state the same.
    pub(in crate::controller) fn spares_classic(&self, vhost: &str, policy: &str) -> bool {
        self.settings.sections.policies_sparing_classic.contains(&(vhost.to_owned(), policy.to_owned()))
    }
}

pub(in crate::controller) fn set_policy(
    image: &mut Image,
    vhost: &str,
    name: &str,
    policy: Policy,
    policies_max: usize,
) -> Result<bool, TopologyError> {
    let known = Arc::make_mut(&mut image.topology).vhost_mut(vhost)?;
    if known.policies.get(name).is_some_and(|same| **same == policy) {
        return Ok(false);
    }
    check_name(name)?;
    check_name(&policy.pattern)?;
    if name.is_empty() {
        return Err(TopologyError::Precondition("a policy needs a name".to_owned()));
    }
    if size_of(&policy.as_declared()) > limits::ARGUMENT_BYTES_MAX {
        return Err(TopologyError::Limit(format!("the definition exceeds {} bytes", limits::ARGUMENT_BYTES_MAX)));
    }
    if known.policies.len() >= policies_max && !known.policies.contains_key(name) {
        return Err(TopologyError::Limit(format!("the vhost has {policies_max} policies")));
    }
    known.policies.insert(Arc::from(name), Arc::new(policy));
    set_spares_classic(image, vhost, name, false);

    // Mark all partitions as changed. The controller never evaluates a policy's name pattern, so it cannot tell which
    // queues the policy affects.
    image.record_change_of_all();
    Ok(true)
}

/// Sets a policy, and records it for [`Image::spares_classic`] if it is new or changed.
pub(in crate::controller) fn set_policy_sparing_classic(
    image: &mut Image,
    vhost: &str,
    name: &str,
    policy: Policy,
    policies_max: usize,
) -> Result<bool, TopologyError> {
    let stored = image.topology.vhost(vhost).and_then(|known| known.policies.get(name));
    let is_new =
        stored.is_none_or(|stored| Policy { declared: policy.declared.clone(), ..(**stored).clone() } != policy);
    let spares = is_new || image.spares_classic(vhost, name);

    let changed = set_policy(image, vhost, name, policy, policies_max)?;
    set_spares_classic(image, vhost, name, spares);
    Ok(changed)
}

pub(super) fn set_spares_classic(image: &mut Image, vhost: &str, policy: &str, spares: bool) {
    if image.spares_classic(vhost, policy) == spares {
        return;
    }
    let settings = Arc::make_mut(&mut image.settings);
    let sparing = &mut Arc::make_mut(&mut settings.sections).policies_sparing_classic;
    let key = (vhost.to_owned(), policy.to_owned());
    if spares {
        sparing.insert(key);
    } else {
        sparing.remove(&key);
    }
}

pub(super) fn drop_policy(image: &mut Image, vhost: &str, name: &str) -> Result<bool, TopologyError> {
    let known = Arc::make_mut(&mut image.topology).vhost_mut(vhost)?;
    let gone = known.policies.remove(name);
    set_spares_classic(image, vhost, name, false);
    image.record_change_of_all();
    gone.map(|_| true).ok_or_else(|| TopologyError::none(EntityKind::Policy, name, vhost))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::topology::Overflow;
    use crate::exchange::ArgValue;

    fn policy(args: &[(&str, ArgValue)]) -> Result<Arguments, String> {
        let args = args.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect();
        Arguments::of_policy(&args).map_err(|error| error.to_string())
    }

    #[test]
    fn a_policy_lowers_bounds_and_gives_what_was_not_declared() {
        let given = [
            ("max-length", ArgValue::Int(10)),
            ("message-ttl", ArgValue::Int(500)),
            ("overflow", ArgValue::text("reject-publish")),
            ("dead-letter-exchange", ArgValue::text("dlx")),
            ("delivery-limit", ArgValue::Int(-1)),
        ];
        let policy = policy(&given).unwrap();
        assert_eq!(policy.definition(), given.map(|(name, value)| (name.to_owned(), value)).into());
        let bare = Arguments::default();
        assert_eq!(bare.with(&policy), policy);
        assert_eq!(bare.with(&policy).failures_max(), 0);
        let own = Arguments {
            max_length: Some(5),
            message_ttl_ms: Some(900),
            overflow: Overflow::RejectPublishDlx,
            dead_letter_exchange: Some("mine".to_owned()),
            delivery_limit: Some(3),
            ..Arguments::default()
        };
        let both = Arguments { message_ttl_ms: Some(500), ..own.clone() };
        assert_eq!(own.with(&policy), both, "the lower bounds, and a bound rather than none");
        assert_eq!(own.with(&bare), own);
    }

    #[test]
    fn a_key_that_no_policy_can_set_is_rejected_by_name() {
        let refused = |name: &str, value| policy(&[(name, value)]).unwrap_err();
        assert_eq!(
            refused("max-priority", ArgValue::Int(3)),
            "invalid policy: 'max-priority' cannot be set by a policy"
        );
        assert_eq!(refused("x-expires", ArgValue::Int(3)), "invalid policy: 'x-expires' cannot be set by a policy");
        assert_eq!(refused("max-lenght", ArgValue::Int(3)), "invalid policy: unknown key 'max-lenght'");
        let too_small = refused("expires", ArgValue::Int(0));
        assert!(too_small.contains("must be from 1") && too_small.ends_with("not 0"));
        assert!(AppliesTo::named("topics").is_err());
        assert!(refused("federation-upstream", ArgValue::text("far")).contains("no federation"));
    }
}

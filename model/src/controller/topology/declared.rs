//! Keeps the arguments of queues and exchanges, and the definitions of policies, exactly as clients sent them.
//!
//! The types of storage level 1 (`storage.version`) cannot gain a stored field, so their encoding skips the field
//! `declared`. From level 3 on, separate command variants carry the value, and a snapshot stores it in [`Declared`].
//!
//! Invariant: a repeated declaration may differ in the arguments that have no effect.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{ExchangeSpec, NewQueue, NewStream, Policy, QueueSpec, Topology, TopologyChange, VhostSnapshot};
use crate::exchange::Args;

/// The declared arguments of the whole topology, by virtual host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Declared(BTreeMap<String, OfVhost>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct OfVhost {
    queues: BTreeMap<String, Args>,
    exchanges: BTreeMap<String, Args>,
    policies: BTreeMap<String, Args>,
}

impl Declared {
    pub(in crate::controller) fn of(topology: &Topology) -> Self {
        let entry = |name: &str, declared: &Option<Args>| Some((name.to_owned(), declared.clone()?));
        let mut all = BTreeMap::new();
        for (name, vhost) in topology.vhosts.iter() {
            let queues = vhost.queues.iter().filter_map(|(name, one)| entry(name, &one.spec.declared)).collect();
            let exchanges = vhost.exchanges.iter().filter_map(|(name, one)| entry(name, &one.spec.declared)).collect();
            let policies = vhost.policies.iter().filter_map(|(name, one)| entry(name, &one.declared)).collect();
            all.insert(name.to_string(), OfVhost { queues, exchanges, policies });
        }
        Self(all)
    }

    /// Restores the field `declared`, which the encoding skips, in the queues, exchanges and policies that were decoded
    /// from a snapshot.
    pub(in crate::controller) fn fill(&self, vhosts: &mut [VhostSnapshot]) {
        for vhost in vhosts {
            let Some(kept) = self.0.get(&vhost.name) else { continue };
            for queue in &mut vhost.queues {
                queue.spec.declared = kept.queues.get(&queue.name).cloned();
            }
            for (name, spec) in &mut vhost.exchanges {
                spec.declared = kept.exchanges.get(name).cloned();
            }
            for (name, policy) in &mut vhost.policies {
                policy.declared = kept.policies.get(name).cloned();
            }
        }
    }
}

impl TopologyChange {
    /// Converts the change to its variant of storage level 3 (`storage.version`), whose encoding includes the declared
    /// arguments.
    #[must_use]
    pub fn at_level3(self) -> Self {
        match self {
            Self::DeclareQueue(new) => {
                let declared = new.spec.as_declared();
                Self::DeclareQueueAs(new, declared)
            }
            Self::DeclareExchange { name, spec } => {
                let declared = spec.as_declared();
                Self::DeclareExchangeAs(name, spec, declared)
            }
            Self::SetPolicy { name, policy } => {
                let declared = policy.as_declared();
                Self::SetPolicyAs(name, policy, declared)
            }
            other => other,
        }
    }

    /// The queue or stream that this change declares.
    pub fn new_queue(&self) -> Option<&NewQueue> {
        match self {
            Self::DeclareQueue(new)
            | Self::DeclareQueueAs(new, _)
            | Self::DeclareQueueApart(new, _)
            | Self::DeclareStream(NewStream { queue: new, .. }) => Some(new),
            _ => None,
        }
    }

    /// Converts a declaration to the variant that is rejected if the queue would use an existing topic. That variant
    /// needs no permissions on topics. Returns `None` if the change has no such variant, or already is one.
    pub fn apart(&self) -> Option<Self> {
        match self {
            Self::DeclareQueueAs(new, declared) => Some(Self::DeclareQueueApart(new.clone(), declared.clone())),
            Self::DeclareStream(new) if new.may_take_topic => {
                Some(Self::DeclareStream(NewStream { may_take_topic: false, ..new.clone() }))
            }
            _ => None,
        }
    }

    /// Converts the change to the variant for storage level 4 (`storage.version`), at which a policy's delivery limit
    /// does not apply to classic queues.
    #[must_use]
    pub fn at_level4(self) -> Self {
        match self.at_level3() {
            Self::SetPolicyAs(name, policy, declared) if policy.definition.delivery_limit.is_some() => {
                Self::SetPolicySparingClassic(name, policy, declared)
            }
            other => other,
        }
    }

    /// Converts the change to the variant for storage level 6 (`storage.version`), at which a virtual host can have
    /// more policies.
    #[must_use]
    pub fn at_level6(self) -> Self {
        match self.at_level3() {
            Self::SetPolicyAs(name, policy, declared) | Self::SetPolicySparingClassic(name, policy, declared) => {
                Self::PutPolicy(name, policy, declared)
            }
            other => other,
        }
    }
}

impl QueueSpec {
    /// The arguments as declared. For a queue declared below storage level 3 (`storage.version`), only those that have
    /// an effect are known.
    pub fn as_declared(&self) -> Args {
        let known = || self.arguments.named().into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        self.declared.clone().unwrap_or_else(known)
    }
}

impl ExchangeSpec {
    /// The arguments as declared. For an exchange declared below storage level 3 (`storage.version`), only those with
    /// an effect are known.
    pub fn as_declared(&self) -> Args {
        self.declared.clone().unwrap_or_else(|| self.named())
    }
}

impl Policy {
    /// The definition as it was set. For a policy set below storage level 3 (`storage.version`), only the keys with an
    /// effect are known.
    pub fn as_declared(&self) -> Args {
        self.declared.clone().unwrap_or_else(|| self.definition.definition())
    }
}

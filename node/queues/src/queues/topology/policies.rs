//! Sets, deletes and lists policies, and computes the effective arguments of a queue.
//!
//! As in RabbitMQ, a policy supplies arguments to the queues and exchanges whose names match its pattern, and only the
//! matching policy with the highest priority applies. The controller only stores the policies. Each node matches them
//! against the names itself.

use std::collections::BTreeMap;
use std::sync::Arc;

use model::controller::topology::{AppliesTo, Arguments, Policy, Queue, TopologyChange};
use model::controller::{Image, TopologyError};
use model::limits::NAME_BYTES_MAX;
use node_cluster::Pattern;
use node_cluster::access::Caller;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::values::{Values, read, shown};
use super::{TopologyFailure, default_vhost};
use crate::queues::{QueueTopology, Rules};

/// A policy to create or replace.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PolicyDeclaration {
    /// The virtual host. The default is `/`.
    #[serde(default = "default_vhost")]
    pub vhost: String,
    /// The name of the policy.
    pub name: String,
    /// A regular expression for queue names. It can match anywhere in the name.
    pub pattern: String,
    /// What the policy applies to: `all` (the default), `exchanges`, `queues`, `classic_queues`, `quorum_queues` or
    /// `streams`.
    #[serde(rename = "apply-to", default = "all")]
    pub apply_to: String,
    /// Of the matching policies, the one with the highest priority applies. In a tie the first by name wins.
    #[serde(default)]
    pub priority: i32,
    /// The settings, which are queue arguments without the prefix `x-`, such as `message-ttl`.
    pub definition: Values,
}

/// A policy and the queues that it applies to.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub struct PolicyReport {
    /// The policy as it was declared.
    #[serde(flatten)]
    pub policy: PolicyDeclaration,
    /// The number of queues that the policy applies to.
    pub queues: usize,
    /// The number of queues without a declared type that the policy would start (`classic_queues`) or stop
    /// (`quorum_queues`) applying to if it were set again. Always 0 unless the policy was set while `storage.version`
    /// was below 3.
    pub queues_changed_if_set_again: usize,
    /// The names of the queues and streams that the policy applies to, by their kind, such as `rabbitmq_stream`.
    pub reaches: BTreeMap<String, Vec<String>>,
    /// The Redis streams that this policy matches but does not limit, because policies apply only to RabbitMQ.
    pub spared_redis_streams: Vec<String>,
}

fn all() -> String {
    AppliesTo::All.name().to_owned()
}

pub(super) fn definition(policy: &Policy) -> Values {
    shown(&policy.as_declared())
}

impl PolicyDeclaration {
    /// Validates a policy's name pattern and its settings, such as `message-ttl`, and converts the policy to the form
    /// that the controller stores.
    pub fn policy(&self) -> Result<Policy, TopologyError> {
        let Self { pattern, apply_to, priority, definition, .. } = self;
        let no_pattern =
            |why| TopologyError::Precondition(format!("'{pattern}' is not a valid regular expression: {why}"));
        Pattern::new(pattern, NAME_BYTES_MAX).map_err(no_pattern)?;
        let declared = read(definition.clone());
        Ok(Policy {
            pattern: pattern.clone(),
            applies_to: AppliesTo::named(apply_to)?,
            priority: *priority,
            definition: Arguments::of_policy(&declared)?,
            declared: Some(declared),
        })
    }
}

impl QueueTopology {
    /// Lists all policies with the queues that they apply to, sorted by virtual host and name.
    pub fn policy_reports(&self) -> Vec<PolicyReport> {
        let image = self.cluster.image();
        let mut reports = Vec::new();
        for (vhost, known) in image.topology.vhosts.iter().filter(|(_, known)| !known.policies.is_empty()) {
            let mut reached: BTreeMap<Arc<str>, BTreeMap<String, Vec<String>>> = BTreeMap::new();
            let mut spared: BTreeMap<Arc<str>, Vec<String>> = BTreeMap::new();
            for queue in known.queues.values() {
                if let Some((name, _)) = self.cluster.policies.of_queue(&image.topology, queue) {
                    let by_kind = reached.entry(name).or_default();
                    by_kind.entry(queue.kind().key().to_owned()).or_default().push(queue.name.clone());
                } else if let Some(name) = self.cluster.policies.sparing(&image.topology, queue) {
                    spared.entry(name).or_default().push(queue.name.clone());
                }
            }

            for (name, policy) in &known.policies {
                let declaration = PolicyDeclaration {
                    vhost: vhost.to_string(),
                    name: name.to_string(),
                    pattern: policy.pattern.clone(),
                    apply_to: policy.applies_to.name().to_owned(),
                    priority: policy.priority,
                    definition: definition(policy),
                };
                let reaches = reached.remove(name).unwrap_or_default();
                let changed = known.queues.values().filter(|queue| self.changes_if_set_again(&image, policy, queue));
                reports.push(PolicyReport {
                    policy: declaration,
                    queues: reaches.values().map(Vec::len).sum(),
                    queues_changed_if_set_again: changed.count(),
                    reaches,
                    spared_redis_streams: spared.remove(name).unwrap_or_default(),
                });
            }
        }
        reports
    }

    /// Returns whether saving the policy again, unchanged, would make it start or stop applying to the queue. This can
    /// happen for a queue without `x-queue-type`: a policy saved in an old storage format (`storage.version` below 3)
    /// treats it as a quorum queue, whereas a newly saved policy treats it as a classic queue.
    fn changes_if_set_again(&self, image: &Image, policy: &Arc<Policy>, queue: &Queue) -> bool {
        let applies = |other: &Policy| std::ptr::eq(other, &**policy) || other.takes(&queue.spec);
        let first = || self.cluster.policies.find(&image.topology, &queue.vhost, &queue.name, applies);
        policy.changes_if_set_again(&queue.spec) && first().is_some_and(|(_, first)| Arc::ptr_eq(&first, policy))
    }

    /// Creates or replaces a policy. The matching queues apply it shortly afterward, but their existing messages keep
    /// their TTL.
    pub async fn set_policy(&self, caller: &Caller, wanted: PolicyDeclaration) -> Result<(), TopologyFailure> {
        let policy = wanted.policy()?;
        let PolicyDeclaration { vhost, name, .. } = wanted;
        self.change(caller, &vhost, TopologyChange::SetPolicy { name, policy }).await
    }

    /// Deletes a policy.
    ///
    /// # Errors
    /// The deletion is rejected, or the controller is unreachable.
    pub async fn drop_policy(&self, caller: &Caller, vhost: &str, name: &str) -> Result<(), TopologyFailure> {
        self.change(caller, vhost, TopologyChange::DropPolicy { name: name.to_owned() }).await
    }

    /// Returns the policy that applies to a queue, and the queue's effective arguments: its declared arguments merged
    /// with those of the policy.
    pub fn rules(&self, queue: &Queue) -> Rules {
        self.cluster.policies.rules(&self.cluster.image(), queue)
    }

    /// Returns whether any of these queues might deduplicate messages, in which case a message needs a deduplication
    /// key. To save the cost of matching policy patterns, this assumes that every policy with a deduplication window
    /// applies to all queues of its virtual host.
    pub fn may_deduplicate(&self, queues: &[Arc<Queue>]) -> bool {
        let image = self.cluster.image.borrow();
        let by_policy = |queue: &Queue| {
            let mut policies = image.topology.vhost(&queue.vhost).into_iter().flat_map(|vhost| vhost.policies.values());
            policies.any(|policy| policy.definition.dedup_ms.is_some())
        };
        queues.iter().any(|queue| queue.spec.arguments.dedup_ms.is_some() || by_policy(queue))
    }
}

//! Lifts the age limits of RabbitMQ streams in the metadata of a backup, for `--keep-expired`.
//!
//! An application must declare a stream with the `x-max-age` that the stream has, so the argument stays. A policy's
//! `max-age` overrides the argument, and the operator can change the policy again.

use std::collections::BTreeMap;

use model::controller::topology::{AppliesTo, Arguments, LogKind, Policy, TopologyChange, TopologyCommand};
use model::controller::{Image, Terms};
use model::exchange::ArgValue;
use node_cluster::Policies;

/// The name of the policy for the streams that have none.
const FALLBACK_POLICY: &str = "keep-expired";
const LASTING_AGE: &str = "100Y";

/// Sets a `max-age` that no message reaches in the policy of each stream that has an age limit. If a virtual host
/// cannot take the policy, its streams keep their limits, and [`super::NewCluster::expired`] reports them.
pub(super) fn lift_stream_ages(image: &mut Image) {
    let policies = Policies::default();
    let mut changed = BTreeMap::new();
    for stream in image.topology.vhosts.values().flat_map(|vhost| vhost.queues.values()) {
        let policy = policies.of_queue(&image.topology, stream);
        let has_age = stream.stream_limits(policy.as_ref().map(|(_, policy)| &**policy)).age_ms.is_some();
        if has_age && stream.kind() == LogKind::RabbitStream {
            let (name, policy) = match policy {
                Some((name, policy)) => (name.to_string(), Policy::clone(&policy)),
                None => (FALLBACK_POLICY.to_owned(), fallback_policy()),
            };
            changed.insert((stream.vhost.clone(), name), policy);
        }
    }

    for ((vhost, name), policy) in changed {
        let mut definition = policy.as_declared();
        definition.insert("max-age".to_owned(), ArgValue::text(LASTING_AGE));
        let change = TopologyChange::PutPolicy(name, policy, definition);
        let _reported_as_expired = image.try_topology(TopologyCommand { vhost, change }, &Terms::default());
    }
}

/// A policy for all streams, which takes the place of no other policy.
fn fallback_policy() -> Policy {
    Policy {
        pattern: ".*".to_owned(),
        applies_to: AppliesTo::Streams,
        priority: i32::MIN,
        definition: Arguments::default(),
        declared: None,
    }
}

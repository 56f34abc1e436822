//! Finds the policy of a queue or exchange, and merges it with a queue's arguments. Owns this node's compiled patterns,
//! and refreshes them when the image has other policies.
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use model::controller::Image;
use model::controller::topology::{Arguments, Policy, Queue, Topology, TypedRetry};
use model::limits::NAME_BYTES_MAX;
use parking_lot::Mutex;

use crate::base::Pattern;

/// The effective arguments of a queue: its own merged with its policy's.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    /// The name of its policy and what that sets, if it has one.
    pub policy: Option<(Arc<str>, Arc<Policy>)>,
    /// The effective arguments of a queue: its own merged with its policy's.
    pub arguments: Arguments,
    /// Replaces `arguments.retry` if a retry type is set. The gateway applies it, since the gateway knows how a message
    /// was requeued.
    pub typed_retry: Option<TypedRetry>,
}

/// The compiled policies of each virtual host, in the order of their names.
#[derive(Default)]
pub struct Policies(Mutex<BTreeMap<String, Arc<[Compiled]>>>);

struct Compiled {
    /// `None` matches nothing: another build accepted the pattern, but this build cannot compile it.
    pattern: Option<Pattern>,
    name: Arc<str>,
    policy: Arc<Policy>,
}

impl Policies {
    /// The effective arguments of a queue: its own merged with its policy's.
    pub fn rules(&self, image: &Image, queue: &Queue) -> Rules {
        let found = self.find(&image.topology, &queue.vhost, &queue.name, |policy| policy.takes(&queue.spec));
        let policy = found.as_ref().map(|(_, policy)| &**policy);
        let own = &queue.spec.arguments;
        let mut arguments = policy.map_or_else(|| own.clone(), |policy| own.with(&policy.definition));
        let is_classic = own.queue_type.as_deref() == Some("classic");
        if is_classic && found.as_ref().is_some_and(|(name, _)| image.spares_classic(&queue.vhost, name)) {
            arguments.delivery_limit = own.delivery_limit;
        }

        let typed_retry = TypedRetry::of(&queue.spec, policy);
        if typed_retry.is_some() {
            arguments.retry = None;
        }
        Rules { policy: found, arguments, typed_retry }
    }

    /// The policy of an exchange, with its name.
    pub fn of_exchange(&self, topology: &Topology, vhost: &str, exchange: &str) -> Option<(Arc<str>, Arc<Policy>)> {
        self.find(topology, vhost, exchange, Policy::takes_exchanges)
    }

    /// Of the policies that apply and match the name, the one of highest priority; of these the first by name.
    pub fn find(
        &self,
        topology: &Topology,
        vhost: &str,
        name: &str,
        applies: impl Fn(&Policy) -> bool,
    ) -> Option<(Arc<str>, Arc<Policy>)> {
        let compiled = self.compiled(topology, vhost)?;
        let fits = |one: &&Compiled| {
            applies(&one.policy) && one.pattern.as_ref().is_some_and(|pattern| pattern.is_match(name))
        };
        let found = compiled.iter().filter(fits).min_by_key(|one| Reverse(one.policy.priority))?;
        Some((found.name.clone(), found.policy.clone()))
    }

    fn compiled(&self, topology: &Topology, vhost: &str) -> Option<Arc<[Compiled]>> {
        let policies_of =
            |vhost: &str| topology.vhost(vhost).map(|known| &known.policies).filter(|all| !all.is_empty());
        let policies = policies_of(vhost)?;
        let mut cache = self.0.lock();
        let known = cache.get(vhost).cloned().unwrap_or_default();
        if known.iter().map(|one| Arc::as_ptr(&one.policy)).eq(policies.values().map(Arc::as_ptr)) {
            return Some(known);
        }
        let compile = |(name, policy): (&Arc<str>, &Arc<Policy>)| {
            let same = known.iter().find(|one| one.policy.pattern == policy.pattern);
            let pattern =
                same.map_or_else(|| Pattern::new(&policy.pattern, NAME_BYTES_MAX).ok(), |same| same.pattern.clone());
            Compiled { pattern, name: name.clone(), policy: policy.clone() }
        };
        let compiled: Arc<[Compiled]> = policies.iter().map(compile).collect();
        cache.retain(|vhost, _| policies_of(vhost).is_some());
        cache.insert(vhost.to_owned(), compiled.clone());
        Some(compiled)
    }
}

#[cfg(test)]
mod tests {
    use model::controller::topology::{AppliesTo, DEFAULT_VHOST, QueueSpec, TopologyChange, TopologyCommand};
    use model::controller::{Command, ControllerMachine};
    use model::{At, GroupId, Out, TopicId};

    use super::*;

    fn queue(name: &str, delivery_limit: Option<i32>) -> Queue {
        let arguments = Arguments { delivery_limit, ..Arguments::default() };
        Queue {
            vhost: DEFAULT_VHOST.to_owned(),
            name: name.to_owned(),
            spec: QueueSpec { arguments, ..QueueSpec::default() },
            topic: TopicId([1; 16]),
            partition_group: GroupId(1),
            made_topic: true,
        }
    }

    #[test]
    fn a_delivery_limit_is_the_queues_own_or_its_policys() {
        let mut machine = ControllerMachine::new();
        let policies = Policies::default();
        let limited = |image: &Image, queue: Queue| policies.rules(image, &queue).arguments.failures_max() > 0;
        assert!(limited(&machine.image(), queue("jobs", Some(3))) && !limited(&machine.image(), queue("jobs", None)));
        let definition = Arguments { delivery_limit: Some(5), ..Arguments::default() };
        let policy =
            Policy { pattern: "^jobs".to_owned(), applies_to: AppliesTo::All, priority: 0, definition, declared: None };
        let change = TopologyChange::SetPolicy { name: "limit".to_owned(), policy };
        let command = Command::Topology(Box::new(TopologyCommand { vhost: DEFAULT_VHOST.to_owned(), change }));
        machine.apply(At { index: 1, term: 1, leader_ts: 0 }, command, &mut Out::default());
        let image = machine.image();
        assert!(limited(&image, queue("jobs", None)) && limited(&image, queue("jobs", Some(-1))));
        assert!(!limited(&image, queue("others", None)) && !limited(&image, queue("others", Some(-1))));
    }
}

//! Merges a queue's arguments with its policy's.
use std::sync::Arc;

use model::controller::Image;
use model::controller::topology::{Arguments, Policy, Queue, TypedRetry};

use super::Policies;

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

impl Rules {
    /// Tells an operator what the policy's `delivery-limit` does in `queue`, if the limit does not simply apply.
    pub fn delivery_limit_note(&self, queue: &Queue) -> Option<String> {
        let (_, policy) = self.policy.as_ref().filter(|_| queue.spec.is_classic())?;
        let limit = policy.definition.delivery_limit.filter(|limit| *limit >= 0)?;
        let own = &queue.spec.arguments;
        let effect = if own.delivery_limit.is_some_and(|own| (0..=limit).contains(&own)) {
            return None;
        } else if own.queue_type.is_some() {
            "has no effect, because the queue is classic"
        } else if self.arguments.dead_letter_exchange.is_none() {
            "has no effect, because the queue has no type and no dead-letter exchange"
        } else {
            "dead-letters a message only if another queue receives it, because the queue has no type"
        };
        Some(format!("the policy's delivery-limit of {limit} {effect}; only x-delivery-limit can discard a message"))
    }
}

impl Policies {
    /// The effective arguments of a queue: its own merged with its policy's.
    pub fn rules(&self, image: &Image, queue: &Queue) -> Rules {
        let found = self.of_queue(&image.topology, queue);
        let policy = found.as_ref().map(|(_, policy)| &**policy);
        let own = &queue.spec.arguments;
        let mut arguments = policy.map_or_else(|| own.clone(), |policy| own.with(&policy.definition));
        // A policy's delivery limit must not discard a message of a classic queue. A queue without a type takes the
        // limit if it has a dead-letter exchange, and its leader then checks that another queue receives the message.
        let may_dead_letter = own.queue_type.is_none() && arguments.dead_letter_exchange.is_some();
        if queue.spec.is_classic() && !may_dead_letter {
            arguments.delivery_limit = own.delivery_limit;
        }

        let typed_retry = TypedRetry::of(&queue.spec, policy);
        if typed_retry.is_some() {
            arguments.retry = None;
        }
        Rules { policy: found, arguments, typed_retry }
    }
}

#[cfg(test)]
mod tests {
    use model::controller::topology::{AppliesTo, DEFAULT_VHOST, QueueSpec, TopologyChange, TopologyCommand};
    use model::controller::{Command, ControllerMachine};
    use model::{At, GroupId, Out, TopicId};

    use super::*;

    fn queue(name: &str, queue_type: Option<&str>, arguments: Arguments) -> Queue {
        let arguments = Arguments { queue_type: queue_type.map(str::to_owned), ..arguments };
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
    fn a_policy_limits_deliveries_only_in_a_quorum_queue_or_an_untyped_one_with_dead_letters() {
        let mut machine = ControllerMachine::new();
        let definition = Arguments { delivery_limit: Some(5), ..Arguments::default() };
        let policy =
            Policy { pattern: "^jobs".to_owned(), applies_to: AppliesTo::All, priority: 0, definition, declared: None };
        let change = TopologyChange::SetPolicy { name: "limit".to_owned(), policy };
        let command = Command::Topology(Box::new(TopologyCommand { vhost: DEFAULT_VHOST.to_owned(), change }));
        machine.apply(At { index: 1, term: 1, leader_ts: 0 }, command, &mut Out::default());
        let image = machine.image();

        let policies = Policies::default();
        let own = |limit| Arguments { delivery_limit: Some(limit), ..Arguments::default() };
        let routed = Arguments { dead_letter_exchange: Some("dead".to_owned()), ..Arguments::default() };
        for (name, queue_type, arguments, limit, has_note) in [
            ("jobs", Some("quorum"), Arguments::default(), Some(5), false),
            ("jobs", Some("quorum"), own(-1), Some(5), false),
            ("others", Some("quorum"), Arguments::default(), None, false),
            ("jobs", Some("classic"), routed.clone(), None, true),
            ("jobs", Some("classic"), own(9), Some(9), true),
            ("jobs", None, Arguments::default(), None, true),
            ("jobs", None, own(3), Some(3), false),
            ("jobs", None, routed, Some(5), true),
        ] {
            let queue = queue(name, queue_type, arguments);
            let rules = policies.rules(&image, &queue);
            assert_eq!(rules.arguments.delivery_limit, limit, "{queue:?}");
            assert_eq!(rules.delivery_limit_note(&queue).is_some(), has_note, "{queue:?}");
        }
    }
}

//! Applies a topology command, by passing it to the module of the object that it changes.

use std::sync::Arc;

use super::{ExchangeSpec, Policy, TopologyChange, TopologyCommand, TopologyError, Vhost};
use super::{adoption, exchanges, links, policies, queues, streams, strings, subjects, vhosts};
use crate::controller::{Image, Outcome, Terms, replay};
use crate::limits::POLICIES_MAX;
use crate::named::Named;

impl Image {
    /// Applies a change, such as a queue declaration, to the caller's own copy of the cluster metadata without Raft, to
    /// predict whether the controller would accept it. Returns whether the copy changed.
    ///
    /// # Errors
    /// The change is rejected, and the copy stays as it was.
    pub fn try_topology(&mut self, command: TopologyCommand, terms: &Terms) -> Result<bool, TopologyError> {
        if let Some(level) = command.change.level() {
            self.require(level).map_err(|rejection| TopologyError::Limit(rejection.to_string()))?;
        }

        let mut draft = self.clone();
        let (changed, outcome) = change_topology(&mut draft, command, terms);
        if let Outcome::Topology(Err(error)) = outcome {
            return Err(error);
        }
        *self = draft;
        Ok(changed)
    }
}

/// Applies a committed change to a virtual host, queue, exchange, binding or policy. Returns whether the cluster
/// metadata changed, and the result to send to the node that requested the change.
pub(in crate::controller) fn change_topology(
    image: &mut Image,
    command: TopologyCommand,
    terms: &Terms,
) -> (bool, Outcome) {
    let TopologyCommand { vhost, change } = command;
    let result = match change {
        TopologyChange::DeleteQueue { name, topic } => queues::delete_queue(image, &vhost, &name, topic),
        TopologyChange::DeleteExchange { name, if_unused } => {
            exchanges::delete_exchange(image, &vhost, &name, if_unused)
        }
        TopologyChange::Bind(binding) => exchanges::bind(image, &vhost, &binding),
        TopologyChange::Unbind(binding) => exchanges::unbind(image, &vhost, &binding),
        TopologyChange::DropOwned { node, but } => queues::delete_exclusive_queues(image, &vhost, node, but),
        TopologyChange::AddVhost => vhosts::add_vhost(image, &vhost),
        TopologyChange::AddVhostAs(metadata) => vhosts::add_vhost_as(image, &vhost, metadata),
        TopologyChange::DropVhost => vhosts::drop_vhost(image, &vhost),
        TopologyChange::DropPolicy { name } => policies::drop_policy(image, &vhost, &name),
        TopologyChange::DeclareQueueApart(new, _) if image.would_take_topic(&vhost, &new.name) => {
            Err(TopologyError::topic_exists(&new.name))
        }
        TopologyChange::DeclareQueueAs(mut new, declared) | TopologyChange::DeclareQueueApart(mut new, declared) => {
            new.spec.declared = Some(declared);
            queues::declare_queue(image, &vhost, new, terms)
        }
        TopologyChange::DeclareStream(new) => streams::declare_stream(image, &vhost, new, terms),
        TopologyChange::AdoptAsRedisStream(topic) => adoption::adopt_as_redis_stream(image, topic, terms),
        TopologyChange::PutStream(Named(put)) => subjects::put_stream(image, &vhost, put, terms),
        TopologyChange::PutStrings(Named(put)) => strings::put_strings(image, put, terms),
        TopologyChange::AddSubjectsExchange => {
            Arc::make_mut(&mut image.topology).vhost_mut(&vhost).map(Vhost::add_subjects_exchange)
        }
        TopologyChange::DeclareExchangeAs(name, spec, declared) => {
            exchanges::declare_exchange(image, &vhost, &name, ExchangeSpec { declared: Some(declared), ..spec })
        }
        TopologyChange::PutPolicy(name, policy, declared) => {
            let policy = Policy { declared: Some(declared), ..policy };
            if policy.definition.delivery_limit.is_some() {
                policies::set_policy_sparing_classic(image, &vhost, &name, policy, POLICIES_MAX)
            } else {
                policies::set_policy(image, &vhost, &name, policy, POLICIES_MAX)
            }
        }

        // Replay only.
        TopologyChange::DeclareQueue(new) => queues::declare_queue(image, &vhost, new, terms),
        TopologyChange::DeclareExchange { name, spec } => exchanges::declare_exchange(image, &vhost, &name, spec),
        TopologyChange::SetPolicy { name, policy } => replay::set_policy(image, &vhost, &name, policy),
        TopologyChange::SetPolicyAs(name, policy, declared) => {
            replay::set_policy(image, &vhost, &name, Policy { declared: Some(declared), ..policy })
        }
        TopologyChange::SetPolicySparingClassic(name, policy, declared) => {
            replay::set_sparing(image, &vhost, &name, Policy { declared: Some(declared), ..policy })
        }
    };
    links::check_topology(image, &vhost);
    (matches!(result, Ok(true)), Outcome::Topology(result.map(drop)))
}

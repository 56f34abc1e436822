//! The ACLs that a change of topology needs on the logs that it affects, in addition to the grants (ADR 021).
//! Invariant: dead letters have no user to judge, so whoever opens a route for them needs the permissions of a publish
//! to every log that the route leads to.
use model::controller::security::Operation::*;
use model::controller::security::{Permission, Resource};
use model::controller::topology::{Arguments, Exchange, NewQueue, NewStream, Origin, Policy, TopologyChange, Vhost};
use model::controller::{Image, TopologyCommand};
use model::exchange::Destination;
use model::limits::NAME_BYTES_MAX;

use super::logs::{beyond_grant, has_topic_keys, on_topic_of};
use crate::{Pattern, Policies};

/// The virtual host that a command changes.
struct Scope<'a> {
    image: &'a Image,
    name: &'a str,
    vhost: &'a Vhost,
    policies: Policies,
}

pub(super) fn of_topology<'a>(command: &'a TopologyCommand, image: &'a Image) -> Vec<Permission<'a>> {
    use TopologyChange::*;
    let Some(vhost) = image.topology.vhost(&command.vhost) else { return Vec::new() };
    let scope = Scope { image, name: &command.vhost, vhost, policies: Policies::default() };
    let on_queue = |operation, name: &str| match vhost.queue(name) {
        Some(queue) => beyond_grant(queue, operation, image),
        None => Vec::new(),
    };

    match &command.change {
        DeclareStream(NewStream { queue, origin: Origin::Redis, .. }) if vhost.queue(&queue.name).is_none() => {
            vec![Create.on(Resource::topic(&queue.name).in_vhost(&command.vhost))]
        }
        DeclareQueue(new)
        | DeclareQueueAs(new, _)
        | DeclareQueueApart(new, _)
        | DeclareStream(NewStream { queue: new, .. }) => scope.declaring_queue(new),
        DeleteQueue { name, .. } => on_queue(Delete, name),
        DeclareExchange { name, spec } | DeclareExchangeAs(name, spec, _) => match &spec.alternate {
            Some(alternate) if vhost.exchange(name).is_none() => scope.forwarding_to(alternate),
            _ => Vec::new(),
        },
        Bind(binding) | Unbind(binding) => match &binding.destination {
            Destination::Queue(name) => on_queue(Write, name),
            Destination::Exchange(name) => {
                let is_bound = vhost.exchange(&binding.source).is_some_and(|source| source.bindings.has(binding));
                if is_bound || matches!(command.change, Unbind(_)) { Vec::new() } else { scope.forwarding_to(name) }
            }
        },
        SetPolicy { policy, .. }
        | SetPolicyAs(_, policy, _)
        | SetPolicySparingClassic(_, policy, _)
        | PutPolicy(_, policy, _) => scope.setting_policy(policy),
        DeleteExchange { .. }
        | DropOwned { .. }
        | AddVhost
        | AddVhostAs(_)
        | DropVhost
        | DropPolicy { .. }
        | PutStream(_)
        | PutStrings(_)
        | AdoptAsRedisStream(_)
        | AddSubjectsExchange => Vec::new(),
    }
}

impl<'a> Scope<'a> {
    /// A repeated declaration changes nothing, and tells the log's counts.
    fn declaring_queue(&self, new: &NewQueue) -> Vec<Permission<'a>> {
        match self.vhost.queue(&new.name) {
            Some(known) => beyond_grant(known, Describe, self.image),
            None => self.dead_lettering(&new.spec.arguments),
        }
    }

    fn setting_policy(&self, policy: &Policy) -> Vec<Permission<'a>> {
        let definition = &policy.definition;
        let mut permissions = self.dead_lettering(definition);
        if let Some(alternate) = policy.alternate() {
            permissions.extend(self.forwarding_to(alternate));
        }

        let Ok(pattern) = Pattern::new(&policy.pattern, NAME_BYTES_MAX) else { return permissions };
        let taken =
            self.vhost.queues.values().filter(|queue| policy.takes(&queue.spec) && policy.reaches(queue.kind()));
        for queue in taken.filter(|queue| pattern.is_match(&queue.name)) {
            // The policy's key steers the letters of a queue that names only an exchange.
            let own = &queue.spec.arguments;
            let names_only_exchange = own.dead_letter_exchange.is_some() && own.dead_letter_routing_key.is_none();
            if names_only_exchange && definition.dead_letter_routing_key.is_some() {
                permissions.extend(self.dead_lettering(&own.with(definition)));
            }
        }
        permissions
    }

    fn dead_lettering(&self, arguments: &Arguments) -> Vec<Permission<'a>> {
        let Some(exchange) = &arguments.dead_letter_exchange else { return Vec::new() };
        let key = arguments.dead_letter_routing_key.as_deref();

        let mut permissions = self.writing_through(exchange, key);
        if let Some(key) = key.filter(|_| has_topic_keys(self.image, self.name, exchange)) {
            permissions.push(Write.on(Resource::exchange(self.name, exchange).with_key(key)).owned());
        }
        permissions
    }

    /// A binding's key narrows nothing: a message may match it by one key, and go on by another in its header `CC`.
    fn forwarding_to(&self, exchange: &str) -> Vec<Permission<'a>> {
        // No exchange forwards to the default one.
        if exchange.is_empty() { Vec::new() } else { self.writing_through(exchange, None) }
    }

    fn writing_through(&self, exchange: &str, key: Option<&str>) -> Vec<Permission<'a>> {
        let by_policy = |exchange: &Exchange| {
            let (_, policy) = self.policies.of_exchange(&self.image.topology, self.name, &exchange.name)?;
            policy.alternate().map(str::to_owned)
        };

        let mut permissions = Vec::new();
        for queue in self.vhost.reach(exchange, key, by_policy) {
            permissions.extend(on_topic_of(queue, Write, self.image));
            permissions.extend(beyond_grant(queue, Write, self.image));
        }
        permissions
    }
}

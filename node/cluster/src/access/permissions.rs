//! The permissions that each thing and each command needs, for every protocol.
//! Invariant: a command that no client sends needs every permission on the cluster.
use std::sync::Arc;

use model::config::share::DEAD_LETTER_TOPIC;
use model::controller::image::Configs;
use model::controller::security::Operation::{self, *};
use model::controller::security::{Kind, Permission, Resource};
use model::controller::topology::{
    Arguments, ExchangeSpec, NewQueue, NewStream, Origin, Policy, PutStream, Queue, SUBJECTS_EXCHANGE, TopologyChange,
    is_topic_name, topic_name,
};
use model::controller::{
    self, ConfigResource, FeatureUpdate, Image, IncrementalChange, MorePartitions, NewTopic, OpKind, Placing,
    ReplicaChange, Topic, TopicRef, TopologyCommand,
};
use model::coordinator::{self, Commit, Sync, Who};
use model::exchange::{Binding, Destination};
use model::limits::NAME_BYTES_MAX;
use model::named::Named;
use model::subject::binding_key;
use node_base::router::shard::{GroupHeartbeat, JoinRequest};

use super::logs::{beyond_grant, has_topic_keys, on_topic_of};
use super::{Guarded, reached_logs};
use crate::Pattern;

const EVERYTHING: Permission<'static> = All.on(Resource::CLUSTER);

/// A consumer group, by its id.
#[derive(Clone, Copy, Debug)]
pub struct GroupName<'a>(pub &'a str);

#[derive(Clone, Copy, Debug)]
pub struct TransactionalId<'a>(pub &'a str);

/// Implements [`Guarded`] for types that need one permission.
macro_rules! one_permission {
    ($($type:ty: |$it:pat_param, $operation:pat_param| $permission:expr;)*) => {$(
        impl Guarded for $type {
            fn permissions<'a>(&'a self, $operation: Operation, _: &'a Image) -> Vec<Permission<'a>> {
                let $it = self;
                vec![$permission]
            }
        }
    )*};
}

one_permission! {
    Resource<'_>: |resource, operation| operation.on(resource.clone());
    Topic: |topic, operation| operation.on(Resource::topic(&topic.name));
    GroupName<'_>: |group, operation| operation.on(Resource::group(group.0));
    TransactionalId<'_>: |id, operation| operation.on(Resource::new(Kind::TransactionalId, id.0));
    Who: |who, operation| operation.on(Resource::group(&who.group));
    Sync: |sync, operation| operation.on(Resource::group(&sync.who.group));
    ConfigResource: |of, operation| operation.on(configured(of));

    NewTopic: |topic, _| Create.on(Resource::topic(&topic.name));
    MorePartitions: |more, _| Alter.on(Resource::topic(&more.topic));
    ReplicaChange: |_, _| Alter.on(Resource::CLUSTER);
    FeatureUpdate: |_, _| Alter.on(Resource::CLUSTER);
}

impl<T: Guarded> Guarded for &T {
    fn permissions<'a>(&'a self, operation: Operation, image: &'a Image) -> Vec<Permission<'a>> {
        T::permissions(self, operation, image)
    }

    fn names_log(&self) -> bool {
        T::names_log(self)
    }
}

impl<T: Guarded> Guarded for Arc<T> {
    fn permissions<'a>(&'a self, operation: Operation, image: &'a Image) -> Vec<Permission<'a>> {
        T::permissions(self, operation, image)
    }

    fn names_log(&self) -> bool {
        T::names_log(self)
    }
}

fn configured(resource: &ConfigResource) -> Resource<'_> {
    match resource {
        ConfigResource::Topic(name) => Resource::topic(name),
        ConfigResource::Group(name) => Resource::group(name),
        ConfigResource::Cluster | ConfigResource::Node(_) | ConfigResource::ClientMetrics(_) => Resource::CLUSTER,
    }
}

impl Guarded for (ConfigResource, Configs) {
    fn permissions<'a>(&'a self, _: Operation, image: &'a Image) -> Vec<Permission<'a>> {
        configuring(image, &self.0, self.1.get(DEAD_LETTER_TOPIC).into_iter())
    }
}

impl Guarded for IncrementalChange {
    fn permissions<'a>(&'a self, _: Operation, image: &'a Image) -> Vec<Permission<'a>> {
        let sets = self.ops.iter().filter(|op| op.key == DEAD_LETTER_TOPIC && op.kind != OpKind::Delete);
        configuring(image, &self.resource, sets.filter_map(|op| op.value.as_ref()))
    }
}

/// A new topic for a share group's dead letters moves records, so it needs what moving them by hand would.
fn configuring<'a>(
    image: &Image,
    resource: &'a ConfigResource,
    letter_topics: impl Iterator<Item = &'a String>,
) -> Vec<Permission<'a>> {
    let mut permissions = vec![AlterConfigs.on(configured(resource))];
    if let ConfigResource::Group(group) = resource {
        let known = image.configs().group_value(group, DEAD_LETTER_TOPIC, None);
        for topic in letter_topics.filter(|topic| !topic.is_empty() && topic.as_str() != known) {
            permissions.extend([Read.on(Resource::group(group)), Write.on(Resource::topic(topic))]);
        }
    }
    permissions
}

impl Guarded for TopicRef {
    fn permissions<'a>(&'a self, _: Operation, image: &'a Image) -> Vec<Permission<'a>> {
        match self {
            TopicRef::Name(name) => vec![Delete.on(Resource::topic(name))],
            // The controller may know a topic that this image lacks.
            TopicRef::Id(id) => {
                image.topic_by_id(*id).map_or(vec![EVERYTHING], |topic| topic.permissions(Delete, image))
            }
        }
    }
}

impl Guarded for controller::Command {
    fn permissions<'a>(&'a self, operation: Operation, image: &'a Image) -> Vec<Permission<'a>> {
        fn each<'a>(parts: &'a [impl Guarded], image: &'a Image) -> Vec<Permission<'a>> {
            parts.iter().flat_map(|part| part.permissions(All, image)).collect()
        }
        match self {
            Self::CreateTopics(create) => each(&create.topics, image),
            Self::DeleteTopics(delete) => each(&delete.topics, image),
            Self::CreatePartitions(create) => each(&create.topics, image),
            Self::AlterConfigs(alter) => each(&alter.changes, image),
            Self::IncrementalAlterConfigs(alter) => each(&alter.changes, image),
            Self::UpdateFeatures(update) => each(&update.updates, image),
            Self::Place { what: Placing::AlterReplicas(alter), .. } => each(&alter.changes, image),
            Self::Topology(command) => command.permissions(operation, image),
            Self::SwitchStreams(_) => vec![Alter.on(Resource::CLUSTER)],
            _ => vec![EVERYTHING],
        }
    }
}

impl Guarded for JoinRequest {
    fn permissions<'a>(&'a self, operation: Operation, image: &'a Image) -> Vec<Permission<'a>> {
        self.join.who.permissions(operation, image)
    }
}

impl Guarded for GroupHeartbeat {
    fn permissions<'a>(&'a self, operation: Operation, image: &'a Image) -> Vec<Permission<'a>> {
        heartbeat_permissions(self.beat.who.permissions(operation, image), self.names.as_deref())
    }
}

/// The response to a heartbeat tells of the topics that the member names.
pub fn heartbeat_permissions<'a>(
    mut on_group: Vec<Permission<'a>>,
    names: Option<&'a [String]>,
) -> Vec<Permission<'a>> {
    on_group.extend(names.into_iter().flatten().map(|topic| Operation::Describe.on(Resource::topic(topic))));
    on_group
}

impl Guarded for Commit {
    fn permissions<'a>(&'a self, _: Operation, _: &'a Image) -> Vec<Permission<'a>> {
        let mut permissions = vec![Read.on(Resource::group(&self.who.group))];
        permissions.extend(self.offsets.iter().map(|(_, offset)| Read.on(Resource::topic(&offset.name))));
        permissions
    }
}

impl Guarded for coordinator::Command {
    fn permissions<'a>(&'a self, operation: Operation, image: &'a Image) -> Vec<Permission<'a>> {
        let (operation, group, topics): (_, _, Vec<&String>) = match self {
            Self::Leave { group, .. } => (Read, group, Vec::new()),
            Self::Commit(commit) => return commit.permissions(operation, image),
            Self::DeleteGroup(group) => (Delete, group, Vec::new()),
            Self::DeleteOffsets { group, topic_partitions } => {
                (Delete, group, topic_partitions.iter().map(|(_, topic)| topic).collect())
            }
            _ => return vec![EVERYTHING],
        };
        let mut permissions = vec![operation.on(Resource::group(group))];
        permissions.extend(topics.into_iter().map(|topic| Read.on(Resource::topic(topic))));
        permissions
    }
}

impl Guarded for Queue {
    fn permissions<'a>(&'a self, operation: Operation, image: &'a Image) -> Vec<Permission<'a>> {
        let mut permissions = by_grant(self, operation, image);
        permissions.extend(beyond_grant(self, operation, image));
        permissions
    }
}

/// An ACL that denies the queue's topic also rejects the queue. One that allows the topic replaces no grant.
fn by_grant<'a>(queue: &'a Queue, operation: Operation, image: &'a Image) -> Vec<Permission<'a>> {
    let on_topic = match operation {
        Read | Write => Some(operation),
        // A queue that exists is configured by deleting it.
        Configure if queue.made_topic => Some(Delete),
        _ => None,
    };
    let mut permissions = vec![operation.on(Resource::queue(&queue.vhost, &queue.name))];
    permissions.extend(on_topic.and_then(|operation| on_topic_of(queue, operation, image)));
    permissions
}

impl Guarded for TopologyCommand {
    fn permissions<'a>(&'a self, _: Operation, image: &'a Image) -> Vec<Permission<'a>> {
        use TopologyChange::*;
        let vhost = self.vhost.as_str();
        let mut permissions = match &self.change {
            // A Redis stream needs `create` on its name instead (`reached_logs`).
            DeclareStream(NewStream { queue: new, may_take_topic: false, origin: Origin::Redis, .. }) => {
                declaring_queue(image, vhost, new)
            }
            DeclareQueueApart(new, _) | DeclareStream(NewStream { queue: new, may_take_topic: false, .. }) => {
                let mut permissions = declaring_queue(image, vhost, new);
                permissions.extend(on_reserved_topic(image, vhost, &new.name));
                permissions
            }
            DeclareQueue(new) | DeclareQueueAs(new, _) | DeclareStream(NewStream { queue: new, .. }) => {
                let mut permissions = declaring_queue(image, vhost, new);
                // The queue takes the records of a topic of its name.
                if is_topic_name(vhost, &new.name) {
                    permissions.extend([Read, Write].map(|operation| operation.on(Resource::topic(&new.name))));
                }
                permissions
            }
            DeleteQueue { name, .. } => on_queue(image, Configure, vhost, name),
            DeclareExchange { name, spec } | DeclareExchangeAs(name, spec, _) => {
                declaring_exchange(image, vhost, name, spec)
            }
            DeleteExchange { name, .. } => vec![Configure.on(Resource::exchange(vhost, name))],
            Bind(binding) | Unbind(binding) => binding_permissions(image, vhost, binding),
            SetPolicy { policy, .. }
            | SetPolicyAs(_, policy, _)
            | SetPolicySparingClassic(_, policy, _)
            | PutPolicy(_, policy, _) => setting_policy(image, vhost, policy),
            DropPolicy { .. } => vec![Alter.on(Resource::vhost(vhost))],
            AddVhost | AddVhostAs(_) | DropVhost => vec![Alter.on(Resource::CLUSTER)],
            AddSubjectsExchange => vec![Read.on(Resource::exchange(vhost, SUBJECTS_EXCHANGE))],
            PutStream(Named(put)) => putting_stream(image, vhost, put),
            DropOwned { .. } | PutStrings(_) | AdoptAsRedisStream(_) => vec![EVERYTHING],
        };
        permissions.extend(reached_logs::of_topology(self, image));
        permissions
    }
}

/// A stream gets what a subscriber of its subjects would.
fn putting_stream<'a>(image: &'a Image, vhost: &'a str, put: &'a PutStream) -> Vec<Permission<'a>> {
    let name = image.topic_by_id(put.topic).map_or_else(|| topic_name(vhost, &put.name), |topic| topic.name.clone());
    let topic = Resource { name: name.into(), ..Resource::topic("").in_vhost(vhost) };
    let operation = if put.stream.limits.version == 1 { Create } else { AlterConfigs };

    let exchange = Resource::exchange(vhost, SUBJECTS_EXCHANGE);
    let mut permissions = vec![operation.on(topic), Read.on(exchange.clone())];
    permissions
        .extend(put.stream.subjects.iter().map(|pattern| Read.on(exchange.clone().with_key(binding_key(pattern)))));
    permissions
}

fn on_queue<'a>(image: &'a Image, operation: Operation, vhost: &'a str, name: &'a str) -> Vec<Permission<'a>> {
    match image.topology.vhost(vhost).and_then(|vhost| vhost.queue(name)) {
        Some(queue) => by_grant(queue, operation, image),
        None => vec![operation.on(Resource::queue(vhost, name))],
    }
}

/// A new queue receives all that is later written to the topic of its name. A name that an ACL reserves for a user's
/// future topic therefore needs the same permissions as an existing topic.
pub(super) fn on_reserved_topic<'a>(image: &Image, vhost: &str, queue: &'a str) -> Vec<Permission<'a>> {
    let is_new = image.topology.vhost(vhost).is_some_and(|known| known.queue(queue).is_none());
    if is_new && is_topic_name(vhost, queue) && image.security().rules.reserves_topic(queue) {
        vec![Read.on(Resource::topic(queue)), Write.on(Resource::topic(queue))]
    } else {
        Vec::new()
    }
}

/// A new way for dead letters moves messages, so it needs what moving them by hand would.
fn declaring_queue<'a>(image: &'a Image, vhost: &'a str, new: &'a NewQueue) -> Vec<Permission<'a>> {
    let queue = |name| image.topology.vhost(vhost).and_then(|vhost| vhost.queue(name));
    let arguments = &new.spec.arguments;
    let way =
        |arguments: &Arguments| (arguments.dead_letter_exchange.clone(), arguments.dead_letter_routing_key.clone());
    let is_known = queue(&new.name).is_some_and(|known| way(&known.spec.arguments) == way(arguments));

    let mut permissions = vec![Configure.on(Resource::queue(vhost, &new.name))];
    if let Some(exchange) = arguments.dead_letter_exchange.as_ref().filter(|_| !is_known) {
        permissions.extend([Read.on(Resource::queue(vhost, &new.name)), Write.on(Resource::exchange(vhost, exchange))]);
        match &arguments.dead_letter_routing_key {
            Some(key) if exchange.is_empty() => {
                permissions.extend(queue(key).and_then(|to| on_topic_of(to, Write, image)))
            }
            Some(key) if has_topic_keys(image, vhost, exchange) => {
                permissions.push(Write.on(Resource::exchange(vhost, exchange).with_key(key)));
            }
            _ => {}
        }
    }
    permissions
}

fn declaring_exchange<'a>(image: &Image, vhost: &'a str, name: &'a str, spec: &'a ExchangeSpec) -> Vec<Permission<'a>> {
    let known = image.topology.vhost(vhost).and_then(|vhost| vhost.exchange(name));
    let is_known = known.is_some_and(|known| known.spec.alternate == spec.alternate);

    let mut permissions = vec![Configure.on(Resource::exchange(vhost, name))];
    if let Some(alternate) = spec.alternate.as_ref().filter(|_| !is_known) {
        permissions.extend([Read.on(Resource::exchange(vhost, name)), Write.on(Resource::exchange(vhost, alternate))]);
    }
    permissions
}

/// A policy that sends dead letters or unroutable messages somewhere needs the same, for all that its pattern matches.
fn setting_policy<'a>(image: &'a Image, vhost: &'a str, policy: &'a Policy) -> Vec<Permission<'a>> {
    let mut permissions = vec![Alter.on(Resource::vhost(vhost))];
    let (Some(known), Ok(pattern)) = (image.topology.vhost(vhost), Pattern::new(&policy.pattern, NAME_BYTES_MAX))
    else {
        return permissions;
    };
    if let Some(exchange) = &policy.definition.dead_letter_exchange {
        let queues = known.queues.values().filter(|queue| pattern.is_match(&queue.name));
        permissions.extend(queues.flat_map(|queue| by_grant(queue, Read, image)));
        permissions.push(Write.on(Resource::exchange(vhost, exchange)));
    }
    if let Some(alternate) = policy.alternate() {
        let exchanges = known.exchanges.values().filter(|exchange| pattern.is_match(&exchange.name));
        permissions.extend(exchanges.map(|exchange| Read.on(Resource::exchange(vhost, &exchange.name))));
        permissions.push(Write.on(Resource::exchange(vhost, alternate)));
    }
    permissions
}

fn binding_permissions<'a>(image: &'a Image, vhost: &'a str, binding: &'a Binding) -> Vec<Permission<'a>> {
    let mut permissions = match &binding.destination {
        Destination::Queue(name) => on_queue(image, Write, vhost, name),
        Destination::Exchange(name) => vec![Write.on(Resource::exchange(vhost, name))],
    };
    let source = Resource::exchange(vhost, &binding.source);
    permissions.push(Read.on(source.clone()));
    if has_topic_keys(image, vhost, &binding.source) {
        permissions.push(Read.on(source.with_key(&binding.key)));
    }
    permissions
}

#[cfg(test)]
mod tests {
    use model::controller::ConfigOp;

    use super::*;

    #[test]
    fn a_new_topic_for_dead_letters_needs_read_on_the_group_and_write_on_the_topic() {
        let (image, resource) = (Image::default(), ConfigResource::Group("g".to_owned()));
        let group = || Resource::group("g");
        let all = [AlterConfigs.on(group()), Read.on(group()), Write.on(Resource::topic("dlq.t"))];
        for (topic, needed) in [("dlq.t", &all[..]), ("", &all[..1])] {
            let whole = (resource.clone(), Configs::from([(DEAD_LETTER_TOPIC.to_owned(), topic.to_owned())]));
            assert_eq!(whole.permissions(All, &image), needed);
            let op = ConfigOp { key: DEAD_LETTER_TOPIC.to_owned(), kind: OpKind::Set, value: Some(topic.to_owned()) };
            let step = IncrementalChange { resource: resource.clone(), ops: vec![op] };
            assert_eq!(step.permissions(All, &image), needed);
        }
    }
}

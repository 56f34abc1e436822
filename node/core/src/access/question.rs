//! What `flotilla acl check` asks about, as the request that a client would make at its door.
//! Never has a rule of its own: every right comes from the functions that the doors use.
use model::controller::Image;
use model::controller::security::{Kind, Operation, Resource, Right};
use model::controller::topology::{DEFAULT_VHOST, Queue, topic_name};

use super::Guarded;
use super::logs::{on_log, on_topic_of};

/// A queue stands for any log through AMQP, and a topic for any log through Kafka, Redis and NATS.
pub struct CheckedResource<'a>(pub Resource<'a>);

impl CheckedResource<'_> {
    fn vhost(&self) -> &str {
        self.0.vhost.as_deref().unwrap_or(DEFAULT_VHOST)
    }

    fn log<'a>(&self, image: &'a Image) -> Option<&'a Queue> {
        image.topology.vhost(self.vhost())?.queue(&self.0.name).map(AsRef::as_ref)
    }
}

impl Guarded for CheckedResource<'_> {
    fn rights<'a>(&'a self, operation: Operation, image: &'a Image) -> Vec<Right<'a>> {
        let resource: &Resource<'a> = &self.0;
        let vhost = self.vhost();
        let is_topic = image.topic(&resource.name).is_some();
        match (resource.kind, self.log(image)) {
            (Kind::Queue, log) if operation == Operation::Write => {
                let mut rights = vec![operation.on(Resource::exchange(vhost, ""))];
                rights.extend(log.and_then(|queue| on_topic_of(queue, operation, image)));
                rights
            }
            (Kind::Queue, Some(queue)) => queue.rights(operation, image),
            // In `/`, a queue may lie apart from a topic of its name.
            (Kind::Topic, Some(queue)) if vhost != DEFAULT_VHOST || !is_topic => on_log(queue, operation, image),
            // Nothing tells that such a name is meant for a stream, so the answer is Kafka's.
            (Kind::Topic | Kind::Group, _) if vhost == DEFAULT_VHOST => {
                vec![operation.on(Resource { vhost: None, ..resource.clone() })]
            }
            (Kind::Topic, None) if !is_topic => {
                vec![operation.on(Resource { name: topic_name(vhost, &resource.name).into(), ..resource.clone() })]
            }
            _ => vec![operation.on(Resource { key: None, ..resource.clone() }), operation.on(resource.clone())],
        }
    }

    fn strict_rights<'a>(&'a self, operation: Operation, image: &'a Image) -> Vec<Right<'a>> {
        let queue = self.log(image).filter(|_| self.0.kind == Kind::Queue);
        queue.map(|queue| queue.strict_rights(operation, image)).unwrap_or_default()
    }
}

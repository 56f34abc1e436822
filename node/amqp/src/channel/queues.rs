//! Methods of class queue. Another connection's exclusive queue is rejected with 405.

use std::borrow::Cow;
use std::sync::Arc;

use model::controller::security::Resource;
use model::controller::topology::{Queue, QueueSpec};
use model::exchange::{Binding, Destination};
use node_base::message::key_text;
use node_cluster::access::{Action, Configure, Describe, Permit, Read, Write};
use node_queues::{ConsumeError, DeclaredQueue, DeleteIf, NotDeleted, QueueCounts};
use wire::amqp::method::queue::{self, Method};
use wire::amqp::{ShortStr, Table};

use super::{Channel, arguments, refused, replies, text};
use crate::failure::{Failure, Result, failure};
use crate::session::Session;

impl Channel {
    pub(super) async fn queue(&mut self, method: Method) -> Result<()> {
        self.all_arrived().await;
        match method {
            Method::Declare(declare) => self.declare_queue(&declare).await,
            Method::Delete(delete) => self.delete_queue(&delete).await,
            Method::Purge(purge) => {
                let queue = self.named(Read, &purge.queue)?;
                let purged = self.session.handles().queues.delivery().queues().purge(&queue).await;
                let message_count = purged.map_err(|error| unanswered(&queue, error))?;
                self.answer(queue::PurgeOk { message_count: clamp(message_count) }, purge.no_wait);
                Ok(())
            }
            Method::Bind(bind) => {
                self.named(Write, &bind.queue)?;
                let binding = self.queue_binding(&bind.queue, &bind.exchange, &bind.routing_key, &bind.arguments)?;
                self.session
                    .handles()
                    .queues
                    .topology()
                    .bind(&self.session.caller, &self.session.vhost, binding)
                    .await
                    .map_err(refused)?;
                self.answer(queue::BindOk {}, bind.no_wait);
                Ok(())
            }
            Method::Unbind(unbind) => {
                let binding =
                    self.queue_binding(&unbind.queue, &unbind.exchange, &unbind.routing_key, &unbind.arguments)?;
                self.session
                    .handles()
                    .queues
                    .topology()
                    .unbind(&self.session.caller, &self.session.vhost, binding)
                    .await
                    .map_err(refused)?;
                self.put(queue::UnbindOk {});
                Ok(())
            }
            other => Err(failure!(CommandInvalid, "a client must not send {}", other.name())),
        }
    }

    async fn declare_queue(&mut self, declare: &queue::Declare) -> Result<()> {
        if replies::is_meant(&declare.queue) {
            return self.declare_replies(declare).await;
        }
        let handles = self.session.handles().clone();
        let vhost = self.session.vhost.clone();
        let DeclaredQueue { queue, counts } = if declare.passive {
            let queue = self.named(Describe, &declare.queue)?.into_inner();
            // The count restarts the timer of `x-expires`, so a declaration with no-wait may need it too.
            let counts = if declare.no_wait && !handles.queues.topology().is_deleted_when_unused(&queue) {
                Ok(QueueCounts::default())
            } else {
                handles.queues.delivery().queues().counts(&queue).await
            };
            DeclaredQueue { queue, counts }
        } else {
            let name = &*without_breaks(text(&declare.queue)?);
            let parsed = QueueSpec::parse(arguments(&declare.arguments)?).map_err(|error| refused(error.into()))?;
            let exclusive = declare.exclusive.then_some(self.session.owner);
            let durable = declare.durable;
            let auto_delete = declare.auto_delete;
            let spec = QueueSpec { durable, exclusive, auto_delete, ..parsed };
            if let Some(queue) =
                handles.queues.topology().queue(&vhost, name).filter(|queue| queue.spec.exclusive != exclusive)
            {
                self.session.authorize(Configure, Resource::queue(&vhost, name))?;
                return Err(locked(&queue));
            }
            let wants_stream = spec.arguments.queue_type.as_deref() == Some("stream");
            let declaring =
                handles.queues.topology().declare_and_count(&self.session.caller, &vhost, name, spec, !declare.no_wait);
            let declared = declaring.await.map_err(refused)?;
            // Publishers declare too, so only a later basic.consume can be rejected.
            if declared.queue.is_stream() && !wants_stream {
                self.session.note_taken_for_queue(&declared.queue);
            }
            declared
        };
        if queue.spec.exclusive == Some(self.session.owner) {
            self.session.own(&queue);
        }
        self.last_queue.clone_from(&queue.name);
        let QueueCounts { ready, consumers, .. } = counts.map_err(|error| unanswered(&queue, error))?;
        if !declare.no_wait {
            let message_count = clamp(ready);
            let consumer_count = clamp(consumers);
            self.put(queue::DeclareOk { queue: ShortStr::shortened(&queue.name), message_count, consumer_count });
        }
        Ok(())
    }

    /// Succeeds if the name does not exist, as in RabbitMQ.
    async fn delete_queue(&mut self, delete: &queue::Delete) -> Result<()> {
        let mut message_count = 0;
        let name = self.name_or_last(&delete.queue)?.into_owned();
        // Another node may just have declared the queue.
        if self.find(Configure, &name)?.is_none() && !Box::pin(self.session.handles().queues.check_image()).await {
            return Err(failure!(InternalError, "cannot delete queue '{name}': this node cannot reach the controller"));
        }
        if let Some(queue) = self.find(Configure, &name)? {
            let conditions = DeleteIf { unused: delete.if_unused, empty: delete.if_empty };
            let queues = &self.session.handles().queues;
            message_count = match queues.deletion().delete_queue_if(&self.session.caller, &queue, conditions).await {
                Ok(ready) => ready,
                Err(NotDeleted::Uncounted(ConsumeError::NotFound)) => 0,
                Err(NotDeleted::Uncounted(error)) => return Err(unanswered(&queue, error)),
                Err(NotDeleted::Topology(failure)) => return Err(refused(failure)),
                Err(unmet) => return Err(failure!(PreconditionFailed, "{unmet}")),
            };
            if queue.spec.exclusive.is_none() {
                self.session.note_deletion(Resource::queue(&queue.vhost, &queue.name));
            }
        }
        self.answer(queue::DeleteOk { message_count: clamp(message_count) }, delete.no_wait);
        Ok(())
    }

    /// The queue need not exist: unbinding a queue that is gone succeeds, as in RabbitMQ.
    fn queue_binding(&self, queue: &ShortStr, exchange: &ShortStr, key: &ShortStr, given: &Table) -> Result<Binding> {
        let name = self.name_or_last(queue)?.into_owned();
        self.find(Write, &name)?;
        // If queue and key are both empty, the key is the name of the last declared queue.
        let key = if queue.is_empty() && key.is_empty() { name.clone() } else { key_text(key).into_owned() };
        let source = self.exchange_name(exchange)?;
        let arguments = arguments(given)?;
        Ok(Binding { source, destination: Destination::Queue(name), key, arguments })
    }

    /// The queue of this name, if this connection may use it; without a name the last one declared on this channel.
    pub(super) fn named<A: Action>(&self, action: A, name: &ShortStr) -> Result<Permit<A, Arc<Queue>>> {
        let name = self.name_or_last(name)?;
        let vhost = &self.session.vhost;
        self.find(action, &name)?.ok_or_else(|| failure!(NotFound, "no queue '{name}' in vhost '{vhost}'"))
    }

    fn find<A: Action>(&self, action: A, name: &str) -> Result<Option<Permit<A, Arc<Queue>>>> {
        let Session { caller, vhost, owner, .. } = &*self.session;
        match self.session.handles().queues.topology().queue_for(caller, action, vhost, name)? {
            Some(queue) if queue.spec.exclusive.is_some_and(|other| other != *owner) => Err(locked(&queue)),
            found => Ok(found),
        }
    }

    fn name_or_last<'a>(&'a self, name: &'a ShortStr) -> Result<Cow<'a, str>> {
        match text(name)? {
            "" if self.last_queue.is_empty() => Err(failure!(NotFound, "no previously declared queue")),
            "" => Ok(Cow::Borrowed(&self.last_queue)),
            name => Ok(without_breaks(name)),
        }
    }
}

/// The queue belongs to another connection, or its exclusive flag differs.
fn locked(queue: &Queue) -> Failure {
    let Queue { name, vhost, .. } = queue;
    failure!(ResourceLocked, "cannot obtain exclusive access to locked queue '{name}' in vhost '{vhost}'")
}

/// RabbitMQ strips line breaks from names, which clients may have read from a file.
pub(super) fn without_breaks(name: &str) -> Cow<'_, str> {
    if name.contains(['\r', '\n']) { name.replace(['\r', '\n'], "").into() } else { name.into() }
}

pub(super) fn unanswered(queue: &Queue, error: ConsumeError) -> Failure {
    let Queue { name, vhost, .. } = queue;
    match error {
        ConsumeError::NotFound => failure!(NotFound, "no queue '{name}' in vhost '{vhost}'"),
        ConsumeError::Exclusive => failure!(AccessRefused, "queue '{name}' in vhost '{vhost}' in exclusive use"),
        ConsumeError::Stream => {
            failure!(NotImplemented, "not supported by stream '{name}' in vhost '{vhost}': {error}")
        }
        ConsumeError::Unavailable(why) => {
            failure!(NotFound, "queue '{name}' in vhost '{vhost}' is unavailable: {why}")
        }
    }
}

/// The protocol counts messages in 32 bits.
pub(super) fn clamp(count: u64) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

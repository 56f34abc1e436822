//! Declares, finds and deletes virtual hosts, exchanges, queues, bindings and policies, which together form the
//! *topology*.
//!
//! All nodes must agree on the topology, but routing a message must not need a request to another node. Every change is
//! therefore a command to the controller, whereas lookups and routing read the node's own copy of the metadata, its
//! *image*. [`QueueTopology`] authorizes a change and proposes it. One command creates both a queue and the topic that
//! stores its messages. When the call returns, the change is in this node's image, and in the image of every other live
//! node that responded in time.
//!
//! If the controller rejects a change, nothing has changed. If the controller is unavailable, the outcome is unknown;
//! declarations are idempotent, so the client can retry. The declaration of an existing queue can race with the
//! automatic deletion of that queue as unused (ADR 046). Either the queue's leader *renews* the queue, which postpones
//! its expiry, or the declaration waits for the deletion and creates a new queue.
//!
//! - `draft` validates many declarations on a copy of the image, for imports, manifests and restores.
//! - `takeover` commits a declaration, which may take over the Kafka topic of the same name.
//! - `policies` sets and lists policies, and computes the effective arguments of a queue.
//! - `exclusive` deletes the exclusive queues that a failed or restarted node has left behind.
//! - `streams` declares Redis and JetStream streams for imports and restores.
//! - `kind` tells queues from streams, and warns of ordinary queues that have the type `stream`.
//! - `report` presents the topology to the HTTP API. `values` converts arguments to and from JSON, and `arguments`
//!   parses the arguments that an operator types.
mod arguments;
mod draft;
mod exclusive;
mod kind;
mod policies;
mod report;
mod streams;
mod takeover;
mod values;

use std::sync::Arc;

use futures::future::{OptionFuture, try_join};
use futures::stream::{self, StreamExt, TryStreamExt};
use model::controller::security::Resource;
use model::controller::topology::{
    DEFAULT_VHOST, EntityKind, Exchange, ExchangeSpec, GENERATED, NewQueue, NoExchange, Owner, Queue, QueueSpec, Route,
    SUBJECTS_EXCHANGE, TopologyChange, VhostMetadata,
};
use model::controller::{Command, TopologyCommand, TopologyError};
use model::exchange::{Binding, Routed};
use model::planted::{self, Bug};
use node_base::log_limit::LogLimit;
use node_cluster::access::{Action, Caller, Configure, Forbidden, Permit, Principal, Run};
use node_cluster::{Cluster, Error, outcome, random_topic_id};
use node_delivery::Delivery;

use super::{ConsumeError, QueueCounts};

pub use arguments::{ArgumentError, ArgumentsOf};
pub use draft::await_first_leader;
pub use draft::{Declaration, Draft};
pub use kind::{QueueKind, STREAM_IN_NAME_ONLY};
pub use policies::{PolicyDeclaration, PolicyReport};
pub use report::{
    BindingReport, DestinationKind, ExchangeDeclaration, ExchangeReport, QueueDeclaration, QueueReport, QueueReports,
    VhostReport,
};
pub use streams::StreamDeclaration;
pub use values::{Scalar, Values};

/// The number of queues that are deleted concurrently when their virtual host is deleted.
const AT_ONCE: usize = 32;
/// The maximum number of attempts to declare a queue. An attempt is repeated only if the queue was deleted during it.
const DECLARATION_ATTEMPTS: usize = 5;

/// The queue that a declaration has created or found, and its numbers of messages and consumers.
pub struct DeclaredQueue {
    pub queue: Arc<Queue>,
    /// The queue's numbers of messages and consumers, for `queue.declare-ok`. After an error, the queue's expiry timer
    /// (`x-expires`) may not have been reset, so the client must not be told that the declaration succeeded.
    pub counts: Result<QueueCounts, ConsumeError>,
}

/// The reason why a change to a virtual host, exchange, queue, binding or policy failed, or why its outcome is unknown.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum TopologyFailure {
    /// The request is invalid or conflicts with an existing definition, for example a queue that is declared again with
    /// different arguments. Nothing has changed.
    #[error(transparent)]
    Refused(#[from] TopologyError),
    /// The controller or the queue's leader is unreachable, or its response was lost. The change may have been applied.
    #[error("unavailable: {0}")]
    Unavailable(String),
    #[error(transparent)]
    Forbidden(#[from] Forbidden),
}

impl From<Error> for TopologyFailure {
    fn from(error: Error) -> Self {
        TopologyFailure::Unavailable(error.to_string())
    }
}

fn default_vhost() -> String {
    DEFAULT_VHOST.to_owned()
}

/// Declares, finds and deletes virtual hosts, exchanges, queues, bindings and policies.
#[derive(Clone)]
pub struct QueueTopology {
    cluster: Cluster,
    delivery: Delivery,
    /// Limits how often the node warns that a client expects a RabbitMQ stream but uses an ordinary queue.
    mistaken_streams: Arc<LogLimit>,
}

impl QueueTopology {
    pub(crate) fn new(cluster: Cluster, delivery: Delivery) -> Self {
        Self { cluster, delivery, mistaken_streams: Arc::default() }
    }

    /// Returns the cluster-wide id of a client connection, which is stored as the owner of its exclusive queues. The id
    /// consists of the node id, an id that changes whenever the node restarts, and the number `connection`.
    pub fn owner(&self, connection: u64) -> Owner {
        Owner { node: self.cluster.node_id(), boot: self.cluster.peers.directory().boot(), connection }
    }

    /// Creates a queue and the topic that stores its messages. If the queue exists, resets its expiry timer
    /// (`x-expires`). If `name` is empty, the server generates a name.
    ///
    /// # Errors
    /// The declaration is rejected, the controller is unreachable, or the leader of an expiring or auto-delete queue is
    /// unreachable.
    pub async fn declare_queue(
        &self,
        caller: &Caller,
        vhost: &str,
        name: &str,
        spec: QueueSpec,
    ) -> Result<Arc<Queue>, TopologyFailure> {
        let DeclaredQueue { queue, counts } = self.declare_and_count(caller, vhost, name, spec, false).await?;
        counts.map_err(|error| TopologyFailure::Unavailable(format!("cannot renew queue '{name}': {error}")))?;
        Ok(queue)
    }

    /// Declares a queue, and returns it with its numbers of messages and consumers. If the queue is being deleted,
    /// waits for the deletion and creates a new queue. Without `wants_counts`, the numbers may be zero even if the
    /// queue has messages.
    ///
    /// # Errors
    /// The declaration is rejected, or the controller is unreachable.
    pub async fn declare_and_count(
        &self,
        caller: &Caller,
        vhost: &str,
        name: &str,
        spec: QueueSpec,
        wants_counts: bool,
    ) -> Result<DeclaredQueue, TopologyFailure> {
        for _ in 0..DECLARATION_ATTEMPTS {
            if let Some(declared) =
                Box::pin(self.try_to_declare(caller, vhost, name, spec.clone(), wants_counts)).await?
            {
                return Ok(declared);
            }
        }
        Err(TopologyError::NotFound { kind: EntityKind::Queue, name: name.to_owned(), vhost: vhost.to_owned() }.into())
    }

    /// Makes one attempt to declare a queue. Returns `None` if the queue was deleted during the attempt.
    async fn try_to_declare(
        &self,
        caller: &Caller,
        vhost: &str,
        name: &str,
        mut spec: QueueSpec,
        wants_counts: bool,
    ) -> Result<Option<DeclaredQueue>, TopologyFailure> {
        // An exclusive queue is deleted with its connection, so RabbitMQ ignores `durable` when it is declared again.
        if let Some(known) = self.queue(vhost, name).filter(|known| known.spec.exclusive.is_some()) {
            spec.durable = known.spec.durable;
        }

        let server_named = name.is_empty();
        let topic = random_topic_id();
        let name = if server_named { format!("{GENERATED}{topic}") } else { name.to_owned() };

        // The type `stream` creates a stream, unless an ordinary queue has the name. The choice is permanent, so
        // refresh this node's metadata first: it may lack such a queue, or still have one that was deleted.
        let may_be_stream = self.cluster.image().streams().has_stream_type(vhost, &spec);
        if may_be_stream && self.queue(vhost, &name).is_none_or(|known| !known.is_stream()) {
            self.cluster.access().authorize(caller, Configure, Resource::queue(vhost, &name))?;
            if !self.cluster.check_image().await {
                return Err(TopologyFailure::Unavailable("this node cannot reach the controller".to_owned()));
            }
        }

        let new = NewQueue { name: name.clone(), spec: spec.clone(), topic, server_named };
        // To save a round trip, ask an existing queue for its message count while the controller handles the
        // declaration. For an expiring or auto-delete queue, ask only afterward. There the request also postpones the
        // queue's deletion, which must happen only if the declaration is accepted, and the queue could expire while the
        // controller decides.
        let known = self.queue(vhost, &name).filter(|known| wants_counts && !self.is_deleted_when_unused(known));
        let gateway = self.delivery.queues();
        let counting = OptionFuture::from(known.as_ref().map(|known| gateway.counts(known)));
        let declaring = self.change(caller, vhost, TopologyChange::DeclareQueue(new));
        let ((), counted) = try_join(declaring, async { Ok(counting.await) }).await?;

        let Some(queue) = self.queue(vhost, &name) else { return Ok(None) };
        self.warn_unless_stream(&queue);
        // Reject the declaration if the existing queue has a different `x-ordered-by` argument, which selects per-key
        // message ordering. The controller does not compare that argument, and a concurrent declaration may have
        // created the queue first.
        queue.check_same_order(&spec)?;

        // A queue that this declaration has just created is empty, so return zero counts without waiting for the queue
        // to elect a leader.
        let is_new = queue.topic == topic;
        if is_new || !(wants_counts || self.is_deleted_when_unused(&queue)) {
            return Ok(Some(DeclaredQueue { queue, counts: Ok(QueueCounts::default()) }));
        }

        // Use the message count that was fetched in parallel with the declaration only if the queue has not been
        // deleted and recreated in the meantime.
        let is_same = known.is_some_and(|known| Arc::ptr_eq(&known, &queue));
        let counts = match counted {
            Some(counts) if is_same && !self.is_deleted_when_unused(&queue) => counts,
            _ => gateway.renew_queue(&queue).await,
        };
        let counts = match counts {
            Err(ConsumeError::NotFound) if planted::is(Bug::ExpiredQueueDeclared) => Ok(QueueCounts::default()),
            Err(ConsumeError::NotFound) => return Ok(None),
            // The queue's leader did not return a message count. The queue neither expires nor auto-deletes, so there
            // is no timer that the leader had to reset: let the declaration succeed, and report zero messages.
            Err(_) if !self.is_deleted_when_unused(&queue) => Ok(QueueCounts::default()),
            counts => counts,
        };
        Ok(Some(DeclaredQueue { queue, counts }))
    }

    /// Returns whether the queue is auto-delete or has an expiry (`x-expires` or a policy). Neither applies to a
    /// stream.
    pub fn is_deleted_when_unused(&self, queue: &Queue) -> bool {
        !queue.is_stream() && (queue.spec.auto_delete || self.rules(queue).arguments.expires_ms.is_some())
    }

    /// Deletes a queue and its bindings. Also deletes the Kafka topic that stores the queue's messages, unless the
    /// queue was declared on a topic that already existed.
    ///
    /// # Errors
    /// The deletion is rejected, or the controller is unreachable.
    pub async fn delete_queue(&self, caller: &Caller, vhost: &str, name: &str) -> Result<(), TopologyFailure> {
        let name = name.to_owned();
        self.change(caller, vhost, TopologyChange::DeleteQueue { name, topic: None }).await
    }

    /// Deletes the given queue, but never a newer queue of the same name. Succeeds if the queue is already deleted.
    pub async fn delete_this_queue(&self, queue: &Permit<Configure, Arc<Queue>>) -> Result<(), TopologyFailure> {
        let change = TopologyChange::DeleteQueue { name: queue.name.clone(), topic: Some(queue.topic) };
        match self.change(&Caller::owner(), &queue.vhost, change).await {
            Err(TopologyFailure::Refused(TopologyError::NotFound { .. })) => Ok(()),
            other => other,
        }
    }

    /// Creates an exchange. Succeeds if an equivalent exchange exists.
    ///
    /// # Errors
    /// The declaration is rejected, or the controller is unreachable.
    pub async fn declare_exchange(
        &self,
        caller: &Caller,
        vhost: &str,
        name: &str,
        spec: ExchangeSpec,
    ) -> Result<(), TopologyFailure> {
        self.change(caller, vhost, TopologyChange::DeclareExchange { name: name.to_owned(), spec }).await
    }

    /// Deletes an exchange and its bindings. With `if_unused`, fails if the exchange is the source of any binding.
    ///
    /// # Errors
    /// The deletion is rejected, or the controller is unreachable.
    pub async fn delete_exchange(
        &self,
        caller: &Caller,
        vhost: &str,
        name: &str,
        if_unused: bool,
    ) -> Result<(), TopologyFailure> {
        let name = name.to_owned();
        self.change(caller, vhost, TopologyChange::DeleteExchange { name, if_unused }).await
    }

    /// Binds a queue or an exchange to an exchange. The built-in exchange `amq.nats`, which receives the messages
    /// published to NATS subjects, is created by its first binding.
    ///
    /// # Errors
    /// The binding is rejected, or the controller is unreachable.
    pub async fn bind(&self, caller: &Caller, vhost: &str, binding: Binding) -> Result<(), TopologyFailure> {
        let is_first_use = binding.source == SUBJECTS_EXCHANGE && self.exchange(vhost, SUBJECTS_EXCHANGE).is_none();
        if is_first_use {
            self.change(caller, vhost, TopologyChange::AddSubjectsExchange).await?;
        }
        self.change(caller, vhost, TopologyChange::Bind(binding)).await
    }

    /// Removes a binding. Succeeds if it does not exist, as in RabbitMQ.
    pub async fn unbind(&self, caller: &Caller, vhost: &str, binding: Binding) -> Result<(), TopologyFailure> {
        self.change(caller, vhost, TopologyChange::Unbind(binding)).await
    }

    /// Commits a change, such as a new queue or binding, through the controller. Then waits briefly until all live
    /// nodes know of the change, because the client may immediately use the result through another node.
    pub(crate) async fn change(
        &self,
        caller: &Caller,
        vhost: &str,
        change: TopologyChange,
    ) -> Result<(), TopologyFailure> {
        let change = change.in_newest_form();
        self.cluster.image().check_order(vhost, &change)?;
        let change = self.cluster.image().streams().with_streams(vhost, change)?;
        let version = self.commit(caller, TopologyCommand { vhost: vhost.to_owned(), change }).await?;
        self.cluster.metadata().await_on_all_nodes(version).await;
        Ok(())
    }

    /// Brings this node's copy of the cluster metadata up to date, by committing a controller command that has no
    /// effect: it adds the default virtual host, which always exists.
    pub(crate) async fn refresh(&self) -> Result<(), TopologyFailure> {
        self.propose(&Caller::owner(), TopologyCommand { vhost: default_vhost(), change: TopologyChange::AddVhost })
            .await?;
        Ok(())
    }

    /// Commits a change, such as a new queue, through the controller. Returns the version of the cluster metadata that
    /// includes the change, without waiting for other nodes to receive that version.
    async fn commit(&self, caller: &Caller, command: TopologyCommand) -> Result<u64, TopologyFailure> {
        let adds_vhost = matches!(command.change, TopologyChange::AddVhost | TopologyChange::AddVhostAs(_));
        if adds_vhost && matches!(caller.principal, Principal::User { .. }) {
            return self.add_own_vhost(caller, command).await;
        }

        if let Some(new) = command.change.new_queue()
            && let Some(apart) = command.change.apart()
        {
            return Box::pin(self.commit_declaration(caller, &new.name, &command, apart)).await;
        }
        self.propose(caller, command).await
    }

    /// Returns the command whose permissions a dry run of a queue declaration must check. If a Kafka topic with the
    /// queue's name exists, the queue would store its messages there, so the command also needs permissions on that
    /// topic.
    fn as_committed(&self, vhost: &str, change: TopologyChange) -> TopologyChange {
        if self.takes_topic(vhost, &change) { change } else { change.apart().unwrap_or(change) }
    }

    /// Returns whether `change` declares a new queue that would store its messages in an existing Kafka topic of the
    /// same name.
    fn takes_topic(&self, vhost: &str, change: &TopologyChange) -> bool {
        change.new_queue().is_some_and(|new| self.cluster.image().would_take_topic(vhost, &new.name))
    }

    /// Adds a virtual host for a user. As in RabbitMQ, the user who creates a virtual host gets all permissions in it.
    /// They end with the role that allowed the user to create it.
    async fn add_own_vhost(&self, caller: &Caller, command: TopologyCommand) -> Result<u64, TopologyFailure> {
        // Refresh this node's metadata first. With stale metadata, an existing virtual host could appear to be new, and
        // the caller would get all permissions in it.
        self.refresh().await?;
        let new = Some(command.vhost.clone()).filter(|vhost| !self.has_vhost(vhost));
        let role = self.cluster.access().user(caller).and_then(|user| user.roles().next());
        let version = self.propose(caller, command).await?;
        if let Some(vhost) = new {
            self.cluster.security().grant_everything(caller, caller.principal.name(), &vhost, role).await;
        }
        Ok(version)
    }

    async fn propose(&self, caller: &Caller, command: TopologyCommand) -> Result<u64, TopologyFailure> {
        let permit = self.cluster.access().authorize(caller, Run, Command::Topology(Box::new(command)))?;
        let reply = self.cluster.metadata().control_throttled(caller, permit).await?;
        outcome::topology(reply.outcome)??;
        Ok(reply.version)
    }

    /// Looks up a queue by name in this node's copy of the cluster metadata, which may lag behind the controller.
    pub fn queue(&self, vhost: &str, name: &str) -> Option<Arc<Queue>> {
        self.cluster.image.borrow().topology.vhost(vhost)?.queue(name).cloned()
    }

    /// Looks up a queue by name, and authorizes the caller to perform `action` on it. The permission is checked even if
    /// the queue does not exist, so that an unauthorized caller cannot learn which queues exist.
    ///
    /// # Errors
    /// The caller lacks the permission.
    pub fn queue_for<A: Action>(
        &self,
        caller: &Caller,
        action: A,
        vhost: &str,
        name: &str,
    ) -> Result<Option<Permit<A, Arc<Queue>>>, Forbidden> {
        match self.queue(vhost, name) {
            Some(queue) => self.cluster.access().authorize(caller, action, queue).map(Some),
            None => self.cluster.access().authorize(caller, action, Resource::queue(vhost, name)).map(|_| None),
        }
    }

    /// Looks up an exchange by name in this node's copy of the cluster metadata. Returns `None` for the default
    /// exchange.
    pub fn exchange(&self, vhost: &str, name: &str) -> Option<Arc<Exchange>> {
        self.cluster.image.borrow().topology.vhost(vhost)?.exchange(name).cloned()
    }

    /// Creates a virtual host. Succeeds if it exists.
    pub async fn add_vhost(&self, caller: &Caller, name: &str) -> Result<(), TopologyFailure> {
        self.change(caller, name, TopologyChange::AddVhost).await
    }

    /// Creates a virtual host if it does not exist, and sets its description, tags and default queue type.
    ///
    /// # Errors
    /// The change is rejected, or the controller is unreachable.
    pub async fn put_vhost(&self, caller: &Caller, name: &str, metadata: VhostMetadata) -> Result<(), TopologyFailure> {
        self.change(caller, name, TopologyChange::AddVhostAs(metadata)).await
    }

    /// Deletes a virtual host, whose connections are closed soon afterward. Its queues are deleted first, with one
    /// command each, so that no single command blocks the controller for long. After a failure, some of the queues may
    /// already be deleted.
    pub async fn drop_vhost(&self, caller: &Caller, name: &str) -> Result<(), TopologyFailure> {
        self.cluster.access().authorize(
            caller,
            Run,
            TopologyCommand { vhost: name.to_owned(), change: TopologyChange::DropVhost },
        )?;

        // The controller rejects the deletion of the default virtual host, so its queues must not be deleted here.
        let vhost = self.cluster.image().topology.vhost(name).filter(|_| name != DEFAULT_VHOST).cloned();
        let queues: Vec<_> = vhost.map(|vhost| vhost.queues.values().cloned().collect()).unwrap_or_default();
        let deleted =
            queues.into_iter().map(async |queue: Arc<Queue>| self.delete_this_queue(&Permit::node(queue)).await);
        stream::iter(deleted).buffer_unordered(AT_ONCE).try_collect::<()>().await?;
        self.change(caller, name, TopologyChange::DropVhost).await
    }

    /// Returns the names of all virtual hosts, in sorted order.
    pub fn vhosts(&self) -> Vec<String> {
        self.cluster.image.borrow().topology.vhosts.keys().map(ToString::to_string).collect()
    }

    pub fn has_vhost(&self, vhost: &str) -> bool {
        self.cluster.image.borrow().topology.vhost(vhost).is_some()
    }

    /// Returns the queues that receive a message published to `exchange`, according to this node's copy of the
    /// bindings. Alternate exchanges are followed, including those that a policy sets.
    ///
    /// # Errors
    /// The virtual host or the exchange does not exist.
    pub fn route(&self, vhost: &str, exchange: &str, message: &Routed<'_>) -> Result<Route, NoExchange> {
        let topology = self.cluster.image.borrow().topology.clone();
        let by_policy = |exchange: &Exchange| {
            let (_, policy) = self.cluster.policies.of_exchange(&topology, vhost, &exchange.name)?;
            policy.alternate().map(str::to_owned)
        };
        topology.vhost(vhost).ok_or(NoExchange)?.route(exchange, message, by_policy)
    }
}

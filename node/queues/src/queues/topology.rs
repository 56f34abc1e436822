//! Exchanges, queues and bindings: declared and deleted by commands of the controller, looked up and routed on this
//! node's image. Invariant: what a caller declared is in this node's image when the answer comes, and in that of every
//! other node that lives and answers in time. Owns the names of queues that clients left nameless.
mod arguments;
mod draft;
mod owners;
mod policies;
mod report;
mod streams;
mod switch;
mod values;

use std::sync::Arc;

use futures::future::{OptionFuture, try_join};
use futures::stream::{self, StreamExt, TryStreamExt};
use model::controller::security::{Authorization, Resource};
use model::controller::topology::{
    DEFAULT_VHOST, EntityKind, Exchange, ExchangeSpec, GENERATED, NewQueue, NoExchange, Owner, Queue, QueueSpec, Route,
    SUBJECTS_EXCHANGE, TopologyChange, VhostMetadata,
};
use model::controller::{Command, TopologyCommand, TopologyError};
use model::exchange::{Binding, Routed};
use model::level::Level;
use model::planted::{self, Bug};
use node_base::Error;
use node_base::log_limit::LogLimit;
use node_cluster::access::{Action, Caller, Configure, Forbidden, Permit, Principal, Run};
use node_cluster::{Cluster, outcome, random_topic_id};
use node_delivery::Delivery;

use super::{ConsumeError, QueueCounts};

pub use arguments::{ArgumentError, ArgumentsOf};
pub use draft::await_first_leader;
pub use draft::{Declaration, Draft};
pub use policies::{PolicyDeclaration, PolicyReport};
pub use report::{
    BindingReport, DestinationKind, ExchangeDeclaration, ExchangeReport, QueueDeclaration, QueueReport, QueueReports,
    VhostReport,
};
pub use streams::StreamDeclaration;
pub use switch::{QueueKind, STREAM_IN_NAME_ONLY, Streams};
pub use values::{Scalar, Values};

/// Queues of a virtual host that are deleted at a time.
const AT_ONCE: usize = 32;
/// How often a declaration is tried. A second attempt fails only if the new queue is deleted immediately too.
const DECLARATION_ATTEMPTS: usize = 5;

/// A queue that the controller has created or found.
pub struct DeclaredQueue {
    pub queue: Arc<Queue>,
    /// An error means that the queue's leader has not renewed the queue, so the declaration must not be confirmed.
    pub counts: Result<QueueCounts, ConsumeError>,
}

/// Why a change of the topology did not happen, or may not have.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum TopologyFailure {
    /// The controller rejects it; nothing changed.
    #[error(transparent)]
    Refused(#[from] TopologyError),
    /// The controller cannot be reached, or its answer was lost; the text says which.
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

/// Adds a remedy to the rejection of a topic with several partitions. The controller's own text is the result of a
/// released command, so it never changes.
fn with_remedy(mut failure: TopologyFailure) -> TopologyFailure {
    if let TopologyFailure::Refused(TopologyError::Precondition(why)) = &mut failure
        && why.ends_with("a single partition can be a queue")
    {
        why.push_str("; use another name, or delete the topic and declare the queue before producers write to it");
    }
    failure
}

fn default_vhost() -> String {
    DEFAULT_VHOST.to_owned()
}

/// Declares, finds and deletes virtual hosts, exchanges, queues, bindings and policies.
#[derive(Clone)]
pub struct QueueTopology {
    cluster: Cluster,
    delivery: Delivery,
    /// Throttles the warnings about streams that are ordinary queues.
    mistaken_streams: Arc<LogLimit>,
}

impl QueueTopology {
    pub(crate) fn new(cluster: Cluster, delivery: Delivery) -> Self {
        Self { cluster, delivery, mistaken_streams: Arc::default() }
    }

    /// The owner that marks a connection's exclusive queues. `connection` is the connection's number in this process.
    pub fn owner(&self, connection: u64) -> Owner {
        Owner { node: self.cluster.node_id(), boot: self.cluster.peers.directory().boot(), connection }
    }

    /// Declares a queue, with its topic if it is new. Without a name it gets one. An existing queue is renewed.
    ///
    /// # Errors
    /// Rejected, or the controller or the leader of an expiring queue cannot be reached.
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

    /// Like [`Self::declare_queue`], with the queue's counts. If the queue is being deleted, the declaration waits for
    /// the deletion and creates a new queue. Without `wants_counts`, only a queue that needs a renewal is counted.
    ///
    /// # Errors
    /// Rejected, or the controller cannot be reached.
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

    /// Returns `None` if the queue was deleted during the attempt.
    async fn try_to_declare(
        &self,
        caller: &Caller,
        vhost: &str,
        name: &str,
        mut spec: QueueSpec,
        wants_counts: bool,
    ) -> Result<Option<DeclaredQueue>, TopologyFailure> {
        // An exclusive queue ends with its connection, so RabbitMQ does not compare this flag.
        if let Some(known) = self.queue(vhost, name).filter(|known| known.spec.exclusive.is_some()) {
            spec.durable = known.spec.durable;
        }

        let server_named = name.is_empty();
        let topic = random_topic_id();
        let name = if server_named { format!("{GENERATED}{topic}") } else { name.to_owned() };
        // Whether this makes a stream is decided here and for good, so the switch must not be stale.
        let may_be_stream = self.cluster.image().streams().has_stream_type(vhost, &spec)
            && self.cluster.image().require(Level::V4).is_ok();
        if may_be_stream && self.queue(vhost, &name).is_none() {
            self.cluster.access().authorize(caller, Configure, Resource::queue(vhost, &name))?;
            if !self.cluster.check_image().await {
                return Err(TopologyFailure::Unavailable("this node cannot reach the controller".to_owned()));
            }
        }

        let new = NewQueue { name: name.clone(), spec: spec.clone(), topic, server_named };
        // A known queue is counted while the controller decides. A queue that is deleted when unused must be renewed
        // last: it could expire during the wait, and a rejected declaration must not renew it.
        let known = self.queue(vhost, &name).filter(|known| wants_counts && !self.is_deleted_when_unused(known));
        let gateway = self.delivery.queues();
        let counting = OptionFuture::from(known.as_ref().map(|known| gateway.counts(known)));
        let declaring = self.change(caller, vhost, TopologyChange::DeclareQueue(new));
        let ((), counted) = try_join(declaring, async { Ok(counting.await) }).await.map_err(with_remedy)?;
        let Some(queue) = self.queue(vhost, &name) else { return Ok(None) };
        self.warn_unless_stream(&queue);
        // Apply does not compare the order, and another declaration may have come first.
        queue.check_same_order(&spec)?;

        // A queue that this attempt has created is empty, and the client need not wait for its first leader.
        let is_new = queue.topic == topic;
        if is_new || !(wants_counts || self.is_deleted_when_unused(&queue)) {
            return Ok(Some(DeclaredQueue { queue, counts: Ok(QueueCounts::default()) }));
        }
        let is_same = known.is_some_and(|known| Arc::ptr_eq(&known, &queue));
        let counts = match counted {
            Some(counts) if is_same && !self.is_deleted_when_unused(&queue) => counts,
            _ => gateway.renew_queue(&queue).await,
        };
        let counts = match counts {
            Err(ConsumeError::NotFound) if planted::is(Bug::ExpiredQueueDeclared) => Ok(QueueCounts::default()),
            Err(ConsumeError::NotFound) => return Ok(None),
            Err(_) if !self.is_deleted_when_unused(&queue) => Ok(QueueCounts::default()),
            counts => counts,
        };
        Ok(Some(DeclaredQueue { queue, counts }))
    }

    /// Whether the queue expires or is auto-delete.
    pub fn is_deleted_when_unused(&self, queue: &Queue) -> bool {
        !queue.is_stream() && (queue.spec.auto_delete || self.rules(queue).arguments.expires_ms.is_some())
    }

    /// Deletes the queue of this name, its bindings, and its topic if that was made for it.
    ///
    /// # Errors
    /// Rejected, or the controller cannot be reached.
    pub async fn delete_queue(&self, caller: &Caller, vhost: &str, name: &str) -> Result<(), TopologyFailure> {
        let name = name.to_owned();
        self.change(caller, vhost, TopologyChange::DeleteQueue { name, topic: None }).await
    }

    /// Deletes this queue, but not a later one of the same name. Succeeds if it is already gone.
    pub async fn delete_this_queue(&self, queue: &Permit<Configure, Arc<Queue>>) -> Result<(), TopologyFailure> {
        let change = TopologyChange::DeleteQueue { name: queue.name.clone(), topic: Some(queue.topic) };
        match self.change(&Caller::owner(), &queue.vhost, change).await {
            Err(TopologyFailure::Refused(TopologyError::NotFound { .. })) => Ok(()),
            other => other,
        }
    }

    /// Declares an exchange.
    ///
    /// # Errors
    /// Rejected, or the controller cannot be reached.
    pub async fn declare_exchange(
        &self,
        caller: &Caller,
        vhost: &str,
        name: &str,
        spec: ExchangeSpec,
    ) -> Result<(), TopologyFailure> {
        self.change(caller, vhost, TopologyChange::DeclareExchange { name: name.to_owned(), spec }).await
    }

    /// Deletes an exchange and its bindings; with `if_unused` only one that is the source of none.
    ///
    /// # Errors
    /// Rejected, or the controller cannot be reached.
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

    /// Binds a queue or an exchange to an exchange.
    ///
    /// # Errors
    /// Rejected, or the controller cannot be reached.
    pub async fn bind(&self, caller: &Caller, vhost: &str, binding: Binding) -> Result<(), TopologyFailure> {
        let is_first_use = binding.source == SUBJECTS_EXCHANGE && self.exchange(vhost, SUBJECTS_EXCHANGE).is_none();
        if is_first_use && self.cluster.image().require(Level::V4).is_ok() {
            self.change(caller, vhost, TopologyChange::AddSubjectsExchange).await?;
        }
        self.change(caller, vhost, TopologyChange::Bind(binding)).await
    }

    /// Removes a binding. Succeeds if it does not exist, as in RabbitMQ.
    pub async fn unbind(&self, caller: &Caller, vhost: &str, binding: Binding) -> Result<(), TopologyFailure> {
        self.change(caller, vhost, TopologyChange::Unbind(binding)).await
    }

    pub(crate) async fn change(
        &self,
        caller: &Caller,
        vhost: &str,
        change: TopologyChange,
    ) -> Result<(), TopologyFailure> {
        let change = if self.cluster.metadata().has_level3().await { change.at_level3() } else { change };
        self.cluster.image().check_order(vhost, &change)?;
        let change = self.cluster.image().streams().with_streams(vhost, change)?;
        let version = self.commit(caller, TopologyCommand { vhost: vhost.to_owned(), change }).await?;
        self.cluster.metadata().spread(version).await;
        Ok(())
    }

    /// Brings this node's image up to date, by a command that changes nothing.
    pub(crate) async fn refresh(&self) -> Result<(), TopologyFailure> {
        self.propose(&Caller::owner(), TopologyCommand { vhost: default_vhost(), change: TopologyChange::AddVhost })
            .await?;
        Ok(())
    }

    /// Gives the version of the image that has the change. Other nodes may not have that version yet.
    async fn commit(&self, caller: &Caller, command: TopologyCommand) -> Result<u64, TopologyFailure> {
        let adds_vhost = matches!(command.change, TopologyChange::AddVhost | TopologyChange::AddVhostAs(_));
        if adds_vhost && matches!(caller.principal, Principal::User { .. }) {
            return self.add_own_vhost(caller, command).await;
        }

        // Only the controller knows whether a queue would take over a topic, which needs more permissions.
        if self.cluster.access().switches().authorization != Authorization::Open
            && let Some(change) = command.change.apart()
        {
            match self.propose(caller, TopologyCommand { vhost: command.vhost.clone(), change }).await {
                Err(TopologyFailure::Refused(_)) if self.takes_topic(&command.vhost, &command.change) => {}
                decided => return decided,
            }
        }
        self.propose(caller, command).await
    }

    /// The form in which `commit_topology` would make a change, by this node's image. For previews of its permissions.
    fn as_committed(&self, vhost: &str, change: TopologyChange) -> TopologyChange {
        if self.takes_topic(vhost, &change) { change } else { change.apart().unwrap_or(change) }
    }

    fn takes_topic(&self, vhost: &str, change: &TopologyChange) -> bool {
        change.new_queue().is_some_and(|new| self.cluster.image().would_take_topic(vhost, &new.name))
    }

    /// As in RabbitMQ, the creator of a virtual host gets every permission in it.
    async fn add_own_vhost(&self, caller: &Caller, command: TopologyCommand) -> Result<u64, TopologyFailure> {
        // A stale image would give the caller a virtual host that somebody else has made.
        self.refresh().await?;
        let new = Some(command.vhost.clone()).filter(|vhost| !self.has_vhost(vhost));
        let version = self.propose(caller, command).await?;
        if let Some(vhost) = new {
            self.cluster.security().grant_everything(caller, caller.principal.name(), &vhost).await;
        }
        Ok(version)
    }

    async fn propose(&self, caller: &Caller, command: TopologyCommand) -> Result<u64, TopologyFailure> {
        let permit = self.cluster.access().authorize(caller, Run, Command::Topology(Box::new(command)))?;
        let reply = self.cluster.metadata().control_for(caller, permit).await?;
        outcome::topology(reply.outcome)??;
        Ok(reply.version)
    }

    /// The queue of this name, in this node's image.
    pub fn queue(&self, vhost: &str, name: &str) -> Option<Arc<Queue>> {
        self.cluster.image.borrow().topology.vhost(vhost)?.queue(name).cloned()
    }

    /// The queue of this name, for a caller that may do `action` to it. A caller that may not never learns whether the
    /// queue exists.
    ///
    /// # Errors
    /// The right that the caller lacks.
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

    /// `None` for the default exchange.
    pub fn exchange(&self, vhost: &str, name: &str) -> Option<Arc<Exchange>> {
        self.cluster.image.borrow().topology.vhost(vhost)?.exchange(name).cloned()
    }

    /// Creates a virtual host. Succeeds if it exists.
    pub async fn add_vhost(&self, caller: &Caller, name: &str) -> Result<(), TopologyFailure> {
        self.change(caller, name, TopologyChange::AddVhost).await
    }

    /// Makes a virtual host if it is missing, and sets its metadata. Below storage level 3 the metadata is not kept.
    ///
    /// # Errors
    /// Rejected, or the controller cannot be reached.
    pub async fn describe_vhost(
        &self,
        caller: &Caller,
        name: &str,
        metadata: VhostMetadata,
    ) -> Result<(), TopologyFailure> {
        if !self.cluster.metadata().has_level3().await {
            return self.add_vhost(caller, name).await;
        }
        self.change(caller, name, TopologyChange::AddVhostAs(metadata)).await
    }

    /// Deletes a virtual host; its connections end soon after. Its queues are deleted first, each by its own command,
    /// to keep the controller's applies short. After a failure some of them may be gone.
    pub async fn drop_vhost(&self, caller: &Caller, name: &str) -> Result<(), TopologyFailure> {
        self.cluster.access().authorize(
            caller,
            Run,
            TopologyCommand { vhost: name.to_owned(), change: TopologyChange::DropVhost },
        )?;
        let vhost = self.cluster.image().topology.vhost(name).filter(|_| name != DEFAULT_VHOST).cloned();
        let queues: Vec<_> = vhost.map(|vhost| vhost.queues.values().cloned().collect()).unwrap_or_default();
        let deleted =
            queues.into_iter().map(async |queue: Arc<Queue>| self.delete_this_queue(&Permit::node(queue)).await);
        stream::iter(deleted).buffer_unordered(AT_ONCE).try_collect::<()>().await?;
        self.change(caller, name, TopologyChange::DropVhost).await
    }

    /// The virtual hosts, by name.
    pub fn vhosts(&self) -> Vec<String> {
        self.cluster.image.borrow().topology.vhosts.keys().map(ToString::to_string).collect()
    }

    /// Whether there is such a virtual host.
    pub fn has_vhost(&self, vhost: &str) -> bool {
        self.cluster.image.borrow().topology.vhost(vhost).is_some()
    }

    /// Where a message goes that is published to `exchange`, by this node's image.
    ///
    /// # Errors
    /// There is no such exchange.
    pub fn route(&self, vhost: &str, exchange: &str, message: &Routed<'_>) -> Result<Route, NoExchange> {
        let topology = self.cluster.image.borrow().topology.clone();
        let by_policy = |exchange: &Exchange| {
            let (_, policy) = self.cluster.policies.of_exchange(&topology, vhost, &exchange.name)?;
            policy.alternate().map(str::to_owned)
        };
        topology.vhost(vhost).ok_or(NoExchange)?.route(exchange, message, by_policy)
    }
}

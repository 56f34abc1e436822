//! Validates many declarations of queues, exchanges and the like before any of them is committed, for example when an
//! operator imports definitions or restores a backup.
//!
//! A [`Draft`] is a private copy of the cluster metadata. Each declaration is applied to the copy with the controller's
//! own code, which reveals errors and shows whether the declaration changes anything. The caller then commits only the
//! commands that change something, or none in a dry run. The controller can still reject a command, because other
//! clients may change the metadata in the meantime. The commands are not committed atomically.

use std::sync::Arc;
use std::time::Duration;

use model::GroupId;
use model::controller::quotas::QuotaChange;
use model::controller::topology::{LogOperation, NewQueue, Queue, Takeover, TopologyChange, VhostMetadata};
use model::controller::{self, Command, Image, Outcome, Terms, TopologyCommand, TopologyError};
use model::named::Named;
use node_base::retry::Retry;
use node_cluster::access::{Caller, Forbidden, Run};
use node_cluster::{Base, Policies, random_topic_id};

use super::{
    BindingReport, ExchangeDeclaration, PolicyDeclaration, QueueDeclaration, StreamDeclaration, TopologyFailure,
};
use crate::queues::QueueTopology;

/// How many times an import of definitions tries to create one queue, exchange or similar object while the controller
/// is unavailable. Each attempt has the full request timeout.
const ATTEMPTS: usize = 6;
/// How long to wait for a new partition to elect its first leader.
const LED_WITHIN: Duration = Duration::from_secs(30);

/// A virtual host, policy, queue, stream, exchange or binding that should exist, for example because an imported
/// definitions file lists it.
#[derive(Debug)]
pub enum Declaration {
    Vhost {
        name: String,
        /// The virtual host's description, tags and default queue type. With `None`, an existing virtual host keeps its
        /// current values.
        metadata: Option<VhostMetadata>,
    },
    Policy(PolicyDeclaration),
    Queue(QueueDeclaration),
    /// An ordinary queue even if its type is `stream`, by which a manifest recreates a stream in name only.
    OrdinaryQueue(QueueDeclaration),
    Stream(StreamDeclaration),
    Exchange(ExchangeDeclaration),
    /// The exchange `amq.nats`, which receives the messages published to NATS subjects. The string is the name of its
    /// virtual host.
    SubjectsExchange(String),
    Binding(BindingReport),
}

/// A private copy of the cluster metadata, on which declarations are tried before any of them is committed.
#[derive(Clone)]
pub struct Draft {
    image: Image,
    terms: Terms,
}

impl Draft {
    /// Wraps metadata that does not come from this cluster. All of its nodes count as alive.
    pub fn of(image: Image) -> Self {
        Self { terms: Terms::default(), image }
    }

    pub fn image(&self) -> &Image {
        &self.image
    }

    /// Simulates a controller command on this private copy of the cluster metadata, and returns the outcome that the
    /// controller would produce.
    pub fn try_command(&mut self, command: Command) -> Outcome {
        command.on(self.terms.clone()).try_on(&mut self.image)
    }

    /// Simulates a quota change on this private copy of the cluster metadata. The real cluster does not change.
    ///
    /// # Errors
    /// The controller would reject the change.
    pub fn set_quota(&mut self, change: QuotaChange) -> Result<(), controller::Error> {
        self.image.set_quota(change)
    }

    /// Simulates the declaration of a queue, an exchange or a similar object on this private copy of the cluster
    /// metadata. Returns the controller command that would really declare it, or `None` if nothing would change.
    /// A draft knows no records, so a declaration that takes over a topic also needs [`QueueTopology::check_takeover`].
    ///
    /// # Errors
    /// The controller would reject the command, or the name belongs to another protocol.
    pub fn declare(&mut self, wanted: Declaration) -> Result<Option<TopologyCommand>, TopologyError> {
        let is_ordinary = matches!(wanted, Declaration::OrdinaryQueue(_));
        let (change, vhost) = match wanted {
            Declaration::Vhost { name, metadata } => {
                (metadata.map_or(TopologyChange::AddVhost, TopologyChange::AddVhostAs), name)
            }
            Declaration::Policy(one) => {
                (TopologyChange::SetPolicy { policy: one.policy()?, name: one.name }, one.vhost)
            }
            Declaration::Queue(one) | Declaration::OrdinaryQueue(one) => {
                one.check_not_foreign(&self.image)?;
                (one.change()?, one.vhost)
            }
            Declaration::Stream(one) => match one.change(&self.image)? {
                Some(change) => (change, one.vhost),
                None => return Ok(None),
            },
            Declaration::SubjectsExchange(vhost) => (TopologyChange::AddSubjectsExchange, vhost),
            Declaration::Exchange(one) => {
                (TopologyChange::DeclareExchange { spec: one.spec()?, name: one.name }, one.vhost)
            }
            Declaration::Binding(one) => (TopologyChange::Bind(one.clone().into()), one.vhost),
        };
        let change = change.in_newest_form();

        // The controller does not validate the queue argument `x-ordered-by` (per-key message ordering), so this node
        // must do so before it proposes the declaration.
        self.image.check_order(&vhost, &change)?;
        if let Some(new) = change.new_queue()
            && let Some(known) = self.image.topology.vhost(&vhost).and_then(|vhost| vhost.queue(&new.name))
        {
            known.check_same_order(&new.spec)?;
        }

        let change = if is_ordinary { change } else { self.image.streams().with_streams(&vhost, change)? };
        let command = TopologyCommand { vhost, change };
        if let Some(takeover) = Takeover::of(&self.image, &command) {
            takeover.check(false)?;
        }
        Ok(self.image.try_topology(command.clone(), &self.terms)?.then_some(command))
    }

    /// Returns the queues without `x-queue-type` to which the simulated policy changes would add a `delivery-limit`,
    /// compared with the metadata `before`. RabbitMQ treats such queues as classic queues and ignores the limit, so an
    /// operator may not expect their dead letters.
    pub fn newly_limited(&self, before: &Image) -> Vec<Arc<Queue>> {
        let policies_now = Policies::default();
        let policies_before = Policies::default();
        let had_limit = |queue: &Queue| {
            let known = before.topology.vhost(&queue.vhost).and_then(|vhost| vhost.queue(&queue.name));
            known.is_some_and(|known| policies_before.rules(before, known).arguments.failures_max() > 0)
        };

        let mut limited = Vec::new();
        for queue in self.image.topology.vhosts.values().flat_map(|vhost| vhost.queues.values()) {
            let own = &queue.spec.arguments;
            let is_plain = own.queue_type.is_none() && own.failures_max() == 0;
            if is_plain && policies_now.rules(&self.image, queue).arguments.failures_max() > 0 && !had_limit(queue) {
                limited.push(queue.clone());
            }
        }
        limited
    }
}

impl QueueDeclaration {
    fn change(&self) -> Result<TopologyChange, TopologyError> {
        let new =
            NewQueue { name: self.name.clone(), spec: self.spec()?, topic: random_topic_id(), server_named: false };
        Ok(TopologyChange::DeclareQueue(new))
    }

    /// Rejects the declaration if a Redis or NATS stream has its name. The controller would accept it, but the queue's
    /// consumers would fail later.
    ///
    /// # Errors
    /// Another protocol owns the name.
    pub fn check_not_foreign(&self, image: &Image) -> Result<(), TopologyError> {
        let known = image.topology.vhost(&self.vhost).and_then(|vhost| vhost.queue(&self.name));
        let checked = known.map_or(Ok(()), |known| image.check_kind(known, LogOperation::AmqpDefine));
        checked.map_err(|rejection| TopologyError::Precondition(rejection.to_string()))
    }
}

impl QueueTopology {
    /// Returns the controller command that would declare this queue, without sending it, so that the web console can
    /// check the arguments and the user's permissions in advance.
    ///
    /// # Errors
    /// An argument of the queue is invalid.
    pub fn preview_queue(&self, wanted: &QueueDeclaration) -> Result<TopologyChange, TopologyError> {
        let change = wanted.change()?.in_newest_form();
        self.cluster.image().check_order(&wanted.vhost, &change)?;
        let change = self.cluster.image().streams().with_streams(&wanted.vhost, change)?;
        Ok(self.as_committed(&wanted.vhost, change))
    }

    /// Returns an up-to-date private copy of the cluster metadata, on which declarations can be tried without
    /// committing them.
    ///
    /// # Errors
    /// The controller is unreachable.
    pub async fn draft(&self) -> Result<Draft, TopologyFailure> {
        // Refresh this node's metadata before copying it. A stale copy could still contain a deleted queue or exchange,
        // and an import would then wrongly skip creating it.
        self.refresh().await?;
        let image = Image::clone(&self.cluster.image());
        Ok(Draft { terms: self.cluster.metadata().terms(&image), image })
    }

    /// Like [`Draft::declare`], but also asks whether a topic that the declaration would take over has had records.
    ///
    /// # Errors
    /// The declaration would be rejected, or the topic's leader is unreachable. The draft stays as it was.
    pub async fn declare_drafted(
        &self,
        draft: &mut Draft,
        wanted: Declaration,
    ) -> Result<Option<TopologyCommand>, TopologyFailure> {
        let mut changed = draft.clone();
        let Some(command) = changed.declare(wanted)? else { return Ok(None) };
        self.check_takeover(draft.image(), &command).await?;
        *draft = changed;
        Ok(Some(command))
    }

    /// Declares a queue on the topic that a restore has just filled. The backup shows that the topic was a queue, which
    /// counts as the mark, also at a storage level that cannot store the mark.
    pub(crate) async fn convert_restored(
        &self,
        caller: &Caller,
        wanted: &QueueDeclaration,
    ) -> Result<(), TopologyFailure> {
        let command = TopologyCommand { vhost: wanted.vhost.clone(), change: wanted.change()?.in_newest_form() };
        self.cluster.image().check_order(&command.vhost, &command.change)?;
        let version = self.propose(caller, command).await?;
        self.cluster.metadata().await_on_all_nodes(version).await;
        Ok(())
    }

    /// Checks that the caller has the permissions for a planned change, such as a queue to import, without making the
    /// change. A change in a virtual host that does not exist yet always passes, because the creator of a virtual host
    /// gets all permissions in it.
    ///
    /// # Errors
    /// The caller lacks a permission.
    pub fn authorize_drafted(&self, caller: &Caller, command: &TopologyCommand) -> Result<(), Forbidden> {
        let change = self.as_committed(&command.vhost, command.change.clone());
        if self.has_vhost(&command.vhost) {
            self.cluster.access().authorize(caller, Run, TopologyCommand { vhost: command.vhost.clone(), change })?;
        }
        Ok(())
    }

    /// Commits one change of an import or a similar batch, and waits a limited time until a new queue has a leader.
    /// Other nodes may not know of the change yet: call `await_on_all_nodes` on `Cluster::metadata` after the batch's
    /// last change, so that clients can use the result through any node.
    ///
    /// # Errors
    /// The command is rejected, or the controller is unreachable for about a minute.
    pub async fn commit_drafted(&self, caller: &Caller, command: &TopologyCommand) -> Result<(), TopologyFailure> {
        for attempt in 1.. {
            match self.commit(caller, command.clone()).await {
                Ok(_version) => break,
                Err(TopologyFailure::Unavailable(_)) if attempt < ATTEMPTS && !self.cluster.is_stopping() => {}
                Err(failure) => return Err(failure),
            }
        }

        let name = match &command.change {
            TopologyChange::PutStream(Named(put)) => Some(&put.name),
            other => other.new_queue().map(|new| &new.name),
        };
        if let Some(queue) = name.and_then(|name| self.queue(&command.vhost, name)) {
            await_first_leader(&self.cluster, queue.partition_group).await;
        }
        Ok(())
    }
}

/// Waits until a new partition has elected a leader. Gives up after a timeout, without reporting an error.
pub async fn await_first_leader(base: &Base, group: GroupId) {
    Retry::POLL.within(LED_WITHIN).wait_for(|| base.leader(group).node.is_some()).await;
}

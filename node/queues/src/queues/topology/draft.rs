//! Many declarations at once. Each is tried on a private copy of the image by the controller's own rules, so that only
//! those that change something are proposed. The controller still decides: other clients may change the topology in
//! between.

use std::sync::Arc;
use std::time::Duration;

use model::GroupId;
use model::controller::quotas::QuotaChange;
use model::controller::topology::{NewQueue, Queue, TopologyChange, VhostMetadata};
use model::controller::{self, Command, Image, Outcome, Terms, TopologyCommand, TopologyError};
use model::level::Level;
use model::named::Named;
use node_base::{Base, Policies};
use node_cluster::access::{Caller, Forbidden, Run};
use node_cluster::random_topic_id;
use tokio::time::{Instant, sleep};

use super::{
    BindingReport, ExchangeDeclaration, PolicyDeclaration, QueueDeclaration, StreamDeclaration, TopologyFailure,
};
use crate::queues::QueueTopology;

/// How often one change is proposed, each time with the deadline of a controller command.
const ATTEMPTS: usize = 6;
/// How long a new queue is given to elect a leader.
const LED_WITHIN: Duration = Duration::from_secs(30);
/// How often a new queue is checked for a leader.
const LEADER_CHECK: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub enum Declaration {
    Vhost {
        name: String,
        /// `None` keeps the metadata that the virtual host has.
        metadata: Option<VhostMetadata>,
    },
    Policy(PolicyDeclaration),
    Queue(QueueDeclaration),
    Stream(StreamDeclaration),
    Exchange(ExchangeDeclaration),
    /// The exchange `amq.nats` of a virtual host.
    SubjectsExchange(String),
    Binding(BindingReport),
}

/// The image as it would be after the declarations so far.
pub struct Draft {
    image: Image,
    terms: Terms,
    has_level3: bool,
}

impl Draft {
    pub fn image(&self) -> &Image {
        &self.image
    }

    /// Applies any command of the controller to the draft.
    #[doc(hidden)]
    pub fn try_command(&mut self, command: Command) -> Outcome {
        command.on(self.terms.clone()).try_on(&mut self.image)
    }

    /// # Errors
    /// The controller would reject the change.
    pub fn set_quota(&mut self, change: QuotaChange) -> Result<(), controller::Error> {
        self.image.set_quota(change)
    }

    /// Gives the command that makes `wanted`, or `None` if it is there already.
    ///
    /// # Errors
    /// The controller would reject the command.
    pub fn declare(&mut self, wanted: Declaration) -> Result<Option<TopologyCommand>, TopologyError> {
        let (change, vhost) = match wanted {
            Declaration::Vhost { name, metadata } => (
                metadata.filter(|_| self.has_level3).map_or(TopologyChange::AddVhost, TopologyChange::AddVhostAs),
                name,
            ),
            Declaration::Policy(one) => {
                (TopologyChange::SetPolicy { policy: one.policy()?, name: one.name }, one.vhost)
            }
            Declaration::Queue(one) => (one.change()?, one.vhost),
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
        let change = if self.has_level3 { change.at_level3() } else { change };
        let change = if self.image.require(Level::V4).is_ok() { change.at_level4() } else { change };
        let change = if self.image.require(Level::V6).is_ok() { change.at_level6() } else { change };
        self.image.check_order(&vhost, &change)?;
        if let Some(new) = change.new_queue()
            && let Some(known) = self.image.topology.vhost(&vhost).and_then(|vhost| vhost.queue(&new.name))
        {
            known.check_same_order(&new.spec)?;
        }
        let change = self.image.streams().with_streams(&vhost, change)?;
        let command = TopologyCommand { vhost, change };
        Ok(self.image.try_topology(command.clone(), &self.terms)?.then_some(command))
    }

    /// Whether a command of this draft makes an ordinary queue of the type `stream`.
    pub fn is_stream_in_name_only(&self, command: &TopologyCommand) -> bool {
        let queue = |new: &NewQueue| self.image.topology.vhost(&command.vhost)?.queue(&new.name).cloned();
        command.change.new_queue().and_then(queue).is_some_and(|queue| queue.is_stream_in_name_only())
    }

    /// The queues without a type that get a delivery limit from a policy, and have none in `before`. In RabbitMQ they
    /// are classic queues, which a policy gives no limit.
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
}

impl QueueTopology {
    /// The change that declaring this queue would make, so that a form can check it and its permissions beforehand.
    ///
    /// # Errors
    /// An argument is rejected.
    pub fn preview_queue(&self, wanted: &QueueDeclaration) -> Result<TopologyChange, TopologyError> {
        let change = wanted.change()?.at_level3();
        self.cluster.image().check_order(&wanted.vhost, &change)?;
        let change = self.cluster.image().streams().with_streams(&wanted.vhost, change)?;
        Ok(self.as_committed(&wanted.vhost, change))
    }

    /// A draft that starts from everything that the controller has committed.
    ///
    /// # Errors
    /// The controller cannot be reached.
    pub async fn draft(&self) -> Result<Draft, TopologyFailure> {
        let has_level3 = self.cluster.metadata().has_level3().await;
        // A stale image would show deleted things as present.
        self.refresh().await?;
        let image = Image::clone(&self.cluster.image());
        Ok(Draft { terms: self.cluster.metadata().terms(&image), image, has_level3 })
    }

    /// Checks a command of a [`Draft`] for a dry run. A new virtual host will be the caller's own.
    ///
    /// # Errors
    /// The right that the caller lacks.
    pub fn try_drafted(&self, caller: &Caller, command: &TopologyCommand) -> Result<(), Forbidden> {
        let change = self.as_committed(&command.vhost, command.change.clone());
        if self.has_vhost(&command.vhost) {
            self.cluster.access().authorize(caller, Run, TopologyCommand { vhost: command.vhost.clone(), change })?;
        }
        Ok(())
    }

    /// Proposes a command of a [`Draft`], and waits until a new queue has a leader.
    /// The caller calls [`node_cluster::Cluster::spread`] after the last one.
    ///
    /// # Errors
    /// Rejected, or the controller cannot be reached for about a minute.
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

/// Waits a limited time for a new partition to elect a leader.
pub async fn await_first_leader(base: &Base, group: GroupId) {
    let deadline = Instant::now() + LED_WITHIN;
    while base.leader(group).node.is_none() && Instant::now() < deadline {
        sleep(LEADER_CHECK).await;
    }
}

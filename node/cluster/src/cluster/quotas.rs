//! The entries that list and change quotas, and the rate of a caller's commands that make or delete logs.
use std::sync::Arc;

use model::controller::quotas::{QuotaChange, Quotas};
use model::controller::security::Resource;
use model::controller::topology::TopologyChange;
use model::controller::{self, Command, Image, TopicRef};
use model::named::Named;
use node_base::Error;
use tokio::sync::oneshot;

use super::{Cluster, NotSet, outcome};
use crate::access::{AlterConfigs, Caller, DescribeConfigs, Forbidden, Permit, Rate, Run};

impl Cluster {
    /// # Errors
    /// The caller may not describe the cluster's configs.
    pub fn quotas(&self, caller: &Caller) -> Result<Arc<Quotas>, Forbidden> {
        self.access().authorize(caller, DescribeConfigs, Resource::CLUSTER)?;
        Ok(self.image().quotas().clone())
    }

    /// Makes or refuses each change by itself, and records it in the audit log. `dry_run` only checks the caller's
    /// right and the storage level.
    ///
    /// # Errors
    /// The caller may not alter the cluster's configs, or the controller's answer is lost.
    pub async fn change_quotas(
        &self,
        caller: &Caller,
        changes: Vec<QuotaChange>,
        dry_run: bool,
    ) -> Result<Vec<Result<(), controller::Error>>, NotSet> {
        self.access().authorize(caller, AlterConfigs, Resource::CLUSTER)?;
        let actions: Vec<String> = changes.iter().map(QuotaChange::to_string).collect();
        let command = Command::SetQuotas(Named(changes));
        if dry_run || actions.is_empty() {
            return Ok(match self.require(command.level()).await {
                Ok(()) => vec![Ok(()); actions.len()],
                Err(refusal) => outcome::each(command.refused(&refusal.to_string()))?,
            });
        }

        let reply = self.control(Permit::node(command)).await?;
        let results = outcome::each(reply.outcome)?;
        for (action, _) in actions.iter().zip(&results).filter(|(_, result)| result.is_ok()) {
            self.access().note_change(caller, action);
        }
        self.spread(reply.version).await;
        Ok(results)
    }

    /// [`Self::change_quotas`] for one change.
    pub async fn change_quota(&self, caller: &Caller, change: QuotaChange) -> Result<(), NotSet> {
        Ok(outcome::only(self.change_quotas(caller, vec![change], false).await?)??)
    }

    /// [`Self::control`] for a caller, within its `controller_mutation_rate`.
    pub async fn control_for(
        &self,
        caller: &Caller,
        command: Permit<Run, Command>,
    ) -> Result<controller::Reply, Error> {
        let throttle = self.access().throttle_of(caller);
        if throttle.rate(Rate::Mutate).is_none() || !is_mutation(&self.image(), &command) {
            return self.control(command).await;
        }
        throttle.mutate().await;

        // Only the partitions that come or go count, also if the caller stops waiting for them.
        let cluster = self.clone();
        let (counted, reply) = oneshot::channel();
        tokio::spawn(self.tasks.finite("counted mutation", async move {
            let topics = topics_of(&command);
            let before = partitions(&cluster.image(), &topics);
            let reply = cluster.control(command).await;
            throttle.spend(Rate::Mutate, partitions(&cluster.image(), &topics).abs_diff(before).saturating_sub(1));
            let _caller_gone = counted.send(reply);
        }));
        reply.await.unwrap_or(Err(Error::Timeout))
    }
}

/// Whether the command may make or delete a log. Declaring what exists costs nothing.
fn is_mutation(image: &Image, command: &Command) -> bool {
    match command {
        Command::CreateTopics(create) => {
            !create.validate_only && create.topics.iter().any(|new| image.topic(&new.name).is_none())
        }
        Command::CreatePartitions(create) => !create.validate_only,
        Command::DeleteTopics(_) => true,
        Command::Topology(command) => {
            let exists = |name: &str| image.topology.vhost(&command.vhost).is_some_and(|it| it.queue(name).is_some());
            match &command.change {
                TopologyChange::DeleteQueue { name, .. } => exists(name),
                TopologyChange::PutStream(Named(put)) => !exists(&put.name),
                change => change.new_queue().is_some_and(|new| !exists(&new.name)),
            }
        }
        _ => false,
    }
}

/// The topics whose number of partitions the command may change.
fn topics_of(command: &Command) -> Vec<TopicRef> {
    match command {
        Command::CreateTopics(create) => create.topics.iter().map(|new| TopicRef::Id(new.id)).collect(),
        Command::CreatePartitions(more) => more.topics.iter().map(|more| TopicRef::Name(more.topic.clone())).collect(),
        Command::DeleteTopics(delete) => delete.topics.clone(),
        _ => Vec::new(),
    }
}

fn partitions(image: &Image, topics: &[TopicRef]) -> usize {
    let known = topics.iter().filter_map(|topic| match topic {
        TopicRef::Name(name) => image.topic(name),
        TopicRef::Id(id) => image.topic_by_id(*id),
    });
    known.map(|topic| topic.partitions.len()).sum()
}

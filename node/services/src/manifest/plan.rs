//! Proposes the commands of a validated manifest, in an order that is safe to interrupt.
//!
//! Deny ACLs come first, so nothing that the manifest creates is ever without them. Configs, stream limits and quotas
//! can restrict too, so they precede the one command that changes users, grants and allow ACLs. That command precedes
//! the bindings, subjects and policies that could route messages to a user who is about to lose access.
//!
//! The configs of the cluster and of existing topics change in one command, so no topic briefly inherits a retention
//! that the manifest overrides.

use futures::stream::{self, StreamExt};
use model::TopicId;
use model::controller::quotas::QuotaChange;
use model::controller::security::SecurityChange;
use model::controller::topology::TopologyChange;
use model::controller::{
    Command, ConfigOp, ConfigResource, Image, IncrementalAlterConfigs, IncrementalChange, Outcome,
};
use model::named::Named;
use node_cluster::access::{Caller, Run};
use node_cluster::outcome;
use node_delivery::StreamHandle;
use node_queues::await_first_leader;
use node_queues::subjects::{BoundStream, check_indexing};

use super::APPLY_ACCESS;
use super::entry::Rejection;
use super::format::EntryKind;
use crate::handles::NodeHandles;

/// A step that creates a log waits for its leader. Too many elections at once make nodes miss heartbeats.
const STEPS_AT_ONCE: usize = 8;

#[derive(Default)]
pub struct Plan {
    /// For the cluster and for existing topics.
    pub configs: Vec<IncrementalChange>,
    pub quotas: Vec<QuotaChange>,
    /// The quotas whose `max-queues` would reject the manifest's own queues.
    pub late_quotas: Vec<QuotaChange>,
    pub security: Vec<SecurityChange>,
    /// Updates of existing streams, without changes of their subjects.
    pub stream_limits: Vec<Step>,
    /// Sorted by kind.
    pub steps: Vec<Step>,
    /// For the topics of new queues and streams, whose names the controller chooses, and of unused protected streams.
    pub new_log_configs: Vec<(TopicId, Vec<ConfigOp>)>,
}

pub struct Step {
    pub kind: EntryKind,
    pub label: String,
    pub command: Command,
}

impl Plan {
    /// Policies normally precede new queues, which then never follow an outdated policy. If the manifest can delete
    /// messages, they come last instead, so that a lower limit finds its dead-letter route in place.
    pub async fn commit(mut self, handles: &NodeHandles, caller: &Caller, can_delete: bool) -> Result<(), Rejection> {
        let mut policies = self.take_steps_from(EntryKind::Policy);
        let mut routes = self.take_steps_from(EntryKind::Binding);
        let declarations = self.take_steps_from(EntryKind::Exchange);
        if can_delete {
            routes.append(&mut policies);
        }
        self.security.sort_by_key(security_order);
        let (denies, permissions): (Vec<_>, Vec<_>) = self.security.into_iter().partition(is_deny);

        commit_security(handles, caller, denies).await?;
        commit_configs(handles, caller, self.configs, Protection::Applies).await?;
        commit_steps(handles, caller, &self.stream_limits).await?;
        commit_steps(handles, caller, &self.steps).await?;
        commit_quotas(handles, caller, self.quotas).await?;
        commit_security(handles, caller, permissions).await?;
        commit_steps(handles, caller, &policies).await?;
        commit_steps(handles, caller, &declarations).await?;
        commit_quotas(handles, caller, self.late_quotas).await?;

        let image = handles.image();
        let mut changes = Vec::new();
        for (id, ops) in self.new_log_configs {
            let replaced = || Rejection::new("a client declared or deleted one of the new queues at the same time");
            let topic = image.topic_by_id(id).ok_or_else(replaced)?;
            changes.push(IncrementalChange { resource: ConfigResource::Topic(topic.name.clone()), ops });
        }
        commit_configs(handles, caller, changes, Protection::FirstConfigs).await?;
        commit_steps(handles, caller, &routes).await?;
        handles.cluster.metadata().await_on_all_nodes(handles.image().version).await;
        Ok(())
    }

    fn take_steps_from(&mut self, kind: EntryKind) -> Vec<Step> {
        let first = self.steps.partition_point(|step| step.kind < kind);
        self.steps.split_off(first)
    }
}

fn is_deny(change: &SecurityChange) -> bool {
    matches!(change, SecurityChange::AddAcl(acl) | SecurityChange::AddStreamsAcl(acl) if acl.is_deny)
}

/// A grant for an exchange restricts routing keys, so it comes first in case a concurrent change leaves no room for
/// all rules. It needs its user.
fn security_order(change: &SecurityChange) -> u8 {
    match change {
        SecurityChange::PutUser(_) => 0,
        SecurityChange::PutGrant(grant) if grant.place.exchange.is_some() => 1,
        _ => 2,
    }
}

async fn commit_security(
    handles: &NodeHandles,
    caller: &Caller,
    changes: Vec<SecurityChange>,
) -> Result<(), Rejection> {
    if !changes.is_empty() {
        Box::pin(handles.cluster.security().secure_all(caller, changes)).await?;
    }
    Ok(())
}

async fn commit_quotas(handles: &NodeHandles, caller: &Caller, changes: Vec<QuotaChange>) -> Result<(), Rejection> {
    if !changes.is_empty() {
        for result in Box::pin(handles.cluster.settings().change_quotas(caller, changes, false)).await? {
            result?;
        }
    }
    Ok(())
}

/// Whether a seal or `deny_purge` forbids a shorter retention.
#[derive(Clone, Copy)]
enum Protection {
    Applies,
    /// A protected stream can get its first retention from a manifest (ADR 080).
    FirstConfigs,
}

async fn commit_configs(
    handles: &NodeHandles,
    caller: &Caller,
    changes: Vec<IncrementalChange>,
    protection: Protection,
) -> Result<(), Rejection> {
    if changes.is_empty() {
        return Ok(());
    }
    let actions: Vec<String> = changes.iter().map(|one| format!("apply the configs of {}", one.resource)).collect();
    let permit = handles.access.authorize(caller, Run, alter_configs(changes))?;
    let reply = match protection {
        Protection::Applies => Box::pin(handles.cluster.settings().alter_configs(permit)).await?,
        Protection::FirstConfigs => handles.cluster.metadata().control(permit).await?,
    };
    accepted(reply.outcome)?;
    for action in actions {
        handles.access.note_change(caller, action);
    }
    Ok(())
}

async fn commit_steps(handles: &NodeHandles, caller: &Caller, steps: &[Step]) -> Result<(), Rejection> {
    let batches: Vec<&[Step]> =
        steps.chunk_by(|one, next| one.kind == next.kind && !one.runs_alone() && !next.runs_alone()).collect();
    for batch in batches {
        let commits = (0..batch.len()).map(|at| async move { (at, Box::pin(batch[at].commit(handles, caller)).await) });
        let mut results = stream::iter(commits).buffer_unordered(STEPS_AT_ONCE);
        while let Some((at, result)) = results.next().await {
            let label = &batch[at].label;
            result.map_err(|rejection| Rejection::new(format!("{label}: {}", rejection.message)))?;
            handles.access.note_change(caller, format!("apply {label}"));
        }
    }
    Ok(())
}

impl Step {
    /// Whether other steps of the same kind may depend on this one. An updated stream may give up a subject.
    fn runs_alone(&self) -> bool {
        let Command::Topology(command) = &self.command else { return false };
        match &command.change {
            TopologyChange::AddSubjectsExchange => true,
            TopologyChange::PutStream(Named(put)) => put.stream.limits.version > 1,
            _ => self.kind == EntryKind::Policy,
        }
    }

    async fn commit(&self, handles: &NodeHandles, caller: &Caller) -> Result<(), Rejection> {
        handles.access.allows(caller, APPLY_ACCESS)?;
        if let Command::Topology(command) = &self.command {
            if let TopologyChange::PutStream(Named(put)) = &command.change
                && let Some(known) = bound_stream(&handles.image(), &command.vhost, &put.name)
            {
                Box::pin(check_indexing(handles.queues.delivery(), &known, &put.stream)).await?;
            }
            // The administrator needs no grant here, and gains none in a new virtual host (ADR 055).
            let node = Caller::owner();
            Box::pin(handles.queues.topology().commit_drafted(&node, command)).await?;
            return Ok(());
        }

        let permit = handles.access.authorize(caller, Run, self.command.clone())?;
        accepted(handles.cluster.metadata().control(permit).await?.outcome)?;
        if let Command::CreateTopics(create) = &self.command {
            let image = handles.image();
            let last = create.topics.last().and_then(|new| image.topic_by_id(new.id)?.partitions.last());
            if let Some(partition) = last {
                await_first_leader(&handles.queues, partition.group).await;
            }
        }
        Ok(())
    }
}

pub fn bound_stream(image: &Image, vhost: &str, name: &str) -> Option<BoundStream> {
    let queue = image.topology.vhost(vhost)?.queue(name)?;
    let rules = image.streams().subject_stream(queue)?.clone();
    Some(BoundStream { stream: StreamHandle::from_queue(queue.clone()), rules })
}

pub fn alter_configs(changes: Vec<IncrementalChange>) -> Command {
    Command::IncrementalAlterConfigs(IncrementalAlterConfigs { changes, validate_only: false })
}

/// Fails with the first error in the outcome of a command.
pub fn accepted(result: Outcome) -> Result<(), Rejection> {
    match result {
        Outcome::Topology(changed) => changed?,
        Outcome::Created(topics) => topics.into_iter().try_for_each(|created| created.map(drop))?,
        other => outcome::each(other)?.into_iter().collect::<Result<(), _>>()?,
    }
    Ok(())
}

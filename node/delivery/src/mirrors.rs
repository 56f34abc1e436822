//! Carries a step of a migration from any node to the leader of a partition, which proposes it (ADR 057).
//!
//! The leader validates copied batches (`entries`), but only the partition's state machine decides whether a step fits
//! the log's epoch, phase and end. A step is sent once. Every step is safe to repeat, so the caller retries after
//! [`MirrorError::Unavailable`].
mod entries;

use std::fmt::Display;
use std::time::Duration;

use model::command::{Payload, Tag};
use model::mirror::{MirrorChange, Placement};
use model::named::Named;
use model::partition::PartitionMachine;
use model::stream::{self, Command, StreamLimits, StreamRejection};
use model::{GroupId, NodeId, Reply};
use node_base::retry::Retry;
use node_base::router::LocalPartition;
use node_cluster::compression::codec_of;
use node_cluster::forwarding::{LEADER_REPLACED, unless_replaced};
use node_cluster::{Base, PartitionRef, PeerCallError};
use node_peer::rpc::requests::{MirrorPartition, Request};
use storage::compression::Compressor;
use tokio::time::timeout;

use self::entries::Packer;
pub use node_peer::rpc::mirrors::{MirrorError, MirrorStatus, MirrorStep, PlacedBatch, STEP_BYTES_MAX};

/// How long the leader works on a step. The sender waits twice as long.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
const LINK_TIMEOUT: Duration = Duration::from_millis(500);

type Result<T> = std::result::Result<T, MirrorError>;

/// Performs `step` on the leader of `partition`, and returns the state of the log afterwards. The caller must have
/// checked that the client is an administrator.
pub async fn send(base: &Base, partition: PartitionRef, step: MirrorStep) -> Result<MirrorStatus> {
    let image = base.image();
    let topic = image.topic_by_id(partition.topic).filter(|topic| !topic.is_internal());
    let group = topic.and_then(|topic| topic.partition(partition.index)).ok_or(MirrorError::UnknownPartition)?.group;

    let leader = base.leader(group).node.ok_or_else(|| unavailable("no leader is known at the moment"))?;
    if leader == base.node_id() {
        return serve(base, group, step).await;
    }

    let sent = Box::pin(forward(base, leader, MirrorPartition { log: group, step }));
    let response = timeout(MirrorPartition::WITHIN, unless_replaced(&base.router, group, leader, sent)).await;
    let response = response.map_err(|_| unavailable(format!("node {leader} did not respond")))?;
    response.ok_or_else(|| unavailable(LEADER_REPLACED))?
}

/// The first request to a node opens the link and is not sent, so this waits briefly for the link.
async fn forward(base: &Base, leader: NodeId, request: MirrorPartition) -> Result<MirrorStatus> {
    let send = || base.peers.start_request(leader, request.clone());
    let is_unreachable = |error: &PeerCallError| matches!(error, PeerCallError::Unreachable(_));
    match Retry::REQUEST.within(LINK_TIMEOUT).run(send, is_unreachable).await {
        Ok(outcome) => outcome,
        // The step is malformed or too large, so a repeat would fail too.
        Err(PeerCallError::Refused(why)) => Err(MirrorError::Unsupported(why.to_string())),
        Err(error) => Err(unavailable(error)),
    }
}

pub(crate) async fn serve(base: &Base, group: GroupId, step: MirrorStep) -> Result<MirrorStatus> {
    let local = base.router.local(group).filter(|local| local.role().leads);
    let local = local.ok_or_else(|| unavailable("the leader is changing"))?;
    let performed = timeout(STEP_TIMEOUT, Box::pin(perform(base, &local, step))).await;
    performed.map_err(|_| unavailable("the step was not committed in time"))??;
    local.raft().partition(status_of).ok_or(MirrorError::UnknownPartition)
}

async fn perform(base: &Base, local: &LocalPartition, step: MirrorStep) -> Result<()> {
    match step {
        MirrorStep::Status => local.raft().linearize().await.map(drop).map_err(unavailable),
        MirrorStep::Change { epoch, change } => {
            if matches!(change, MirrorChange::Open { .. } | MirrorChange::Remove(_)) {
                current_limits(base, local)?;
            }
            let body = storage::codec::encode(&stream::Batch(vec![Command::Mirror(epoch, Named(change))]));
            commit(local, vec![Payload::command(Tag::StreamBatch, base.clock().wall_ms(), body)]).await
        }
        MirrorStep::Append { epoch, from, to, batches } => {
            append(base, local, Placement { epoch, from }, to, batches).await
        }
    }
}

async fn append(
    base: &Base,
    local: &LocalPartition,
    placement: Placement,
    to: i64,
    batches: Vec<PlacedBatch>,
) -> Result<()> {
    let image = base.image();
    let topic = image.topic_by_id(local.placement().id).ok_or(MirrorError::UnknownPartition)?;
    if let Some(why) = base.lacks_space(local) {
        return Err(unavailable(why));
    }
    base.check_disk_quota(topic.id).map_err(unavailable)?;
    let bytes: usize = batches.iter().map(|batch| batch.bytes.len()).sum();
    let _admission = local.appends().admit(bytes).ok_or_else(|| unavailable("the leader is too busy"))?;

    let limits = current_limits(base, local)?;
    let bytes_max =
        if limits.is_some() { STEP_BYTES_MAX } else { image.configs().max_message_bytes(topic, Some(base.node_id())) };
    let mut packer = Packer::new(placement, limits, bytes_max, base.clock().wall_ms());
    for batch in batches {
        packer.add(batch)?;
        tokio::task::coop::consume_budget().await;
    }
    let mut payloads = packer.finish(to)?;

    let mut compressor = Compressor::default();
    for payload in &mut payloads {
        compressor.compress(payload, || codec_of(&image, topic.id, base.node_id()));
    }
    commit(local, payloads).await
}

/// The limits of a JetStream stream, or `None` for any other log. Fails until the log has the limits of the metadata
/// image, because earlier limits could leave records out of the index or delete them.
fn current_limits(base: &Base, local: &LocalPartition) -> Result<Option<StreamLimits>> {
    let image = base.image();
    let stream = image.queue_of_topic(local.placement().id).and_then(|queue| image.streams().subject_stream(queue));
    let applied = local.raft().partition(|machine| machine.stream().limits()).unwrap_or_default();
    if stream.is_some_and(|stream| stream.limits.version > applied.version) {
        return Err(unavailable("the stream has not applied its configuration yet"));
    }
    Ok((applied.version > 0).then_some(applied))
}

/// Proposes the entries in order, and returns the first failure.
async fn commit(local: &LocalPartition, payloads: Vec<Payload>) -> Result<()> {
    let raft = local.raft();
    if !raft.can_propose() {
        raft.wake().await.map_err(unavailable)?;
    }
    for outcome in raft.propose(payloads).await {
        let reply = outcome.map_err(unavailable)?.reply;
        let Reply::Stream(replies) = reply else {
            return Err(MirrorError::Unsupported(format!("the log entry had no effect: {reply:?}")));
        };
        match replies.into_iter().find_map(|reply| reply.err()) {
            Some(StreamRejection::Mirror(rejection)) => return Err(rejection.into()),
            Some(rejection) => return Err(MirrorError::Unsupported(rejection.to_string())),
            None => {}
        }
    }
    Ok(())
}

fn status_of(machine: &PartitionMachine) -> MirrorStatus {
    MirrorStatus {
        mirror: stream::mirror::state(machine.stream()),
        start: machine.log_start(),
        end: machine.next_offset(),
        last_stable: machine.last_stable_offset(),
    }
}

fn unavailable(why: impl Display) -> MirrorError {
    MirrorError::Unavailable(why.to_string())
}

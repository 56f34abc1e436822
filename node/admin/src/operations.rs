//! Plans, starts, watches and steers operations. An operation continues after its client disconnects.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::Sse;
use axum::response::sse::{Event, KeepAlive};
use axum::{Extension, Json};
use futures::Stream;
use model::controller::operations::MoveState;
use model::controller::{Image, Operation, OperationKind, OperationState};
use model::{NodeId, PartitionIndex};
use node_cluster::access::Caller;
use node_cluster::{CopyProgress, Rebalancing, await_news};
use node_services::handles::NodeHandles;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use utoipa::ToSchema;

use super::problem::{InBody, InPath, Problem};
use super::views::{Begun, MoveView, OperationView, PinView, PlanView};

/// How often a watched operation is checked for changes.
const TELL: Duration = Duration::from_millis(500);

/// The options of a rebalance.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Levelling {
    /// Balance only the leaders, without copying data.
    #[serde(default)]
    leaders_only: bool,
    /// Spread the leaders of busy partitions, without copying data. Cannot be combined with `leaders_only`.
    #[serde(default)]
    traffic: bool,
    /// Follow the rules of an automatic rebalance: skip pinned partitions, and fill no disk beyond 80%. Cannot be
    /// combined with the other fields.
    #[serde(default)]
    as_automatic: bool,
}

impl Levelling {
    fn rebalancing(&self) -> Result<Rebalancing, Problem> {
        match (self.leaders_only, self.traffic, self.as_automatic) {
            (false, false, false) => Ok(Rebalancing::Replicas),
            (true, false, false) => Ok(Rebalancing::Leaders),
            (false, true, false) => Ok(Rebalancing::Traffic),
            (false, false, true) => Ok(Rebalancing::AsAutomatic),
            _ => Err(Problem::unprocessable("set only one of the fields `leaders_only`, `traffic` and `as_automatic`")),
        }
    }
}

/// The new placement of a partition's replicas.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Replicas {
    /// The ids of the target nodes. The first is the preferred leader.
    #[schema(value_type = Vec<u32>)]
    nodes: Vec<NodeId>,
}

/// An empty object.
#[derive(Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Nothing {}

/// What to do with an operation.
#[derive(Clone, Copy, Debug, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Steering {
    /// Start no further moves.
    Pause,
    /// Continue a paused operation.
    Resume,
    /// End the operation, and revert the moves that are still copying.
    Cancel,
}

fn view(image: &Image, operation: &Operation, copies: &CopyProgress) -> OperationView {
    let kind = match operation.kind {
        OperationKind::Rebalance | OperationKind::AutomaticRebalance => "rebalance",
        OperationKind::Repair(_) => "repair",
        OperationKind::Move => "move",
        OperationKind::Drain(_) => "drain",
        OperationKind::Decommission(_) => "decommission",
    };
    let state = match operation.state {
        OperationState::Running => "running",
        OperationState::Paused => "paused",
        OperationState::Cancelled => "cancelled",
        OperationState::Finished => "finished",
        OperationState::Failed => "failed",
    };
    let node = match operation.kind {
        OperationKind::Repair(node) => Some(node),
        other => other.node(),
    };
    OperationView {
        id: operation.id,
        kind: kind.to_owned(),
        automatic: operation.kind.is_automatic(),
        node: node.map(|node| node.0),
        state: state.to_owned(),
        started_ms: operation.started_ms,
        changed_ms: operation.changed_ms,
        total: operation.total,
        finished: operation.finished,
        bytes: operation.bytes,
        bytes_done: copies.bytes_done(image, operation),
        note: operation.note.clone(),
        moves: Vec::new(),
    }
}

/// The operation with its moves and their progress.
async fn whole(handles: &NodeHandles, image: &Image, operation: &Operation) -> OperationView {
    let copies = CopyProgress::measure(&handles.cluster, image).await;
    let moves = (0..).zip(&operation.moves).map(|(place, one)| {
        let state = match operation.done.contains(&place) {
            true if one.to.is_empty() => MoveState::Overtaken,
            true => MoveState::Done,
            false if operation.state == OperationState::Failed => return MoveView::skipped(one),
            false if operation.state.is_end() => return MoveView::cancelled(one),
            false => image.move_state(one),
        };
        let percent = match state {
            MoveState::Copying => copies.percent(image, one),
            _ => None,
        };
        MoveView::new(one, state, percent)
    });
    OperationView { moves: moves.collect(), ..view(image, operation, &copies) }
}

/// Lists running and recent operations
#[utoipa::path(get, path = "/v1/operations", tag = "operations", responses((status = 200, description = "The operations, oldest first", body = Vec<OperationView>)))]
pub async fn list(State(handles): State<NodeHandles>) -> Json<Vec<OperationView>> {
    let image = handles.image();
    let copies = CopyProgress::measure(&handles.cluster, &image).await;
    Json(image.operations.values().map(|operation| view(&image, operation, &copies)).collect())
}

/// Lists the partition moves that belong to no operation, such as reassignments started by Kafka tools
#[utoipa::path(get, path = "/v1/reassignments", tag = "operations", responses((status = 200, description = "The moves, sorted by topic and partition", body = Vec<MoveView>)))]
pub async fn reassignments(State(handles): State<NodeHandles>) -> Json<Vec<MoveView>> {
    let image = handles.image();
    let moves = handles.cluster.planner().external_moves().await;
    let copies = CopyProgress::measure(&handles.cluster, &image).await;
    Json(moves.iter().map(|one| MoveView::new(one, MoveState::Copying, copies.percent(&image, one))).collect())
}

/// Returns an operation with its partition moves
#[utoipa::path(get, path = "/v1/operations/{id}", tag = "operations", params(("id" = u64, Path, description = "The operation's id")),
    responses((status = 200, description = "The operation with its progress", body = OperationView),
        (status = "default", description = "The operation does not exist", body = Problem, content_type = "application/problem+json")))]
pub async fn get(State(handles): State<NodeHandles>, InPath(id): InPath<u64>) -> Result<Json<OperationView>, Problem> {
    let image = image_with(&handles, id).await?;
    let operation = &image.operations[&id];
    Ok(Json(whole(&handles, &image, operation).await))
}

/// Streams an event for each change of an operation, until the operation ends
#[utoipa::path(get, path = "/v1/operations/{id}/events", tag = "operations", params(("id" = u64, Path, description = "The operation's id")),
    responses((status = 200, description = "A stream of events, each with the whole operation", body = String, content_type = "text/event-stream"),
        (status = "default", description = "The operation does not exist", body = Problem, content_type = "application/problem+json")))]
pub async fn watch(
    State(handles): State<NodeHandles>,
    InPath(id): InPath<u64>,
) -> Result<Sse<impl Stream<Item = Result<Event, !>>>, Problem> {
    image_with(&handles, id).await?;
    let events = futures::stream::unfold((handles, None, false), move |(handles, told, ended)| async move {
        if ended {
            return None;
        }
        loop {
            let image = handles.image();
            let operation = image.operations.get(&id)?.clone();
            let now = whole(&handles, &image, &operation).await;
            let ended = operation.state.is_end();
            if told.as_ref() != Some(&now) {
                let event = Event::default().json_data(&now).unwrap_or_default();
                return Some((Ok(event), (handles, Some(now), ended)));
            }
            sleep(TELL).await;
        }
    });
    Ok(Sse::new(events).keep_alive(KeepAlive::default()))
}

/// Pauses, resumes or cancels an operation
#[utoipa::path(post, path = "/v1/operations/{id}/{verb}", tag = "operations",
    params(("id" = u64, Path, description = "The operation's id"), ("verb" = Steering, Path, description = "pause, resume or cancel")),
    request_body = Nothing,
    responses((status = 200, description = "The operation is paused, resumed or cancelled", body = Nothing),
        (status = "default", description = "The operation has ended, or does not exist", body = Problem, content_type = "application/problem+json")))]
pub async fn steer(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath((id, verb)): InPath<(u64, Steering)>,
    InBody(Nothing {}): InBody<Nothing>,
) -> Result<Json<Nothing>, Problem> {
    image_with(&handles, id).await?;
    let to = match verb {
        Steering::Pause => OperationState::Paused,
        Steering::Resume => OperationState::Running,
        Steering::Cancel => OperationState::Cancelled,
    };
    handles.cluster.operated_by(&caller)?.steer(id, to).await?;
    Ok(Json(Nothing {}))
}

/// Plans a rebalance without starting it
#[utoipa::path(post, path = "/v1/rebalance/plan", tag = "operations", request_body = Levelling,
    responses((status = 200,
        description = "The moves, the partitions that cannot move and why, and each node's load before and after",
        body = PlanView),
        (status = "default", description = "The request is invalid", body = Problem, content_type = "application/problem+json")))]
pub async fn plan(
    State(handles): State<NodeHandles>,
    InBody(what): InBody<Levelling>,
) -> Result<Json<PlanView>, Problem> {
    let rebalancing = what.rebalancing()?;
    await_news(&handles.cluster).await;
    Ok(Json(PlanView::new(handles.cluster.planner().plan_rebalance(rebalancing).await)))
}

/// Plans and starts a rebalance
#[utoipa::path(post, path = "/v1/rebalance", tag = "operations", request_body = Levelling,
    responses((status = 200, description = "The operation that was started; null if the cluster is balanced",
        body = Begun),
        (status = "default", description = "Another rebalance is still running, or no move fits on the disks", body = Problem, content_type = "application/problem+json")))]
pub async fn rebalance(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InBody(what): InBody<Levelling>,
) -> Result<Json<Begun>, Problem> {
    let admin = handles.cluster.operated_by(&caller)?;
    let rebalancing = what.rebalancing()?;
    await_news(&handles.cluster).await;
    let before = handles.image();
    let operation = admin.rebalance(rebalancing).await?;

    let after = handles.image();
    let started = operation.and_then(|id| after.operations.get(&id));
    let overridden_pins = started.map(|started| pins_overridden_by(started, &before)).unwrap_or_default();
    Ok(Json(Begun { operation, overridden_pins }))
}

/// The pinned partitions to which `operation` gives other nodes or another preferred leader than they have in `before`.
/// A move that only returns the leadership to the preferred leader overrides no pin.
fn pins_overridden_by(operation: &Operation, before: &Image) -> Vec<PinView> {
    let mut pins = Vec::new();
    for one in &operation.moves {
        if let Some(partition) = before.any_topic(&one.topic).and_then(|topic| topic.partition(one.index))
            && before.automation().pins.contains(&partition.group)
            && partition.nodes() != one.to
        {
            pins.push(PinView::new(&one.topic, one.index));
        }
    }
    pins.sort();
    pins
}

/// Moves the replicas of a partition, and pins the partition
#[utoipa::path(post, path = "/v1/topics/{topic}/partitions/{partition}/replicas", tag = "operations",
    params(("topic" = String, Path, description = "The topic's name"), ("partition" = i32, Path, description = "The partition's index, from 0")),
    request_body = Replicas,
    responses((status = 200, description = "The move has started", body = Begun),
        (status = "default", description = "The replicas cannot be placed on these nodes, or do not fit on their disks", body = Problem, content_type = "application/problem+json")))]
pub async fn move_partition(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    InPath((topic, partition)): InPath<(String, i32)>,
    InBody(to): InBody<Replicas>,
) -> Result<Json<Begun>, Problem> {
    let operation =
        handles.cluster.operated_by(&caller)?.move_partition(&topic, PartitionIndex(partition), to.nodes).await?;
    Ok(Json(Begun { operation: Some(operation), ..Begun::default() }))
}

/// An image that has the operation, which may have just been started through another node.
async fn image_with(handles: &NodeHandles, id: u64) -> Result<Arc<Image>, Problem> {
    if !handles.image().operations.contains_key(&id) {
        await_news(&handles.cluster).await;
    }
    let image = handles.image();
    match image.operations.contains_key(&id) {
        true => Ok(image),
        false => Err(Problem::not_found(format!("there is no operation {id}"))),
    }
}

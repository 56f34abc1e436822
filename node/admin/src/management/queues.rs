//! Queues: listed with their counts, declared and deleted. A queue whose leader does not answer has no counts.

use std::collections::BTreeMap;

use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use model::controller::topology::Vhost;
use model::{GroupId, NodeId};
use node_cluster::access::{Caller, Configure};
use node_queues::{DeleteIf, NotDeleted, QueueCounts, QueueReport, QueueStats, QueueTraffic, Scalar};
use node_services::handles::NodeHandles;
use serde_json::{Value, json};

use super::fields::{Fields, QUEUE_TYPE, with_undefined};
use super::request::{Conditions, Named, Scope, declared};
use super::{ApiError, channels, node_name};

pub async fn list(State(handles): State<NodeHandles>, scope: Scope) -> Json<Value> {
    let queues = handles.queues.reports().queues().await;
    Json(queues.iter().filter(|queue| scope.has(&queue.vhost)).map(|queue| view(&handles, queue)).collect())
}

/// RabbitMQ's `queues/detailed` lists all queues. A virtual host of that name keeps its page.
pub async fn detailed(handles: State<NodeHandles>, mut scope: Scope) -> Json<Value> {
    scope.vhost = Some("detailed".to_owned()).filter(|name| scope.has(name));
    list(handles, scope).await
}

pub async fn one(State(handles): State<NodeHandles>, Path(named): Path<Named>) -> Result<Json<Value>, ApiError> {
    let queue = handles.queues.topology().queue(&named.vhost, &named.name).ok_or_else(ApiError::not_found)?;
    let (report, consumers) =
        tokio::join!(handles.queues.reports().queue(&queue), channels::consumers_of(&handles, queue.partition_group));
    let mut view = view(&handles, &report);
    view["consumer_details"] = consumers;
    Ok(Json(view))
}

pub async fn declare(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    Path(Named { vhost, name }): Path<Named>,
    body: Bytes,
) -> Result<StatusCode, ApiError> {
    let existed = handles.queues.topology().queue(&vhost, &name).is_some();
    handles.queues.reports().declare_queue_of(&caller, Fields::of_body(&body)?.queue(vhost, name)?).await?;
    Ok(declared(existed))
}

pub async fn delete(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    Path(Named { vhost, name }): Path<Named>,
    Query(Conditions { if_unused, if_empty }): Query<Conditions>,
) -> Result<StatusCode, ApiError> {
    // Another node may just have made the queue.
    if handles.queues.topology().queue(&vhost, &name).is_none() && !Box::pin(handles.check_image()).await {
        return Err(ApiError::unavailable("this node cannot reach the controller".to_owned()));
    }

    let queue =
        handles.queues.topology().queue_for(&caller, Configure, &vhost, &name)?.ok_or_else(ApiError::not_found)?;
    let deleted = if if_unused || if_empty {
        handles
            .queues
            .deletion()
            .delete_queue_if(&caller, &queue, DeleteIf { unused: if_unused, empty: if_empty })
            .await
            .map(drop)
    } else {
        handles.queues.deletion().delete_unconditionally(&caller, &queue).await
    };
    match deleted {
        Ok(()) => Ok(StatusCode::NO_CONTENT),
        Err(NotDeleted::Topology(failure)) => Err(failure.into()),
        Err(NotDeleted::Uncounted(error)) => Err(ApiError::unavailable(error.to_string())),
        Err(unmet) => Err(ApiError::bad_request(unmet.to_string())),
    }
}

fn view(handles: &NodeHandles, queue: &QueueReport) -> Value {
    let image = handles.image();
    let partition = image.partition_of_group(GroupId(queue.group));
    let partition = partition.and_then(|(topic, index)| topic.partition(index));
    let members = partition.map(|partition| partition.nodes()).unwrap_or_default();
    let online = members.iter().copied().filter(|node| handles.is_alive(*node));
    let online: Vec<String> = online.map(node_name).collect();
    let members: Vec<String> = members.into_iter().map(node_name).collect();
    let kind = match queue.arguments.get(QUEUE_TYPE) {
        Some(Scalar::Text(kind)) => kind,
        _ => "quorum",
    };
    let mut view = json!({
        "name": queue.name, "vhost": queue.vhost, "type": kind, "durable": queue.durable, "auto_delete": queue.auto_delete,
        "exclusive": queue.exclusive, "arguments": queue.arguments, "members": members, "online": online,
        "state": if queue.stats.is_some() { "running" } else { "down" },
        // NServiceBus asks again for a minute until this field is there.
        "effective_policy_definition": queue.policy_definition,
    });
    if let Some(policy) = &queue.policy {
        view["policy"] = policy.as_str().into();
    }
    if let Some(limit) = delivery_limit(handles, queue) {
        view["delivery_limit"] = limit;
    }
    if let Some(leader) = queue.leader {
        view["node"] = node_name(NodeId(leader)).into();
        view["leader"] = view["node"].clone();
    }
    if let Some(stats) = &queue.stats {
        add_messages(&mut view, &stats.counts);
        view["consumers"] = stats.counts.consumers.into();
        view["message_stats"] = message_stats(&stats.traffic);
    }
    with_undefined(view)
}

/// `None` unless the queue or its policy sets a limit: NServiceBus would create a policy for every queue that reports
/// "unlimited".
fn delivery_limit(handles: &NodeHandles, queue: &QueueReport) -> Option<Value> {
    let queue = handles.queues.topology().queue(&queue.vhost, &queue.name)?;
    let limit = handles.queues.topology().rules(&queue).arguments.delivery_limit?;
    Some(if limit < 0 { "unlimited".into() } else { limit.into() })
}

/// Delayed messages are not among `messages`: no consumer could take them.
fn add_messages(view: &mut Value, counts: &QueueCounts) {
    view["messages"] = (counts.ready + counts.unacked).into();
    view["messages_ready"] = counts.ready.into();
    view["messages_unacknowledged"] = counts.unacked.into();
}

/// Sums over the queues whose leaders answer.
#[derive(Default)]
pub struct Totals {
    counts: QueueCounts,
    traffic: QueueTraffic,
    /// The number of queues that are left out.
    down: usize,
}

impl Totals {
    pub fn of<'a>(vhosts: impl IntoIterator<Item = &'a Vhost>, all_stats: &BTreeMap<GroupId, QueueStats>) -> Self {
        let mut totals = Self::default();
        for queue in vhosts.into_iter().flat_map(|vhost| vhost.queues.values()) {
            match all_stats.get(&queue.partition_group) {
                Some(stats) => totals.add(stats),
                None => totals.down += 1,
            }
        }
        totals
    }

    fn add(&mut self, queue: &QueueStats) {
        self.counts.ready += queue.counts.ready;
        self.counts.unacked += queue.counts.unacked;
        self.counts.consumers += queue.counts.consumers;
        self.traffic.published += queue.traffic.published;
        self.traffic.publish_rate += queue.traffic.publish_rate;
        self.traffic.delivered += queue.traffic.delivered;
        self.traffic.deliver_rate += queue.traffic.deliver_rate;
        self.traffic.redelivered += queue.traffic.redelivered;
    }

    /// While `queues_down` is above 0 the counts are lower bounds. They are left out if they would say "empty".
    pub fn add_messages(&self, view: &mut Value) {
        view["queues_down"] = self.down.into();
        if self.down == 0 || self.counts.ready + self.counts.unacked > 0 {
            add_messages(view, &self.counts);
        }
    }

    pub fn consumers(&self) -> u64 {
        self.counts.consumers
    }

    pub fn message_stats(&self) -> Value {
        message_stats(&self.traffic)
    }
}

/// Traffic under RabbitMQ's field names.
fn message_stats(traffic: &QueueTraffic) -> Value {
    json!({
        "publish": traffic.published, "publish_details": { "rate": traffic.publish_rate },
        "deliver_get": traffic.delivered, "deliver_get_details": { "rate": traffic.deliver_rate },
        "redeliver": traffic.redelivered,
    })
}

//! Health checks: 200 if all is well, 503 with why if not.

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use model::NodeId;
use model::controller::security::{Operation, Resource};
use node_cluster::access::Caller;
use node_services::handles::NodeHandles;
use serde_json::{Value, json};

use super::request::Scope;
use super::{ApiError, node_name};

type Answer = (StatusCode, Json<Value>);

fn answer(failed: Option<Value>) -> Answer {
    match failed {
        None => (StatusCode::OK, Json(json!({ "status": "ok" }))),
        Some(mut why) => {
            why["status"] = "failed".into();
            (StatusCode::SERVICE_UNAVAILABLE, Json(why))
        }
    }
}

fn alarmed(nodes: &[NodeId]) -> Answer {
    let alarms = nodes.iter().map(|node| json!({ "node": node_name(*node), "resource": "disk" }));
    let why = json!({ "reason": "there are alarms in effect", "alarms": alarms.collect::<Vec<_>>() });
    answer((!nodes.is_empty()).then_some(why))
}

/// Whether no node rejects appends because of its disk.
pub async fn alarms(State(handles): State<NodeHandles>) -> Answer {
    alarmed(&handles.disk_alarms())
}

/// Whether this node is free of disk alarms.
pub async fn local_alarms(State(handles): State<NodeHandles>) -> Answer {
    let mut nodes = handles.disk_alarms();
    nodes.retain(|node| *node == handles.node_id());
    alarmed(&nodes)
}

/// Whether this node serves its virtual hosts: it is caught up on all that it holds a replica of.
pub async fn virtual_hosts(State(handles): State<NodeHandles>, scope: Scope) -> Answer {
    let readiness = handles.cluster.health().readiness();
    let vhosts = Vec::from_iter(handles.queues.topology().vhosts().into_iter().filter(|vhost| scope.has(vhost)));
    let why = json!({ "reason": readiness.reason, "virtual-hosts": vhosts });
    answer((!readiness.ready).then_some(why))
}

/// Readiness, under the path that newer clients use.
pub async fn ready(State(handles): State<NodeHandles>) -> Answer {
    let readiness = handles.cluster.health().readiness();
    answer((!readiness.ready).then(|| json!({ "reason": readiness.reason })))
}

/// Readiness, under the path that the oldest clients use.
pub async fn aliveness(state: State<NodeHandles>, Path(vhost): Path<String>) -> Result<Answer, ApiError> {
    if state.queues.topology().has_vhost(&vhost) { Ok(ready(state).await) } else { Err(ApiError::not_found()) }
}

/// Whether this node has room for another client.
pub async fn connection_limit(State(handles): State<NodeHandles>) -> Answer {
    answer(
        handles
            .cluster
            .connections()
            .take_slot()
            .is_none()
            .then(|| json!({ "reason": "node connection limit is reached" })),
    )
}

/// Whether this node listens on a port.
pub async fn port(State(handles): State<NodeHandles>, Path(port): Path<u16>) -> Answer {
    let image = handles.image();
    let listeners = image.nodes.get(&handles.node_id()).map(|node| &node.listeners);
    let ports: Vec<u16> = listeners.into_iter().flat_map(|all| all.values().map(|one| one.port)).collect();
    let why = json!({ "reason": "No active listener", "missing": port, "ports": ports });
    answer((!ports.contains(&port)).then_some(why))
}

/// Whether this node speaks each of some protocols, which have commas between them.
pub async fn protocol(State(handles): State<NodeHandles>, Path(protocol): Path<String>) -> Answer {
    let mut protocols = vec!["http", "kafka"];
    if handles.config().listeners.amqp.bind.is_some() {
        protocols.extend(["amqp", "amqp091", "amqp0-9-1"]);
    }
    let why = json!({ "reason": "No active listener", "missing": protocol, "protocols": protocols });
    let speaks_all = protocol.to_ascii_lowercase().split(',').all(|wanted| protocols.contains(&wanted));
    answer((!speaks_all).then_some(why))
}

/// Whether no partition would lose its majority if this node stopped.
pub async fn quorum_critical(
    State(handles): State<NodeHandles>,
    Extension(caller): Extension<Caller>,
    scope: Scope,
) -> Answer {
    let risks = handles.cluster.planner().stop_risks(handles.node_id()).await;
    let image = handles.image();
    let rows = risks.iter().filter_map(|risk| {
        let (name, vhost, readable) = match image.topic(&risk.topic).and_then(|topic| image.queue_of_topic(topic.id)) {
            Some(queue) if !scope.has(&queue.vhost) => return None,
            Some(queue) => (&queue.name, &*queue.vhost, Resource::queue(&queue.vhost, &queue.name).to_string()),
            None if !handles.access.may(&caller, Operation::Describe, &Resource::topic(&risk.topic)) => return None,
            None => (&risk.topic, "", format!("partition {} of topic '{}'", risk.index, risk.topic)),
        };
        Some(json!({ "name": name, "readable_name": readable, "virtual_host": vhost, "partition": risk.index.0, "type": "quorum" }))
    });
    let reason = "there are queues or partitions that would lose their quorum if the target node is shut down";
    let why = json!({ "reason": reason, "queues": rows.collect::<Vec<_>>() });
    answer((!risks.is_empty()).then_some(why))
}

//! ShareGroupHeartbeat (76): a member of a share group joins, stays alive or leaves (KIP-932).
use std::collections::BTreeSet;

use model::assign::TopicPartition;
use model::coordinator::Beaten;
use model::coordinator::consumer::{JOINS, LEAVES};
use node_cluster::access::Read;
use node_groups::ShareHeartbeat;
use wire::kafka::messages::share_group_heartbeat::{Assignment, TopicPartitions};
use wire::kafka::messages::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use wire::kafka::{ErrorCode, Str};

use super::groups::{by_topic, subscribed, who};
use super::uuid;
use crate::Call;
use crate::errors::KafkaError;

pub(crate) async fn answer(call: Call, request: ShareGroupHeartbeatRequest) -> ShareGroupHeartbeatResponse {
    let beaten = match beat(&call, &request).await {
        Ok(beaten) => beaten,
        Err(rejection) => {
            let error_code = rejection.code.code();
            return ShareGroupHeartbeatResponse { error_code, error_message: rejection.text(), ..Default::default() };
        }
    };

    let image = call.handles().image();
    let here = Some(call.handles().node_id());
    let interval_ms =
        image.configs().group_value(request.group_id.as_str(), "share.heartbeat.interval.ms", here).parse();
    ShareGroupHeartbeatResponse {
        member_id: Some(request.member_id),
        member_epoch: beaten.epoch,
        heartbeat_interval_ms: if beaten.epoch == LEAVES { 0 } else { interval_ms.unwrap_or(5_000) },
        assignment: beaten.assigned.map(|assigned| Box::new(assignment(&assigned))),
        ..Default::default()
    }
}

async fn beat(call: &Call, request: &ShareGroupHeartbeatRequest) -> Result<Beaten, KafkaError> {
    if let Some(words) = fault(request) {
        return Err(KafkaError::new(ErrorCode::InvalidRequest, words));
    }
    let heartbeat = ShareHeartbeat {
        who: who(&request.group_id, &request.member_id, None, request.member_epoch)?,
        client_id: call.client_id.to_string(),
        client_host: call.client_host(),
        names: request.subscribed_topic_names.clone().map(subscribed),
    };
    let heartbeat = call.authorize(Read, heartbeat)?;
    Ok(call.handles().groups.share_heartbeat(heartbeat).await?)
}

/// Kafka's rules for the fields of a heartbeat.
fn fault(request: &ShareGroupHeartbeatRequest) -> Option<&'static str> {
    let subscribes = request.subscribed_topic_names.as_ref().is_some_and(|names| !names.is_empty());
    match request.member_epoch {
        _ if request.group_id.is_empty() => Some("The group id is empty."),
        _ if request.member_id.is_empty() => Some("The member id is empty."),
        _ if request.rack_id.as_ref().is_some_and(Str::is_empty) => Some("The rack id is empty."),
        JOINS if !subscribes => Some("A member that joins must subscribe to a topic."),
        epoch if epoch < LEAVES => Some("The member epoch must be -1 or greater."),
        _ => None,
    }
}

fn assignment(assigned: &BTreeSet<TopicPartition>) -> Assignment {
    let topic = |(id, partitions)| TopicPartitions { topic_id: uuid(id), partitions, ..Default::default() };
    Assignment { topic_partitions: by_topic(assigned).map(topic).collect(), ..Default::default() }
}

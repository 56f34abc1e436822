//! SyncGroup (14): the group's leader sends all assignments, and each member receives its own.
use std::collections::BTreeMap;

use bytes::Bytes;
use model::controller::Image;
use model::coordinator::{Part, Share, Sync};
use node_cluster::access::Read;
use node_groups::{CoordinatorError, SyncResult};
use wire::kafka::messages::{SyncGroupRequest, SyncGroupResponse};
use wire::kafka::{ErrorCode, Str, subscription};

use super::groups::{code, topic_partitions, who};
use crate::Call;

/// From this version on, a member must name the protocol that it believes was chosen (KIP-559).
const PROTOCOL_FROM: i16 = 5;

pub(crate) async fn answer(call: Call, request: SyncGroupRequest) -> SyncGroupResponse {
    let synced = match sync(&call, request).and_then(|sync| call.authorize(Read, sync)) {
        Ok(sync) => call.handles().groups.sync_group(sync).await.map_err(|denied| match denied {
            // The join is lost. Clients do not expect "loading" here; this code makes them rejoin.
            CoordinatorError::Loading => ErrorCode::RebalanceInProgress,
            denied => code(&denied),
        }),
        Err(code) => Err(code),
    };
    match synced {
        Ok(SyncResult { protocol_type, protocol, share }) => SyncGroupResponse {
            protocol_type: protocol_type.map(Str::from),
            protocol_name: protocol.map(Str::from),
            assignment: assignment(&call.handles().image(), share),
            ..Default::default()
        },
        Err(code) => SyncGroupResponse { error_code: code.code(), ..Default::default() },
    }
}

fn sync(call: &Call, request: SyncGroupRequest) -> Result<Sync, ErrorCode> {
    if call.version >= PROTOCOL_FROM && (request.protocol_type.is_none() || request.protocol_name.is_none()) {
        return Err(ErrorCode::InconsistentGroupProtocol);
    }
    let instance = request.group_instance_id.as_ref();
    let who = who(&request.group_id, &request.member_id, instance, request.generation_id)?;
    let image = call.handles().image();
    let part = |of: wire::kafka::messages::sync_group::SyncGroupRequestAssignment| Part {
        member: of.member_id.to_string(),
        bytes: of.assignment.to_vec(),
        topic_partitions: subscription::only_partitions(of.assignment).map(|named| topic_partitions(&image, named)),
    };
    Ok(Sync {
        who,
        protocol_type: request.protocol_type.map(|name| name.to_string()),
        protocol: request.protocol_name.map(|name| name.to_string()),
        assignments: request.assignments.into_iter().map(part).collect(),
    })
}

/// The bytes that the group's leader sent, or the coordinator's own assignment in the consumer format.
fn assignment(image: &Image, share: Share) -> Bytes {
    let topic_partitions = match share {
        Share::Bytes(bytes) => return Bytes::from(bytes),
        Share::Partitions(topic_partitions) => topic_partitions,
    };
    let mut topics = BTreeMap::<_, Vec<i32>>::new();
    for topic_partition in topic_partitions {
        topics.entry(topic_partition.topic).or_default().push(topic_partition.partition.0);
    }
    let named = |(id, partitions)| Some((image.topic_by_id(id)?.name.as_str(), partitions));
    subscription::assignment(&topics.into_iter().filter_map(named).collect::<Vec<_>>())
}

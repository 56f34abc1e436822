//! DeleteShareGroupOffsets (92): a share group without members forgets topics (KIP-932).
use std::collections::{BTreeMap, BTreeSet};

use node_cluster::access::Read;
use wire::kafka::messages::delete_share_group_offsets::DeleteShareGroupOffsetsResponseTopic as Topic;
use wire::kafka::messages::{DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse};

use super::shares::{rejection_of, topic_id};
use super::uuid;
use crate::Call;
use crate::errors::KafkaError;

pub(crate) async fn answer(call: Call, request: DeleteShareGroupOffsetsRequest) -> DeleteShareGroupOffsetsResponse {
    match delete(&call, &request).await {
        Ok(responses) => DeleteShareGroupOffsetsResponse { responses, ..Default::default() },
        Err(rejection) => DeleteShareGroupOffsetsResponse {
            error_code: rejection.code.code(),
            error_message: rejection.text(),
            ..Default::default()
        },
    }
}

async fn delete(call: &Call, request: &DeleteShareGroupOffsetsRequest) -> Result<Vec<Topic>, KafkaError> {
    let ids: Vec<_> = request.topics.iter().map(|topic| topic_id(call, Read, &topic.topic_name)).collect();
    let known = Vec::from_iter(BTreeSet::from_iter(ids.iter().flatten().copied()));
    let results = call.handles().shares.delete_offsets(&call.caller, request.group_id.as_str(), &known).await?;
    call.note_change([&request.group_id]);
    let results = BTreeMap::from_iter(known.into_iter().zip(results));

    let mut topics = Vec::new();
    for (topic, id) in request.topics.iter().zip(ids) {
        let rejection = rejection_of(id.map(|id| results.get(&id)));
        topics.push(Topic {
            topic_name: topic.topic_name.clone(),
            topic_id: id.map(uuid).unwrap_or_default(),
            error_code: KafkaError::code_of(rejection.as_ref()),
            error_message: rejection.as_ref().and_then(KafkaError::text),
            ..Default::default()
        });
    }
    Ok(topics)
}

//! AlterShareGroupOffsets (91): sets where a share group without members starts to read (KIP-932).
use std::collections::BTreeMap;

use node_cluster::access::Read;
use wire::kafka::ErrorCode;
use wire::kafka::messages::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequestPartition as AskedPartition, AlterShareGroupOffsetsResponsePartition as Partition,
    AlterShareGroupOffsetsResponseTopic as Topic,
};
use wire::kafka::messages::{AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse};

use super::shares::{partition_by_id, rejection_of, topic_id};
use super::uuid;
use crate::Call;
use crate::errors::KafkaError;

pub(crate) async fn answer(call: Call, request: AlterShareGroupOffsetsRequest) -> AlterShareGroupOffsetsResponse {
    match alter(&call, &request).await {
        Ok(responses) => AlterShareGroupOffsetsResponse { responses, ..Default::default() },
        Err(rejection) => AlterShareGroupOffsetsResponse {
            error_code: rejection.code.code(),
            error_message: rejection.text(),
            ..Default::default()
        },
    }
}

async fn alter(call: &Call, request: &AlterShareGroupOffsetsRequest) -> Result<Vec<Topic>, KafkaError> {
    if request.group_id.is_empty() {
        return Err(ErrorCode::InvalidGroupId.into());
    }

    let mut ids = Vec::new();
    let mut offsets = BTreeMap::new();
    for topic in &request.topics {
        let id = topic_id(call, Read, &topic.topic_name).map(uuid);
        if let Ok(id) = id {
            offsets
                .extend(topic.partitions.iter().map(|of| (partition_by_id(id, of.partition_index), of.start_offset)));
        }
        ids.push(id);
    }
    let offsets = Vec::from_iter(offsets);
    let results = call.handles().shares.alter_offsets(&call.caller, request.group_id.as_str(), &offsets).await?;
    call.note_change([&request.group_id]);
    let results = BTreeMap::from_iter(offsets.iter().map(|(partition, _)| *partition).zip(results));

    let mut topics = Vec::new();
    for (topic, id) in request.topics.iter().zip(ids) {
        let partition = |asked: &AskedPartition| {
            let rejection = rejection_of(id.map(|id| results.get(&partition_by_id(id, asked.partition_index))));
            Partition {
                partition_index: asked.partition_index,
                error_code: KafkaError::code_of(rejection.as_ref()),
                error_message: rejection.as_ref().and_then(KafkaError::text),
                ..Default::default()
            }
        };
        topics.push(Topic {
            topic_name: topic.topic_name.clone(),
            topic_id: id.unwrap_or_default(),
            partitions: topic.partitions.iter().map(partition).collect(),
            ..Default::default()
        });
    }
    Ok(topics)
}

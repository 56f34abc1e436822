//! OffsetDelete (47): deletes the offsets of topics that no member of the group subscribes to (KIP-496).
use model::assign::TopicPartition;
use model::coordinator::{Code, Command, Reply};
use node_cluster::access::{Read, Run};
use wire::kafka::messages::offset_delete::{
    OffsetDeleteRequestTopic, OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use wire::kafka::messages::{OffsetDeleteRequest, OffsetDeleteResponse};
use wire::kafka::{ErrorCode, Str};

use super::groups::{code, rejection};
use super::partition_of;
use crate::Call;

pub(crate) async fn answer(call: Call, request: OffsetDeleteRequest) -> OffsetDeleteResponse {
    let mut topic_partitions = Vec::new();
    let mut topics: Vec<OffsetDeleteResponseTopic> =
        request.topics.iter().map(|asked| check(&call, asked, &mut topic_partitions)).collect();
    match delete(&call, &request.group_id, topic_partitions).await {
        Ok(results) => {
            let admitted = topics.iter_mut().flat_map(|topic| &mut topic.partitions).filter(|of| of.error_code == 0);
            admitted.zip(results).for_each(|(partition, code)| partition.error_code = code.code());
            OffsetDeleteResponse { topics, ..Default::default() }
        }
        Err(code) => OffsetDeleteResponse { error_code: code.code(), ..Default::default() },
    }
}

fn check(
    call: &Call,
    asked: &OffsetDeleteRequestTopic,
    topic_partitions: &mut Vec<(TopicPartition, String)>,
) -> OffsetDeleteResponseTopic {
    let partitions = asked.partitions.iter().map(|partition| {
        let topic_partition = partition_of(call, Read, &asked.name, partition.partition_index)
            .map(|found| TopicPartition { topic: found.topic, partition: found.index });
        let error_code = topic_partition.as_ref().err().map_or(0, |code| code.code());
        topic_partitions.extend(topic_partition.map(|topic_partition| (topic_partition, asked.name.to_string())));
        OffsetDeleteResponsePartition { partition_index: partition.partition_index, error_code, ..Default::default() }
    });
    OffsetDeleteResponseTopic { partitions: partitions.collect(), name: asked.name.clone(), ..Default::default() }
}

/// Returns one code per partition, or an error that applies to the whole group.
async fn delete(
    call: &Call,
    group: &Str,
    topic_partitions: Vec<(TopicPartition, String)>,
) -> Result<Vec<ErrorCode>, ErrorCode> {
    let command = call.authorize(Run, Command::DeleteOffsets { group: group.to_string(), topic_partitions })?;
    call.note_change([group]);
    let each = match call.handles().groups.group_command(group.as_str(), command).await {
        Ok(Reply::Each(each)) => each,
        Ok(_) => return Err(ErrorCode::UnknownServerError),
        Err(denied) => return Err(code(&denied)),
    };
    let whole = each.iter().find_map(|result| match result {
        Err(code @ (Code::GroupIdNotFound | Code::NonEmptyGroup)) => Some(rejection(*code)),
        _ => None,
    });
    whole.map_or_else(
        || Ok(each.into_iter().map(|result| result.map_or_else(rejection, |()| ErrorCode::None)).collect()),
        Err,
    )
}

//! CreatePartitions (37): a topic grows (KIP-195).
use model::controller::{Command, CreatePartitions, MorePartitions};
use node_cluster::access::Rate;
use node_cluster::outcome;
use tokio::time::Instant;
use wire::kafka::messages::create_partitions::{CreatePartitionsTopic, CreatePartitionsTopicResult};
use wire::kafka::messages::{CreatePartitionsRequest, CreatePartitionsResponse};

use super::control::{self, await_leaders, clamp_timeout, reject_twice};
use crate::Call;
use crate::errors::KafkaError;

pub(crate) async fn answer(call: Call, request: CreatePartitionsRequest) -> CreatePartitionsResponse {
    let validate_only = request.validate_only;
    let timeout = clamp_timeout(request.timeout_ms);
    let deadline = Instant::now() + timeout;
    let names: Vec<_> = request.topics.iter().map(|asked| asked.name.clone()).collect();
    let keyed = request.topics.into_iter().map(|asked| (asked.name.as_str().to_owned(), asked)).collect();
    let items = reject_twice(keyed, |name| format!("Duplicate topic '{name}' in request."));
    let items = items.into_iter().map(|item| more(item?.1)).collect();
    let command = |topics| Command::CreatePartitions(CreatePartitions { topics, validate_only });
    let mut results = control::each(&call, timeout, items, command, outcome::each).await;
    if !validate_only {
        await_leaders(&call, deadline, &mut results, |place, ()| names[place].as_str().to_owned()).await;
    }
    let results = names.into_iter().zip(results).map(|(name, result)| {
        let rejection = result.err();
        CreatePartitionsTopicResult {
            name,
            error_code: KafkaError::code_of(rejection.as_ref()),
            error_message: rejection.as_ref().and_then(KafkaError::text),
            ..Default::default()
        }
    });
    let throttle_time_ms = call.throttle_time_ms(Rate::Mutate);
    CreatePartitionsResponse { results: results.collect(), throttle_time_ms, ..Default::default() }
}

fn more(asked: CreatePartitionsTopic) -> Result<MorePartitions, KafkaError> {
    let assignments = asked.assignments.map(|assignments| {
        assignments.iter().map(|assignment| super::nodes(&assignment.broker_ids)).collect::<Result<_, _>>()
    });
    Ok(MorePartitions {
        topic: asked.name.as_str().to_owned(),
        count: asked.count,
        assignments: assignments.transpose()?,
    })
}

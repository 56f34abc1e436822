//! Unpacks the controller's reply to a metadata command. The reply is an enum ([`Outcome`]) with one variant per kind
//! of result, such as created topics. An unexpected variant is an error and never a panic, because the reply may come
//! from another node.
use std::fmt::Debug;

use model::controller::{self, Code, CreatedTopic, DeletedTopic, Outcome, ProducerIdBlock, TopologyError};

use crate::Error;

macro_rules! outcomes {
    ($($name:ident: $variant:ident($results:ty),)*) => {$(
        pub fn $name(outcome: Outcome) -> Result<$results, Error> {
            match outcome {
                Outcome::$variant(results) => Ok(results),
                other => Err(unexpected(&other)),
            }
        }
    )*};
}

outcomes! {
    node: Node(Result<u64, controller::Error>),
    created: Created(Vec<Result<CreatedTopic, controller::Error>>),
    deleted: Deleted(Vec<Result<DeletedTopic, controller::Error>>),
    each: Each(Vec<Result<(), controller::Error>>),
    producer_ids: ProducerIds(Result<ProducerIdBlock, controller::Error>),
    operation: Operation(Result<u64, controller::Error>),
    topology: Topology(Result<(), TopologyError>),
}

/// Returns the only result in the controller's reply to a batch of one, such as a request to create one topic. Any
/// other number of results is an error.
pub fn only<T: Debug>(results: Vec<T>) -> Result<T, Error> {
    let [result] = results.try_into().map_err(|results: Vec<T>| unexpected(&results))?;
    Ok(result)
}

/// The controller's message, if a limit has prevented the creation of a topic, a queue, a stream or the like.
pub fn reached_limit(outcome: &Outcome) -> Option<&str> {
    match outcome {
        Outcome::Created(results) => {
            let mut errors = results.iter().filter_map(|result| result.as_ref().err());
            errors.find(|error| error.code == Code::PolicyViolation).map(|error| error.message.as_str())
        }
        Outcome::Topology(Err(TopologyError::Limit(message))) => Some(message.as_str()),
        _ => None,
    }
}

fn unexpected(outcome: &impl Debug) -> Error {
    Error::Unavailable(format!("the controller returned an unexpected result: {outcome:?}"))
}

//! Extracts the results from the controller's [`Outcome`], with one function for each variant that callers read. An
//! unexpected variant is an error and never a panic, because the outcome may have been sent by another node.
use std::fmt::Debug;

use model::controller::{self, CreatedTopic, DeletedTopic, Outcome, ProducerIdBlock, TopologyError};
use node_base::Error;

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

/// Returns the single result of a command that had one item. Any other number of results is an error.
pub fn only<T: Debug>(results: Vec<T>) -> Result<T, Error> {
    let [result] = results.try_into().map_err(|results: Vec<T>| unexpected(&results))?;
    Ok(result)
}

fn unexpected(outcome: &impl Debug) -> Error {
    Error::Unavailable(format!("the controller returned an unexpected result: {outcome:?}"))
}

//! FindCoordinator (10): the node that leads the shard of a group or of a transactional id; several at once from
//! version 4 on (KIP-699).
use futures::future::join_all;
use model::NodeId;
use model::controller::security::Resource;
use node_cluster::access::{Describe, TransactionalId};
use wire::kafka::messages::find_coordinator::Coordinator;
use wire::kafka::messages::{FindCoordinatorRequest, FindCoordinatorResponse};
use wire::kafka::{ErrorCode, Str};

use super::groups::code;
use super::{NONE, node, transactions};
use crate::Call;
use crate::errors::KafkaError;

/// Several keys from this version on.
const KEYS_FROM: i16 = 4;
/// What a key names.
const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;

pub(crate) async fn answer(call: Call, request: FindCoordinatorRequest) -> FindCoordinatorResponse {
    if call.version >= KEYS_FROM {
        let coordinators = request.coordinator_keys.into_iter().map(|key| find(&call, key, request.key_type));
        return FindCoordinatorResponse { coordinators: join_all(coordinators).await, ..Default::default() };
    }
    let found = find(&call, request.key, request.key_type).await;
    FindCoordinatorResponse {
        error_code: found.error_code,
        error_message: found.error_message,
        node_id: found.node_id,
        host: found.host,
        port: found.port,
        ..Default::default()
    }
}

async fn find(call: &Call, key: Str, key_type: i8) -> Coordinator {
    let found = match key_type {
        GROUP => of_group(call, key.as_str()).await,
        TRANSACTION => of_transaction(call, key.as_str()).await,
        _ => Err(KafkaError::new(ErrorCode::InvalidRequest, format!("coordinator type {key_type} is not supported"))),
    };
    match found.and_then(|found| address(call, found)) {
        Ok((node_id, host, port)) => Coordinator { key, node_id, host, port, ..Default::default() },
        Err(rejection) => Coordinator {
            key,
            node_id: NONE,
            port: NONE,
            error_code: rejection.code.code(),
            error_message: rejection.text(),
            ..Default::default()
        },
    }
}

async fn of_group(call: &Call, group: &str) -> Result<NodeId, KafkaError> {
    call.authorize(Describe, Resource::group(group))?;
    let found = call.handles().groups.coordinator(group).await;
    found.map_err(|denied| KafkaError::new(code(&denied), denied.to_string()))
}

async fn of_transaction(call: &Call, id: &str) -> Result<NodeId, KafkaError> {
    let id = call.authorize(Describe, TransactionalId(id))?;
    call.handles().groups.transaction_coordinator(id).await.map_err(|error| transactions::rejection(call, &error))
}

fn address(call: &Call, found: NodeId) -> Result<(i32, Str, i32), KafkaError> {
    let (host, port, _) = call.endpoint(found).ok_or(ErrorCode::CoordinatorNotAvailable)?;
    Ok((node(found), host.into(), port.into()))
}

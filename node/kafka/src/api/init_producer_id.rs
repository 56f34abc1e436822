//! InitProducerId (22): ids for idempotent producers, and the next epoch of a transactional id.
//! Two-phase commit (KIP-939) is rejected as by a Kafka that has it turned off.
use model::transaction::ProducerEpoch;
use node_cluster::access::{IdempotentWrite, TransactionalId, Write};
use node_groups::InitProducer;
use wire::kafka::ErrorCode;
use wire::kafka::messages::{InitProducerIdRequest, InitProducerIdResponse};

use super::transactions::code;
use crate::Call;

const NO_PRODUCER: ProducerEpoch = ProducerEpoch { id: -1, epoch: -1 };

pub(crate) async fn answer(call: Call, request: InitProducerIdRequest) -> InitProducerIdResponse {
    let given = match &request.transactional_id {
        Some(id) => transactional(&call, id.as_str(), &request).await,
        None => idempotent(&call).await,
    };
    let ProducerEpoch { id: producer_id, epoch: producer_epoch } = given.unwrap_or(NO_PRODUCER);
    let error_code = given.err().map_or(0, ErrorCode::code);
    InitProducerIdResponse { error_code, producer_id, producer_epoch, ..Default::default() }
}

async fn idempotent(call: &Call) -> Result<ProducerEpoch, ErrorCode> {
    let cluster = call.authorize(IdempotentWrite, call.handles().cluster.clone())?;
    // Clients retry this code here; REQUEST_TIMED_OUT is final for librdkafka.
    let (id, epoch) = cluster.producer_id().await.map_err(|_| ErrorCode::CoordinatorLoadInProgress)?;
    Ok(ProducerEpoch { id, epoch })
}

async fn transactional(call: &Call, id: &str, request: &InitProducerIdRequest) -> Result<ProducerEpoch, ErrorCode> {
    let id = call.authorize(Write, TransactionalId(id))?;
    if request.enable2_pc {
        return Err(ErrorCode::TransactionalIdAuthorizationFailed);
    }
    if request.keep_prepared_txn {
        return Err(ErrorCode::UnsupportedVersion);
    }
    let current = match (request.producer_id, request.producer_epoch) {
        (-1, -1) => None,
        (-1, _) | (_, -1) => return Err(ErrorCode::InvalidRequest),
        (id, epoch) => Some(ProducerEpoch { id, epoch }),
    };

    let timeout_ms = request.transaction_timeout_ms;
    let init = InitProducer { id, timeout_ms, current, connection: call.client.connection };
    call.handles().groups.init_producer(init).await.map_err(|error| code(call, &error))
}

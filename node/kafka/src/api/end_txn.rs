//! EndTxn (26): commits or aborts. The response follows the coordinator's decision, and may precede the markers.
//! From version 5 on it names the producer's next id and epoch (KIP-890).
use model::transaction::{Outcome, ProducerEpoch};
use wire::kafka::ErrorCode;
use wire::kafka::messages::{EndTxnRequest, EndTxnResponse};

use super::transactions::{code, producer_call};
use crate::Call;

pub(crate) async fn answer(call: Call, request: EndTxnRequest) -> EndTxnResponse {
    match end(&call, &request).await {
        Ok(next) => EndTxnResponse { producer_id: next.id, producer_epoch: next.epoch, ..Default::default() },
        Err(code) => EndTxnResponse { error_code: code.code(), ..Default::default() },
    }
}

async fn end(call: &Call, request: &EndTxnRequest) -> Result<ProducerEpoch, ErrorCode> {
    let producer = producer_call(call, &request.transactional_id, request.producer_id, request.producer_epoch)?;
    let outcome = if request.committed { Outcome::Commit } else { Outcome::Abort };
    call.handles().groups.end_transaction(producer, outcome).await.map_err(|error| code(call, &error))
}

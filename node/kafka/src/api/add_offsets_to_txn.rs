//! AddOffsetsToTxn (25): adds a group to a transaction, before TxnOffsetCommit sends its offsets.
use node_cluster::access::{GroupName, Read};
use wire::kafka::ErrorCode;
use wire::kafka::messages::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};

use super::transactions::{code, producer_call};
use crate::Call;

pub(crate) async fn answer(call: Call, request: AddOffsetsToTxnRequest) -> AddOffsetsToTxnResponse {
    let error_code = add(&call, &request).await.err().map_or(0, ErrorCode::code);
    AddOffsetsToTxnResponse { error_code, ..Default::default() }
}

async fn add(call: &Call, request: &AddOffsetsToTxnRequest) -> Result<(), ErrorCode> {
    let producer = producer_call(call, &request.transactional_id, request.producer_id, request.producer_epoch)?;
    let group = call.authorize(Read, GroupName(request.group_id.as_str()))?;
    call.handles().groups.add_group(producer, group).await.map_err(|error| code(call, &error))
}

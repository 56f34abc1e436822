//! DescribeTransactions (65): the state, producer and partitions of transactional ids, at their coordinator (KIP-664).
use std::collections::BTreeMap;

use futures::future::join_all;
use node_cluster::access::{Describe, TransactionalId};
use node_groups::TransactionReport;
use wire::kafka::messages::describe_transactions::{TopicData, TransactionState};
use wire::kafka::messages::{DescribeTransactionsRequest, DescribeTransactionsResponse};
use wire::kafka::{ErrorCode, Str};

use super::transactions::code;
use crate::Call;

pub(crate) async fn answer(call: Call, request: DescribeTransactionsRequest) -> DescribeTransactionsResponse {
    // An id that is named twice is described once, so that a short request cannot ask for a huge response.
    let mut ids = request.transactional_ids;
    ids.sort_by(|one, other| one.as_str().cmp(other.as_str()));
    ids.dedup();
    let transaction_states = join_all(ids.into_iter().map(|id| describe(&call, id))).await;
    DescribeTransactionsResponse { transaction_states, ..Default::default() }
}

async fn describe(call: &Call, transactional_id: Str) -> TransactionState {
    let report = match find(call, &transactional_id).await {
        Ok(report) => report,
        Err(code) => return TransactionState { transactional_id, error_code: code.code(), ..Default::default() },
    };
    let mut topics = BTreeMap::<String, Vec<i32>>::new();
    for added in report.partitions {
        topics.entry(added.topic).or_default().push(added.partition);
    }
    let topics = topics.into_iter();
    let topics = topics.map(|(topic, partitions)| TopicData { topic: topic.into(), partitions, ..Default::default() });
    TransactionState {
        transactional_id,
        transaction_state: report.state.into(),
        transaction_timeout_ms: report.timeout_ms,
        transaction_start_time_ms: report.started_ms.unwrap_or(-1),
        producer_id: report.producer_id,
        producer_epoch: report.producer_epoch,
        topics: topics.collect(),
        ..Default::default()
    }
}

async fn find(call: &Call, id: &Str) -> Result<TransactionReport, ErrorCode> {
    let id = call.authorize(Describe, TransactionalId(id.as_str()))?;
    let found = call.handles().groups.transaction_here(&call.caller, id).await;
    found.map_err(|denied| code(call, &denied.into()))?.ok_or(ErrorCode::TransactionalIdNotFound)
}

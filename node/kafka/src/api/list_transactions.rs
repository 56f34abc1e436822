//! ListTransactions (66): the transactional ids that this node coordinates. A request may filter them by state and
//! producer (KIP-664), by the age of their transaction (KIP-994), and by a pattern (KIP-1152).
use std::collections::BTreeSet;

use node_groups::{TransactionReport, compile_pattern};
use wire::kafka::messages::list_transactions::TransactionState;
use wire::kafka::messages::{ListTransactionsRequest, ListTransactionsResponse};
use wire::kafka::{ErrorCode, Str};

use super::groups::listing_code;
use crate::Call;

/// The states that Kafka knows. No id here is ever in one of the last two.
const STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "PrepareEpochFence",
    "Dead",
];

pub(crate) async fn answer(call: Call, request: ListTransactionsRequest) -> ListTransactionsResponse {
    let unknown = request.state_filters.iter().filter(|state| !STATES.contains(&state.as_str()));
    let unknown_state_filters = unknown.cloned().collect();
    match list(&call, &request).await {
        Ok(transaction_states) => {
            ListTransactionsResponse { unknown_state_filters, transaction_states, ..Default::default() }
        }
        Err(code) => ListTransactionsResponse { error_code: code.code(), ..Default::default() },
    }
}

async fn list(call: &Call, request: &ListTransactionsRequest) -> Result<Vec<TransactionState>, ErrorCode> {
    let pattern = request.transactional_id_pattern.as_ref().map(Str::as_str).filter(|pattern| !pattern.is_empty());
    let pattern = pattern.map(compile_pattern).transpose().map_err(|_| ErrorCode::InvalidRegularExpression)?;
    let states: BTreeSet<&str> = request.state_filters.iter().map(Str::as_str).collect();
    let producers: BTreeSet<i64> = request.producer_id_filters.iter().copied().collect();
    let is_wanted = |report: &TransactionReport| {
        (states.is_empty() || states.contains(report.state.as_str()))
            && (producers.is_empty() || producers.contains(&report.producer_id))
            && (request.duration_filter < 0 || report.age_ms.is_some_and(|age_ms| age_ms > request.duration_filter))
            && pattern.as_ref().is_none_or(|pattern| pattern.is_match(&report.id))
    };

    let reports =
        call.handles().groups.transactions_here(&call.caller).await.map_err(|denied| listing_code(&denied))?;
    let listed = |report: TransactionReport| TransactionState {
        transactional_id: report.id.into(),
        producer_id: report.producer_id,
        transaction_state: report.state.into(),
        ..Default::default()
    };
    Ok(reports.into_iter().filter(is_wanted).map(listed).collect())
}

//! Aborts a transaction.

use super::{Action, Step, paragraph};
use crate::failure::Result;
use crate::request::Request;
use crate::text::{counted, url};

pub(super) const ACTIONS: &[Action] = &[Action {
    name: "abort-transaction",
    title: "Abort transaction",
    section: "transactions",
    fields: &[],
    run: |request| Box::pin(abort(request)),
}];

async fn abort(request: &Request) -> Result<Step> {
    let id = request.required("transaction")?;
    let transaction = request.handles.groups.abort_transaction(&request.caller, id, !request.is_confirmed()).await?;
    if request.is_confirmed() {
        return Ok(Step::Done(format!("Aborted the transaction of {id}."), url("transactions", &[])));
    }

    let partitions = counted(transaction.partitions.len() as u64, "partition");
    Ok(Step::Warning(paragraph(format!(
        "Aborts the open transaction in {partitions}. The transaction's records are never delivered to \
         read_committed consumers, its offsets are discarded, and its producer gets an error. A Flink job that \
         commits this transaction after a restart loses these records."
    ))))
}

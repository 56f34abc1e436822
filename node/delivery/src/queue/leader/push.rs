//! Reads the records for a batch of deliveries, called a *push*, and sends them to the consumers' gateway.
//!
//! Invariant: a push that may have arrived is resent unchanged under the same number, so that the gateway can ignore
//! the duplicate.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use model::NodeId;
use node_base::retry::Retry;
use node_peer::rpc::log_requests::queues::Deliver;
use node_peer::rpc::queues::{Attachment, GatewayState, Item};
use node_peer::rpc::requests::ReportConsumers;
use tokio::time::sleep;

use super::ServedLog;
use super::deliveries::{Outgoing, Push};

/// The byte limit of one push to a gateway. A single larger message is still sent.
const PUSH_BYTES: usize = 1 << 20;
/// The delay before resending a push that the gateway rejected, which gives the gateway time to attach again.
const REATTACH: Duration = Duration::from_millis(500);

/// A push whose records have been read, kept so that it can be resent unchanged.
pub(super) struct Sent {
    to: NodeId,
    request: Deliver,
    missing: Vec<i64>,
    left: Vec<Outgoing>,
}

/// The result of one attempt to push deliveries to a gateway.
pub(super) struct Pushed {
    pub(super) to: NodeId,
    pub(super) attachment: Attachment,
    /// The offsets whose records are missing from the log. The leader settles these messages.
    pub(super) missing: Vec<i64>,
    /// The deliveries that were not sent and must go into the next push.
    pub(super) left: Vec<Outgoing>,
    pub(super) outcome: Outcome,
}

pub(super) enum Outcome {
    /// The push is finished: the gateway received it, or the log read failed and nothing was sent.
    Taken,
    /// The gateway rejected the push and has no consumers of the queue, so the leader can drop the gateway.
    Stale,
    /// The gateway has not confirmed the push. The push may still have arrived, so it must be resent unchanged.
    Lost(Box<Sent>),
}

/// Converts a delivery to its wire form. `part` is the index of the record's batch in the request.
pub(super) fn item(outgoing: &Outgoing, part: u32) -> Item {
    let Outgoing { consumer, offset, failures, redelivered, .. } = *outgoing;
    Item { consumer, offset, failures, redelivered, part }
}

/// Reads the records of `push`, up to `PUSH_BYTES`, and makes the first attempt to send them to the gateway.
pub(super) async fn run(log: Arc<ServedLog>, push: Push) -> Pushed {
    let Push { to, attachment, number, items } = push;
    let mut offsets: Vec<i64> = items.iter().map(|item| item.offset).collect();
    offsets.sort_unstable();
    let found = match log.context.records().records(&log.local, &offsets, PUSH_BYTES).await {
        Ok(found) => found,
        Err(error) => {
            tracing::debug!(group = log.local.group().0, %error, "failed to read messages for delivery; retrying");
            sleep(Retry::STANDARD.delay()).await;
            return Pushed { to, attachment, missing: Vec::new(), left: items, outcome: Outcome::Taken };
        }
    };
    let mut batches = Vec::new();
    let mut places = BTreeMap::new();
    let mut sent = Vec::new();
    let mut left = Vec::new();
    for outgoing in items {
        if let Some((first, batch)) = found.batches.get(&outgoing.offset) {
            let part = *places.entry(*first).or_insert_with(|| {
                batches.push(batch.clone());
                batches.len() as u32 - 1
            });
            sent.push(item(&outgoing, part));
        } else if outgoing.offset >= found.upto {
            left.push(outgoing);
        }
    }
    log.local.traffic().note_fetched(&batches, sent.len());
    let missing = found.missing;
    let request = Deliver { log: log.local.group(), attachment, push: number, items: sent, batches };
    again(log, Sent { to, request, missing, left }).await
}

/// Makes one attempt to send a prepared push. Sleeps before returning `Outcome::Lost`, so the caller can retry at once.
pub(super) async fn again(log: Arc<ServedLog>, sent: Sent) -> Pushed {
    let Deliver { log: group, attachment, .. } = sent.request;
    let to = sent.to;
    let peers = &log.context.peers;
    let answer = peers.start_request(to, sent.request.clone()).await;
    let outcome = match answer {
        Ok(Ok(())) => Outcome::Taken,
        // Drop only an idle gateway. Any other gateway will soon attach again and may bring settlements, so it keeps
        // its messages until it attaches or dies.
        Ok(_) if peers.start_request(to, ReportConsumers { log: group }).await == Ok(GatewayState::Idle) => {
            Outcome::Stale
        }
        answer => {
            sleep(if answer.is_ok() { REATTACH } else { Retry::STANDARD.delay() }).await;
            let outcome = Outcome::Lost(Box::new(sent));
            return Pushed { to, attachment, missing: Vec::new(), left: Vec::new(), outcome };
        }
    };
    Pushed { to, attachment, missing: sent.missing, left: sent.left, outcome }
}

//! Reads deliveries from the log and sends them to their gateway until they arrive. Invariant: a push that may have
//! arrived is resent unchanged under the same number, so that the gateway can ignore the duplicate.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use model::NodeId;
use tokio::time::sleep;

use super::ServedLog;
use super::deliveries::{Outgoing, Push};
use crate::delivery::queue::responses::GatewayState;
use crate::rpc::queues::{Attachment, Item, Request, Response};

/// Bytes of one push, unless one message has more.
const PUSH_BYTES: usize = 1 << 20;
/// The time that a gateway gets to replace a stale attachment.
const REATTACH: Duration = Duration::from_millis(500);
/// The pause after a failure.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// A push that is ready to be sent.
pub(super) struct Sent {
    to: NodeId,
    request: Request,
    parts: Vec<Bytes>,
    missing: Vec<i64>,
    left: Vec<Outgoing>,
}

/// How a push ended.
pub(super) struct Pushed {
    pub(super) to: NodeId,
    pub(super) attachment: Attachment,
    /// Offsets that the log does not have.
    pub(super) missing: Vec<i64>,
    /// Deliveries that were not sent, and wait for the next push.
    pub(super) left: Vec<Outgoing>,
    pub(super) outcome: Outcome,
}

pub(super) enum Outcome {
    /// The gateway received the push.
    Taken,
    /// The gateway does not know the attachment.
    Stale,
    /// The push may or may not have arrived.
    Lost(Box<Sent>),
}

pub(super) fn item(outgoing: &Outgoing, part: u32) -> Item {
    let Outgoing { consumer, offset, failures, redelivered } = *outgoing;
    Item { consumer, offset, failures, redelivered, part }
}

/// Reads the records of a push, and sends it.
pub(super) async fn run(log: Arc<ServedLog>, push: Push) -> Pushed {
    let Push { to, attachment, number, items } = push;
    let mut offsets: Vec<i64> = items.iter().map(|item| item.offset).collect();
    offsets.sort_unstable();
    let found = match log.context.records().records(&log.local, &offsets, PUSH_BYTES).await {
        Ok(found) => found,
        Err(error) => {
            tracing::debug!(group = log.local.group().0, %error, "failed to read messages for delivery; retrying");
            sleep(RETRY_DELAY).await;
            return Pushed { to, attachment, missing: Vec::new(), left: items, outcome: Outcome::Taken };
        }
    };
    let mut parts = Vec::new();
    let mut places = BTreeMap::new();
    let mut sent = Vec::new();
    let mut left = Vec::new();
    for outgoing in items {
        if let Some((base, batch)) = found.batches.get(&outgoing.offset) {
            let part = *places.entry(*base).or_insert_with(|| {
                parts.push(batch.clone());
                parts.len() as u32 - 1
            });
            sent.push(item(&outgoing, part));
        } else if outgoing.offset >= found.upto {
            left.push(outgoing);
        }
    }
    log.local.traffic().note_fetched(&parts, sent.len());
    let missing = found.missing;
    let request = Request::Deliver { attachment, push: number, items: sent };
    again(log, Sent { to, request, parts, missing, left }).await
}

/// Makes one attempt to send a prepared push.
pub(super) async fn again(log: Arc<ServedLog>, sent: Sent) -> Pushed {
    let Request::Deliver { attachment, .. } = sent.request else { unreachable!("a push delivers") };
    let to = sent.to;
    let answer = log.context.send_request(to, log.local.group(), sent.request.clone(), sent.parts.clone()).await;
    let outcome = match answer {
        Ok((Response::Done, _)) => Outcome::Taken,
        // A gateway that is not idle attaches again soon and may bring settlements, so it keeps its messages until it
        // does or dies.
        Ok(_) if log.context.ask_gateway(to, log.local.group()).await == Some(GatewayState::Idle) => Outcome::Stale,
        answer => {
            sleep(if answer.is_ok() { REATTACH } else { RETRY_DELAY }).await;
            let outcome = Outcome::Lost(Box::new(sent));
            return Pushed { to, attachment, missing: Vec::new(), left: Vec::new(), outcome };
        }
    };
    Pushed { to, attachment, missing: sent.missing, left: sent.left, outcome }
}

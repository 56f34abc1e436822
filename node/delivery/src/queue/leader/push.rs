//! Reads the records for a batch of deliveries, called a *push*, and sends them to the consumers' gateway.
//!
//! Invariant: a push that may have arrived is resent unchanged under the same number, so that the gateway can ignore
//! the duplicate. A push is charged to the node's budget from before its read until the gateway has responded.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use model::NodeId;
use node_base::memory::{Charge, Holder};
use node_base::retry::Retry;
use node_peer::rpc::log_requests::queues::Deliver;
use node_peer::rpc::queues::{Attachment, GatewayState, Item, PausedConsumer};
use node_peer::rpc::requests::ReportConsumers;
use tokio::time::sleep;

use super::ServedLog;
use super::deliveries::{Outgoing, Push, Receipt};
use crate::push_memory::charge_found;
use crate::records::Found;

/// The delay before resending a push that the gateway rejected, which gives the gateway time to attach again.
const REATTACH: Duration = Duration::from_millis(500);

/// A push whose records have been read, kept so that it can be resent unchanged.
pub(super) struct Sent {
    to: NodeId,
    request: Deliver,
    /// The deliveries that the request contains.
    deliveries: Vec<Outgoing>,
    missing: Vec<i64>,
    left: Vec<Outgoing>,
    _charge: Charge,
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
    Taken(Receipt),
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

/// Reads the records of `push`, up to its byte limit, and makes the first attempt to send them to the gateway.
pub(super) async fn run(log: Arc<ServedLog>, push: Push) -> Pushed {
    let Push { to, attachment, number, mut items, bytes_max } = push;
    let mut charge = log.context.push_memory().reserve(Holder::Node(to)).await;
    let Some((found, count)) = read_first(&log, &items, bytes_max).await else {
        drop(charge);
        sleep(Retry::STANDARD.delay()).await;
        let outcome = Outcome::Taken(Receipt::default());
        return Pushed { to, attachment, missing: Vec::new(), left: items, outcome };
    };
    let mut left = items.split_off(count);
    left.retain(|outgoing| !found.missing.contains(&outgoing.offset));

    let mut batches = Vec::new();
    let mut places = BTreeMap::new();
    let mut sent = Vec::new();
    let mut deliveries = Vec::new();
    for outgoing in items {
        if let Some((first, batch)) = found.batches.get(&outgoing.offset) {
            let part = *places.entry(*first).or_insert_with(|| {
                batches.push(batch.clone());
                batches.len() as u32 - 1
            });
            sent.push(item(&outgoing, part));
            deliveries.push(outgoing);
        }
    }
    log.local.traffic().note_fetched(&batches, sent.len());
    charge_found(&mut charge, &batches);
    let missing = found.missing;
    let request = Deliver { log: log.local.group(), attachment, push: number, items: sent, may_decline: true, batches };
    again(log, Sent { to, request, deliveries, missing, left, _charge: charge }).await
}

/// Reads about `bytes_max` of the records of `items`, and returns how many of the first items the read has covered.
///
/// A read goes by offset, but priorities and redeliveries put `items` into another order, which the consumers must see.
/// A read that has spent most of its bytes on later items is therefore repeated with fewer items.
async fn read_first(log: &ServedLog, mut items: &[Outgoing], bytes_max: usize) -> Option<(Found, usize)> {
    loop {
        let mut offsets: Vec<i64> = items.iter().map(|item| item.offset).collect();
        offsets.sort_unstable();
        let found = match log.context.records().records(&log.local, &offsets, bytes_max).await {
            Ok(found) => found,
            Err(error) => {
                tracing::debug!(group = log.local.group().0, %error, "failed to read messages for delivery; retrying");
                return None;
            }
        };

        let covered = offsets.partition_point(|offset| *offset < found.upto);
        let leading = items.iter().take_while(|item| item.offset < found.upto).count();
        if 2 * leading >= covered {
            return Some((found, leading));
        }
        items = &items[..covered.min(items.len() / 2)];
    }
}

/// Makes one attempt to send a prepared push. Sleeps before returning `Outcome::Lost`, so the caller can retry at once.
pub(super) async fn again(log: Arc<ServedLog>, mut sent: Sent) -> Pushed {
    let Deliver { log: group, attachment, .. } = sent.request;
    let to = sent.to;
    let peers = &log.context.peers;
    let answer = peers.start_request(to, sent.request.clone()).await;
    let outcome = match answer {
        Ok(Ok(paused)) => {
            let mut unsent = declined(&sent.deliveries, &paused);
            let receipt = Receipt {
                paused: paused.iter().map(|one| one.consumer).collect(),
                has_declined: !unsent.is_empty(),
                was_full: !sent.left.is_empty(),
            };
            unsent.append(&mut sent.left);
            sent.left = unsent;
            Outcome::Taken(receipt)
        }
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

/// Returns the deliveries of a push that the gateway has not kept, in their order.
fn declined(deliveries: &[Outgoing], paused: &[PausedConsumer]) -> Vec<Outgoing> {
    let mut accepted: BTreeMap<u64, u32> = paused.iter().map(|one| (one.consumer, one.accepted)).collect();
    let mut declined = Vec::new();
    for outgoing in deliveries {
        match accepted.get_mut(&outgoing.consumer) {
            Some(0) => declined.push(*outgoing),
            Some(count) => *count -= 1,
            None => {}
        }
    }
    declined
}

//! Direct replies, which bypass queues. A mailbox lives in the memory of the requester's node and ends with the
//! requester. Its unguessable address is the permission to write. Bound: `MAILBOX_BYTES_MAX`. Invariant: a reply is
//! delivered at most once.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt, ready};
use model::{GroupId, NodeId};
use node_base::peer::link::Failure;
use node_base::rpc::queues::{Request, Response};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, sleep};
use wire::amqp::ShortStr;

use super::Queues;

/// What a requester consumes from and names in `reply_to`.
pub const PSEUDO_QUEUE: &str = "amq.rabbitmq.reply-to";
/// What the routing key of a reply begins with; an [`ReplyAddress`] follows.
pub const ADDRESS_PREFIX: &str = "amq.rabbitmq.reply-to.";

/// Replies that wait in one mailbox.
const MAILBOX_BYTES_MAX: usize = 4 << 20;
/// The least that a reply counts against the limit.
const REPLY_BYTES: usize = 256;
/// How long connecting to a live node may take.
const CONNECTED: Duration = Duration::from_secs(2);
/// Between two attempts.
const AGAIN: Duration = Duration::from_millis(20);

/// Where replies go.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplyAddress {
    node: NodeId,
    secret: u128,
}

impl ReplyAddress {
    /// The routing key with which the default exchange reaches this address.
    pub(super) fn routing_key(self) -> ShortStr {
        ShortStr::shortened(&format!("{ADDRESS_PREFIX}{self}"))
    }

    pub fn in_routing_key(key: &ShortStr) -> Option<Self> {
        key.to_str()?.strip_prefix(ADDRESS_PREFIX)?.parse().ok()
    }
}

impl fmt::Display for ReplyAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:032x}", self.node, self.secret)
    }
}

impl FromStr for ReplyAddress {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (node, secret) = text.split_once('.').ok_or(())?;
        let node = NodeId(node.parse().map_err(drop)?);
        let secret = u128::from_str_radix(secret, 16).map_err(drop)?;
        Ok(Self { node, secret })
    }
}

/// What became of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyOutcome {
    /// The reply is in its mailbox.
    Taken,
    /// The mailbox is full, because the requester reads too slowly.
    Full,
    /// There is no such mailbox, or its node was lost.
    Gone,
}

/// A reply as it waits: a batch of one record.
pub struct Reply {
    pub batch: Bytes,
    _room: OwnedSemaphorePermit,
}

/// The mailboxes of a node.
#[derive(Default)]
pub(super) struct Replies(Mutex<BTreeMap<u128, Slot>>);

struct Slot {
    replies: mpsc::UnboundedSender<Reply>,
    room: Arc<Semaphore>,
}

impl Replies {
    fn slots(&self) -> MutexGuard<'_, BTreeMap<u128, Slot>> {
        self.0.lock()
    }

    /// Puts a reply into a mailbox. Without a batch it only checks that the mailbox exists.
    pub(super) fn put(&self, secret: u128, batch: Option<Bytes>) -> Response {
        let slots = self.slots();
        let Some(slot) = slots.get(&secret) else { return Response::NotHere };
        let Some(batch) = batch else { return Response::Done };
        // An oversized reply fits into an empty mailbox.
        let bytes = batch.len().clamp(REPLY_BYTES, MAILBOX_BYTES_MAX) as u32;
        let Ok(room) = slot.room.clone().try_acquire_many_owned(bytes) else { return Response::Full };
        match slot.replies.send(Reply { batch, _room: room }) {
            Ok(()) => Response::Done,
            Err(_gone) => Response::NotHere,
        }
    }
}

/// A mailbox, until it is dropped.
pub struct Mailbox {
    queues: Queues,
    pub address: ReplyAddress,
    pub inbox: mpsc::UnboundedReceiver<Reply>,
}

impl Drop for Mailbox {
    fn drop(&mut self) {
        self.queues.0.replies.slots().remove(&self.address.secret);
    }
}

impl ReplyOutcome {
    fn of(response: &Response) -> Self {
        match response {
            Response::Done => Self::Taken,
            Response::Full => Self::Full,
            _ => Self::Gone,
        }
    }
}

impl Queues {
    /// Opens a mailbox on this node.
    pub fn open_mailbox(&self) -> Mailbox {
        let (replies, inbox) = mpsc::unbounded_channel();
        let address = ReplyAddress { node: self.node_id(), secret: rand::random() };
        let room = Arc::new(Semaphore::new(MAILBOX_BYTES_MAX));
        self.0.replies.slots().insert(address.secret, Slot { replies, room });
        Mailbox { queues: self.clone(), address, inbox }
    }

    /// Sends a reply; without a batch it only checks that the mailbox exists. Replies keep the order of the calls,
    /// except while the connection to the other node is being made.
    pub fn reply(&self, to: ReplyAddress, batch: Option<Bytes>) -> BoxFuture<'static, ReplyOutcome> {
        if !self.is_alive(to.node) {
            return ready(ReplyOutcome::Gone).boxed();
        }
        if to.node == self.node_id() {
            return ready(ReplyOutcome::of(&self.0.replies.put(to.secret, batch))).boxed();
        }
        let queues = self.clone();
        let since = Instant::now();
        // A reply belongs to no queue, so the receiver ignores the group.
        let request = Request::Reply(to.secret);
        let send = move || {
            queues.delivery().send_request(
                to.node,
                GroupId::CONTROLLER,
                request.clone(),
                batch.iter().cloned().collect(),
            )
        };
        let mut answer = send();
        async move {
            loop {
                match answer.await {
                    Ok((response, _)) => return ReplyOutcome::of(&response),
                    Err(Failure::Unreachable(_)) if since.elapsed() < CONNECTED => sleep(AGAIN).await,
                    Err(_) => return ReplyOutcome::Gone,
                }
                answer = send();
            }
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_read_as_it_is_written() {
        let address = ReplyAddress { node: NodeId(3), secret: 7 << 100 };
        assert_eq!(address.to_string().parse(), Ok(address));
        for bad in ["", "3", "3.", ".7", "x.7", "3.g", "99999999999.7"] {
            assert_eq!(bad.parse::<ReplyAddress>(), Err(()), "{bad}");
        }
    }

    #[tokio::test]
    async fn a_mailbox_holds_so_many_bytes_at_most() {
        let (replies, mut inbox) = mpsc::unbounded_channel();
        let all = Replies::default();
        all.slots().insert(1, Slot { replies, room: Arc::new(Semaphore::new(MAILBOX_BYTES_MAX)) });
        let half = Bytes::from(vec![0; MAILBOX_BYTES_MAX / 2]);
        let put = |batch: &Bytes| all.put(1, Some(batch.clone()));
        assert_eq!((put(&half), put(&half)), (Response::Done, Response::Done));
        assert_eq!(put(&Bytes::new()), Response::Full);
        assert_eq!((all.put(1, None), all.put(2, None)), (Response::Done, Response::NotHere));
        drop(inbox.recv().await);
        assert_eq!(put(&half), Response::Done);
        drop((inbox.recv().await, inbox.recv().await));
        let larger = Bytes::from(vec![0; MAILBOX_BYTES_MAX * 2]);
        assert_eq!(put(&larger), Response::Done, "a larger reply has all of the room");
    }
}

//! Implements RabbitMQ's direct reply-to, with which an RPC client receives replies without declaring a queue.
//!
//! The requester consumes from the pseudo-queue `amq.rabbitmq.reply-to`, which opens a [`Mailbox`], an in-memory buffer
//! for replies, on the node that it is connected to. When the requester publishes a request, that node replaces the
//! property `reply_to` with the mailbox's address. The responder publishes its reply to the default exchange with that
//! address as the routing key, and the responder's node sends the reply directly to the requester's node. The address
//! contains a random secret, so only a client that has learned the address can write to the mailbox.
//!
//! Replies are neither stored nor replicated, and are delivered at most once. A reply is lost if the requester or its
//! node is gone, and is rejected if the node's memory budget has no room for it.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt, ready};
use model::NodeId;
use node_base::memory::{Account, Charge};
use node_base::retry::Retry;
use node_cluster::PeerCallError;
use node_peer::peer::handlers::Handlers;
pub use node_peer::rpc::queues::ReplyOutcome;
use node_peer::rpc::requests::DirectReply;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc;
use wire::amqp::ShortStr;

use super::Queues;

/// The queue name that a requester consumes from, and sets as `reply_to`, to receive direct replies.
pub const PSEUDO_QUEUE: &str = "amq.rabbitmq.reply-to";
/// The prefix of the routing key of a direct reply-to response. The rest of the key identifies the waiting client, as
/// `<node id>.<secret>`.
pub const ADDRESS_PREFIX: &str = "amq.rabbitmq.reply-to.";

/// A mailbox with fewer bytes takes a response even beyond its client's part of the budget. A response cannot wait for
/// memory, and several can arrive at once.
const BURST_BYTES: usize = 64 << 10;
/// Each buffered direct reply-to response counts as at least this many bytes toward its client's limit, so that the
/// number of tiny responses is limited too.
const REPLY_BYTES: usize = 256;
/// How long a node retries sending a direct reply-to response while it has no connection to the RPC client's node.
const CONNECTED: Duration = Duration::from_secs(2);

/// The address of an RPC client that uses direct reply-to: the node that the client is connected to, and a random
/// secret that prevents other clients from guessing the address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplyAddress {
    node: NodeId,
    secret: u128,
}

impl ReplyAddress {
    /// Returns the routing key that an RPC server must use, on the default exchange, to send a response to this
    /// address.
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

/// A direct reply-to response that waits in memory for delivery to its RPC client, encoded as a batch of one record.
/// Dropping it makes room for further responses.
pub struct Reply {
    pub batch: Bytes,
    _charge: Charge,
}

/// The response buffers of this node's direct reply-to clients, indexed by the random secret in each client's reply
/// address.
#[derive(Default)]
pub(super) struct Replies(Mutex<BTreeMap<u128, Slot>>);

/// The sending end of the channel that carries direct reply-to responses to one RPC client.
struct Slot {
    replies: mpsc::UnboundedSender<Reply>,
    /// Limits the otherwise unbounded channel `replies`.
    account: Account,
}

impl Replies {
    fn slots(&self) -> MutexGuard<'_, BTreeMap<u128, Slot>> {
        self.0.lock()
    }

    /// Buffers a direct reply-to response for the local RPC client whose reply address contains `secret`. If `batch` is
    /// `None`, only checks that the client is still waiting for responses.
    pub(super) fn put(&self, secret: u128, batch: Option<Bytes>) -> ReplyOutcome {
        let slots = self.slots();
        let Some(slot) = slots.get(&secret) else { return ReplyOutcome::Gone };
        let Some(batch) = batch else { return ReplyOutcome::Taken };

        let bytes = batch.len().max(REPLY_BYTES);
        let charge = match slot.account.held() {
            0 => slot.account.try_take_lasting(bytes, true),
            1..BURST_BYTES => slot.account.try_take_lasting(bytes, false),
            _ => slot.account.try_take(bytes),
        };
        let Some(charge) = charge else { return ReplyOutcome::Full };
        match slot.replies.send(Reply { batch, _charge: charge }) {
            Ok(()) => ReplyOutcome::Taken,
            Err(_gone) => ReplyOutcome::Gone,
        }
    }
}

/// The in-memory buffer from which one RPC client receives its direct reply-to responses. After it is dropped,
/// responses to the client's address are unroutable.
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

impl Queues {
    /// Registers the handler of the direct replies that other nodes send. It keeps the order in which they arrive.
    #[doc(hidden)]
    pub fn add_handlers(&self, handlers: &mut Handlers) {
        let queues = self.clone();
        handlers.add::<DirectReply>(move |_from, DirectReply { secret, batch }| {
            ready(Ok(queues.0.replies.put(secret, batch))).boxed()
        });
    }

    /// Creates a reply address and an in-memory response buffer for an RPC client that starts to consume from
    /// `amq.rabbitmq.reply-to`. The buffer is charged to `account`, which must have no other use.
    pub fn open_mailbox(&self, account: Account) -> Mailbox {
        let (replies, inbox) = mpsc::unbounded_channel();
        let address = ReplyAddress { node: self.node_id(), secret: rand::random() };
        self.0.replies.slots().insert(address.secret, Slot { replies, account });
        Mailbox { queues: self.clone(), address, inbox }
    }

    /// Sends a direct reply-to response to the RPC client at the address `to`. If `batch` is `None`, only checks that
    /// the client is still there. Responses arrive in the order of the calls, except while the connection to the
    /// client's node is being established.
    pub fn reply(&self, to: ReplyAddress, batch: Option<Bytes>) -> BoxFuture<'static, ReplyOutcome> {
        if !self.is_alive(to.node) {
            return ready(ReplyOutcome::Gone).boxed();
        }
        if to.node == self.node_id() {
            return ready(self.0.replies.put(to.secret, batch)).boxed();
        }

        let queues = self.clone();
        let mut retry = Retry::REQUEST.within(CONNECTED);
        let request = DirectReply { secret: to.secret, batch };
        let send = move || queues.peers.start_request(to.node, request.clone());

        // Start the first attempt before returning the future, so that RPC responses are sent in the order of the calls
        // to this function, and not in the order in which the futures are polled.
        let mut answer = send();
        async move {
            loop {
                match answer.await {
                    Ok(outcome) => return outcome,
                    Err(PeerCallError::Unreachable(_)) if retry.again().await => {}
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
    use node_base::config::Limits;
    use node_base::memory::{Holder, Memory, Share};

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
        let account = Memory::new(&Limits::default()).account(Share::Responses, Holder::Connection(1));
        let half = Bytes::from(vec![0; account.part() * 2 / 5]);
        all.slots().insert(1, Slot { replies, account });
        let put = |batch: &Bytes| all.put(1, Some(batch.clone()));
        assert_eq!((put(&half), put(&half)), (ReplyOutcome::Taken, ReplyOutcome::Taken));
        assert_eq!(put(&half), ReplyOutcome::Full);
        assert_eq!((all.put(1, None), all.put(2, None)), (ReplyOutcome::Taken, ReplyOutcome::Gone));
        drop(inbox.recv().await);
        assert_eq!(put(&half), ReplyOutcome::Taken);
        drop((inbox.recv().await, inbox.recv().await));
        let larger = Bytes::from(vec![0; 16 << 20]);
        assert_eq!(put(&larger), ReplyOutcome::Taken, "an empty mailbox takes the largest reply");
    }
}

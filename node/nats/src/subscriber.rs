//! One subscription of a client, as the table of subjects reaches it.
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use node_cluster::SharedBytes;
use node_cluster::listening::WriteBuffer;
use node_queues::subjects::{PushConsumer, Receiver};
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc};
use wire::nats::Message;

/// What a connection must do for one of its subscriptions, by the client's name for it.
pub enum Event {
    /// The subscription has had its last message.
    Ended(String),
    /// With the place of the push.
    Offered(String, PushConsumer, OwnedSemaphorePermit),
    /// A push consumer cannot begin, because all places of the connection are taken.
    NoPlace,
}

pub struct Subscriber {
    pub sid: String,
    pub subject: String,
    pub group: Option<String>,
    pub takes_headers: bool,
    pub output: Arc<WriteBuffer>,
    pub events: mpsc::UnboundedSender<Event>,
    pub flows: Arc<Semaphore>,
    pub counts: Counts,
    /// The cursors whose messages are being taken for this subscription.
    pub sources: Mutex<BTreeSet<PushConsumer>>,
    /// Notified when the client has answered a request of flow control.
    pub caught_up: Notify,
}

pub struct Counts {
    delivered: AtomicUsize,
    max: AtomicUsize,
}

impl Default for Counts {
    fn default() -> Self {
        Self { delivered: AtomicUsize::new(0), max: AtomicUsize::new(usize::MAX) }
    }
}

impl Counts {
    /// Ends the subscription once it has had so many messages in all.
    pub fn end_after(&self, max: usize) {
        self.max.store(max, Ordering::SeqCst);
    }

    pub fn is_over(&self) -> bool {
        self.delivered.load(Ordering::SeqCst) >= self.max.load(Ordering::SeqCst)
    }
}

impl Receiver for Subscriber {
    fn deliver(&self, message: &Message<'_>, shared: Option<&Arc<SharedBytes>>) -> bool {
        let number = self.counts.delivered.fetch_add(1, Ordering::SeqCst) + 1;
        let max = self.counts.max.load(Ordering::SeqCst);
        if number == max {
            let _closed = self.events.send(Event::Ended(self.sid.clone()));
        }
        let message = if self.takes_headers { *message } else { Message { headers: &[], ..*message } };
        let encode = |bytes: &mut Vec<u8>| match shared {
            Some(_) => message.put_head(bytes, &self.sid),
            None => message.put(bytes, &self.sid),
        };
        number <= max && self.output.push(encode, shared)
    }

    fn offer(&self, source: &PushConsumer) {
        let mut sources = self.sources.lock();
        if sources.contains(source) {
            return;
        }
        let event = match self.flows.clone().try_acquire_owned() {
            Ok(place) => {
                sources.insert(source.clone());
                Event::Offered(self.sid.clone(), source.clone(), place)
            }
            Err(_all_taken) => Event::NoPlace,
        };
        let _closed = self.events.send(event);
    }
}

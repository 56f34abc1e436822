//! The way from a consumer to an inbox, for pulls and pushes alike: its permissions, its statuses and its heartbeats.
//! The leader knows what is pending and when it is due; a flow remembers only what its heartbeats say.
use std::borrow::Cow;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use node_cluster::access::{Permit, Read, Write};
use node_delivery::{NamedCursor, StreamError, Waiter};
use node_queues::subjects::{Recipients, ReplyInbox};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};
use wire::nats::{Headers, Message};

use super::carried::Carried;
use super::client::Client;
use super::consumer::Consumer;
use super::json;
use super::subscriber::Subscriber;

pub struct Flow<'a> {
    pub client: &'a Client,
    pub cursor: NamedCursor,
    pub inbox: ReplyInbox,
    /// The subscription that a push is for, and its number.
    pub subscriber: Option<(Arc<Subscriber>, u64)>,
    pub sent: Mutex<Sent>,
    pub carried: Mutex<Carried>,
    /// The place in a named cursor's line, which a pull keeps through an update of its consumer.
    pub waiter: OnceLock<Waiter>,
}

/// What a flow has sent last.
#[derive(Clone)]
pub struct Sent {
    pub at: Instant,
    /// The consumer's and the stream's sequence of the last message; a pull does not know them at first.
    pub sequences: Option<(u64, i64)>,
    /// The request of flow control that the flow waits for.
    pub stalled_by: Option<String>,
    /// Set by [`Flow::give_up`].
    has_given_up: bool,
}

impl Sent {
    pub fn now(sequences: Option<(u64, i64)>) -> Mutex<Self> {
        Mutex::new(Self { at: Instant::now(), sequences, stalled_by: None, has_given_up: false })
    }
}

impl Flow<'_> {
    /// Asked before each take, since a message that cannot be sent costs two commits.
    pub fn permit(&self, consumer: &Consumer) -> Result<Permit<Read, NamedCursor>, StreamError> {
        self.client.session.authorize_key(Write, Some(self.inbox.subject()))?;
        if self.subscriber.is_some() {
            self.client.session.authorize_key(Read, Some(self.inbox.subject()))?;
        }
        Ok(self.client.session.authorize_consumer(Read, &self.cursor, consumer.ephemeral.as_ref())?)
    }

    pub fn stream_name(&self) -> Cow<'_, str> {
        self.client.session.name_of(&self.cursor.stream)
    }

    pub fn is_wanted(&self) -> bool {
        let is_subscribed = match &self.subscriber {
            Some((subscriber, _)) => !subscriber.counts.is_over() && !self.has_given_up(),
            None => self.client.session.is_heard(self.inbox.subject()),
        };
        is_subscribed && *self.client.is_here.borrow()
    }

    /// Ends once the client has gone, or has ended the subscription that gets the messages.
    pub async fn unwanted(&self) {
        let mut changes = self.client.is_here.subscribe();
        while self.is_wanted() {
            let _the_client_has_the_sender = changes.changed().await;
        }
    }

    /// Ends a push whose client has stopped reading. The other subscribers still receive the rest of the current page.
    pub fn give_up(&self) {
        self.sent.lock().has_given_up = true;
        self.client.is_here.send_modify(|_| {});
    }

    pub fn has_given_up(&self) -> bool {
        self.sent.lock().has_given_up
    }

    /// Returns once [`Self::give_up`] has been called.
    pub async fn given_up(&self) {
        let mut changes = self.client.is_here.subscribe();
        while !self.has_given_up() {
            let _the_client_has_the_sender = changes.changed().await;
        }
    }

    /// Returns whether anybody has got the message. A pull sends it to `of_pull`.
    pub fn send(&self, message: Message<'_>, of_pull: Recipients<'_>) -> bool {
        self.sent.lock().at = Instant::now();
        let recipients = match &self.subscriber {
            Some((subscriber, id)) => Recipients::Pushed { id: *id, group: subscriber.group.as_deref() },
            None => of_pull,
        };
        self.client.session.send(&self.inbox, message, recipients)
    }

    pub fn send_status(&self, status: Headers, reply: &str) {
        let headers = status.build();
        self.send(Message { subject: self.inbox.subject(), reply, headers: &headers, payload: &[] }, Recipients::All);
    }

    /// Sends a heartbeat whenever nothing was sent for `nanos`, during elections too. Never returns.
    pub async fn beat(&self, nanos: i64) {
        let Some(every) = json::ms(nanos).map(|ms| Duration::from_millis(ms.unsigned_abs())) else {
            return std::future::pending().await;
        };
        loop {
            let Sent { at, sequences, stalled_by, .. } = self.sent.lock().clone();
            if at.elapsed() < every {
                sleep_until(at + every).await;
                continue;
            }

            let mut status = Headers::status("100 Idle Heartbeat");
            if let Some((of_consumer, of_stream)) = sequences {
                status = status.with("Nats-Last-Consumer", of_consumer.to_string());
                status = status.with("Nats-Last-Stream", of_stream.to_string());
            }
            if let Some(request) = stalled_by {
                status = status.with("Nats-Consumer-Stalled", request);
            }
            self.send_status(status, "");
        }
    }
}

//! Takes a consumer's messages and sends them to an inbox, for pulls and pushes alike. The cursor's leader knows what
//! is pending and when it is due; a flow remembers only what its heartbeats say.
//! Invariant: a message waits at the leader while the client is behind, and one that reaches nobody is given back.
use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use model::stream::{LeaseVerdict, Receipt};
use node_core::access::{Permit, Read, Write};
use node_core::cursors::{ByteLimit, Delivery, Handover, KnownReader, LinePlace, NamedCursor, ReadWatermark, SpentMessages, StreamEntry, StreamError, TakeRequest};
use node_core::subjects::{Receiver, Recipients, ReplyInbox};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};
use wire::nats::{Headers, Message};

use super::carried::Carried;
use super::client::Client;
use super::consumer::{AckPolicy, Consumer};
use super::headers::headers_of;
use super::receipt::ReplySubjects;
use super::subscriber::Subscriber;
use super::{info, json};

/// The most bytes of one take.
const TAKE_BYTES: usize = 1 << 20;
/// A burst ends after so many bytes, which fit many times between a client's free space and its cut-off.
const BURST_BYTES: usize = 16 << 10;

pub struct Flow<'a> {
    pub client: &'a Client,
    pub cursor: NamedCursor,
    pub inbox: ReplyInbox,
    /// The subscription that a push is for, and its number.
    pub subscriber: Option<(Arc<Subscriber>, u64)>,
    pub sent: Mutex<Sent>,
    pub carried: Mutex<Carried>,
}

/// What a flow has sent last.
#[derive(Clone)]
pub struct Sent {
    pub at: Instant,
    /// The consumer's and the stream's sequence of the last message; a pull does not know them at first.
    pub sequences: Option<(u64, i64)>,
    /// The request of flow control that the flow waits for.
    pub stalled_by: Option<String>,
}

/// The result of one take.
pub struct Round {
    pub messages: usize,
    pub bytes: usize,
    /// Set if a further take would find nothing, until the cursor has news.
    pub drained: Option<ReadWatermark>,
}

/// Messages that are sent in a row, after one wait for space, one reading of the clock and one look for their receiver.
struct Burst {
    replies: ReplySubjects,
    /// Without a sole receiver, each message is routed, and is a burst of its own.
    receiver: Option<Arc<dyn Receiver>>,
    bytes: usize,
}

impl Sent {
    pub fn now(sequences: Option<(u64, i64)>) -> Mutex<Self> {
        Mutex::new(Self { at: Instant::now(), sequences, stalled_by: None })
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
            Some((subscriber, _)) => !subscriber.counts.is_over(),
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

    /// Waits until the place has a turn, or the flow is not wanted. Cancel safe.
    pub async fn news(&self, consumer: &Consumer, place: &LinePlace, seen: ReadWatermark) -> Result<(), StreamError> {
        let permit = self.permit(consumer)?;
        let news = async {
            let Some(reader) = &consumer.reader else { return self.client.cursors().wait_unread(&permit, seen).await };
            self.client.cursors().wait_reader(&permit, reader).await;
            Ok(())
        };
        tokio::select! {
            biased;
            () = self.unwanted() => Ok(()),
            forbidden = self.client.session.access().revoked(|| self.permit(consumer).map(drop)) => Err(forbidden),
            news = news => news,
        }
    }

    /// Returns whether anybody has got the message. A pull sends it to `of_pull`.
    fn send(&self, message: Message<'_>, of_pull: Recipients<'_>) -> bool {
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
            let Sent { at, sequences, stalled_by } = self.sent.lock().clone();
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

    /// Takes and sends up to `count` messages, within `bytes_max` if that is set. A flow that will wait for
    /// more has a place.
    pub async fn round(
        &self,
        consumer: &Consumer,
        count: usize,
        bytes_max: Option<usize>,
        place: Option<&LinePlace>,
    ) -> Result<Round, StreamError> {
        let client = self.client;
        client.output.wait_for_space().await;
        let turn = client.turns.acquire().await;
        let (budget, granted) = client.shared.budget.fetch(TAKE_BYTES).await;

        let strict = bytes_max.filter(|max| *max <= granted);
        let overhead = ByteLimit::DELIVERY_BYTES + self.stream_name().len() + self.cursor.name.len();
        let fit = ByteLimit { bytes: strict.unwrap_or(granted), overhead, is_strict: strict.is_some() };
        let take = TakeRequest { consumer: info::node_name(client.shared.node_id()), count };
        let permit = self.permit(consumer)?;
        if let Some(reader) = &consumer.reader {
            return Box::pin(self.read(consumer, &permit, reader, take, fit)).await;
        }
        let mut handover = self.handover(consumer);
        let mut in_order = client.order.begin(self.cursor.stream.group(), &self.cursor.name);
        let (page, leased) = client.cursors().pull(&permit, take, fit, consumer.digest, place, &handover).await?;
        let taken = page.entries.len();
        if let Some((first, last)) = leased.deliveries.first().zip(leased.deliveries.last()) {
            in_order.wait(first.sequence..=last.sequence).await;
        }

        // Carried acknowledgements may free messages that only the next plan sees, as with order by key.
        let is_drained = !self.carried.lock().note_committed() && page.left == 0;
        let mut round = Round { messages: 0, bytes: 0, drained: is_drained.then_some(page.seen) };
        let mut unread = leased.unread + leased.deliveries.iter().filter(|it| it.count == 1).count() as u64;
        let mut receipts = Vec::new();
        let mut burst = self.burst();
        for (entry, delivery) in page.entries.into_iter().zip(leased.deliveries) {
            unread -= u64::from(delivery.count == 1);
            let Some(bytes) = self.deliver(&mut burst, consumer, &entry, delivery, unread).await else { break };
            let offset = entry.position.offset;
            handover.note_sent(offset);
            round.messages += 1;
            round.bytes += bytes;
            if consumer.config.acks.ack_policy == AckPolicy::None {
                receipts.push(Receipt { offset, deliveries: delivery.count, verdict: LeaseVerdict::Accept });
            }
        }
        if round.messages == taken {
            handover.note_all_sent();
        }
        drop((handover, in_order, turn, budget));

        if consumer.yields_name {
            // A durable consumer may have replaced this one while the client was behind.
            Box::pin(client.cursors().settle_generation(&permit, consumer.generation, &receipts)).await?;
        } else if !receipts.is_empty() {
            client.cursors().settle_leases(&permit, &receipts).await?;
        }
        if !leased.dead.is_empty() {
            let delivery_limit = json::limit(consumer.config.acks.max_deliver).unwrap_or(0);
            client
                .session
                .advise(SpentMessages { cursor: self.cursor.clone(), offsets: leased.dead, delivery_limit })
                .await;
        }
        if round.messages < taken {
            return Err(unheard());
        }
        Ok(round)
    }

    /// The round of a reader, which has nothing to settle.
    async fn read(
        &self,
        consumer: &Consumer,
        permit: &Permit<Read, NamedCursor>,
        reader: &KnownReader,
        take: TakeRequest,
        fit: ByteLimit,
    ) -> Result<Round, StreamError> {
        let (page, leased, pull) = self.client.cursors().pull_reader(permit, reader, take, fit).await?;
        let mut round = Round { messages: 0, bytes: 0, drained: (page.left == 0).then_some(page.seen) };
        for (entry, delivery) in page.entries.iter().zip(leased.deliveries) {
            round.messages += 1;
            let unread = leased.unread + (page.entries.len() - round.messages) as u64;
            self.client.output.wait_for_space().await;
            let bytes = self.deliver(consumer, entry, delivery, unread);
            round.bytes += bytes.ok_or_else(unheard)?;
            pull.note_sent(entry.position.offset, delivery);
        }
        Ok(round)
    }

    /// Carries the pull's acknowledgements, unless an ephemeral consumer has taken their consumer's name.
    fn handover(&self, consumer: &Consumer) -> Handover {
        let mut carried = self.carried.lock();
        if consumer.ephemeral.is_some() {
            *carried = Carried::default();
        }
        let mut handover = self.client.cursors().handover();
        handover.carry(carried.receipts.clone());
        handover
    }

    /// For the messages of one page.
    fn burst(&self) -> Burst {
        Burst { replies: ReplySubjects::new(&self.stream_name(), &self.cursor.name), receiver: None, bytes: 0 }
    }

    /// Waits while the client is behind. Returns the size of the message, if anybody has got it.
    async fn deliver(
        &self,
        burst: &mut Burst,
        consumer: &Consumer,
        entry: &StreamEntry,
        delivery: Delivery,
        unread: u64,
    ) -> Option<usize> {
        if burst.receiver.is_none() || burst.bytes >= BURST_BYTES {
            self.client.output.wait_for_space().await;
            self.sent.lock().at = Instant::now();
            burst.receiver = self.client.session.sole_receiver(&self.inbox, self.cursor.stream.name());
            burst.bytes = 0;
        }

        let value = entry.record.value.as_deref().unwrap_or_default();
        let subject = entry.subject(self.cursor.stream.name());
        let headers = headers_of(entry, &subject, &[]);
        let (headers, payload) = match consumer.config.headers_only {
            true => (headers.with("Nats-Msg-Size", value.len().to_string()), &[][..]),
            false => (headers, value),
        };
        let message = Message {
            subject: &subject,
            reply: burst.replies.of(entry, delivery, unread),
            headers: &headers.build(),
            payload,
        };

        self.sent.lock().sequences = Some((delivery.sequence, entry.position.offset + 1));
        burst.bytes += message.bytes();
        let is_received = match &burst.receiver {
            Some(receiver) => receiver.deliver(&message),
            None => self.send(message, Recipients::ReadersOf(self.cursor.stream.name())),
        };
        is_received.then(|| message.bytes())
    }
}

/// Ends a flow whose messages reach nobody, since a further take would get the same ones.
fn unheard() -> StreamError {
    StreamError::Limit("no subscriber takes the messages".to_owned())
}

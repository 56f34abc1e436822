//! Sends the messages of one page to a flow's inbox, in bursts. A burst needs one wait for space, one reading of the
//! clock and one look for its receiver. Invariant: nothing is awaited within a burst, so that look stays fresh.
use std::sync::Arc;

use node_cluster::access::Rate;
use node_delivery::{DeliveryNumbers, Leased, Page, StreamEntry, StreamError};
use node_queues::subjects::{Receiver, Recipients};
use tokio::time::Instant;
use wire::nats::Message;

use super::consumer::Consumer;
use super::flow::Flow;
use super::headers::headers_of;
use super::receipt::ReplySubjects;

/// A burst ends after so many bytes, which are fewer than the smallest backlog that gets a client cut off.
const BURST_BYTES: usize = 16 << 10;

pub struct PageSender<'a> {
    flow: &'a Flow<'a>,
    is_headers_only: bool,
    replies: ReplySubjects,
    /// Without a sole receiver, each message of the burst is routed.
    receiver: Option<Arc<dyn Receiver>>,
    /// The messages that are sent, and their bytes.
    pub messages: usize,
    pub bytes: usize,
}

impl<'a> PageSender<'a> {
    pub fn new(flow: &'a Flow<'a>, consumer: &Consumer) -> Self {
        let replies = ReplySubjects::new(&flow.stream_name(), &flow.cursor.name);
        let is_headers_only = consumer.config.headers_only;
        Self { flow, is_headers_only, replies, receiver: None, messages: 0, bytes: 0 }
    }

    /// Waits while the client is behind. `note_sent` gets the offset of each message that is sent. Fails at the first
    /// message that reaches nobody, since a further take would get the same one.
    pub async fn send(
        &mut self,
        page: &Page,
        leased: &Leased,
        mut note_sent: impl FnMut(i64, DeliveryNumbers),
    ) -> Result<(), StreamError> {
        let flow = self.flow;
        let mut unread = leased.unread + leased.deliveries.iter().filter(|it| it.count == 1).count() as u64;
        let mut burst_end = 0;
        for (entry, delivery) in page.entries.iter().zip(&leased.deliveries) {
            if self.bytes >= burst_end {
                tokio::select! {
                    biased;
                    () = flow.client.output.wait_for_space() => {}
                    () = flow.given_up() => {}
                }
                flow.sent.lock().at = Instant::now();
                self.receiver = flow.client.session.sole_receiver(&flow.inbox, flow.cursor.stream.name());
                burst_end = self.bytes + BURST_BYTES;
            }

            unread -= u64::from(delivery.count == 1);
            self.send_one(entry, *delivery, unread)?;
            note_sent(entry.position.offset, *delivery);
            if self.bytes >= burst_end {
                flow.client.output.note_paced();
            }
        }
        Ok(())
    }

    fn send_one(&mut self, entry: &StreamEntry, delivery: DeliveryNumbers, unread: u64) -> Result<(), StreamError> {
        let flow = self.flow;
        let value = entry.record.value.as_deref().unwrap_or_default();
        let subject = entry.subject(flow.cursor.stream.name());
        let headers = headers_of(entry, &subject, &[]);
        let (headers, payload) = match self.is_headers_only {
            true => (headers.with("Nats-Msg-Size", value.len().to_string()), &[][..]),
            false => (headers, value),
        };
        let reply = self.replies.of(entry, delivery, unread);
        let message = Message { subject: &subject, reply, headers: &headers.build(), payload };

        let is_received = match &self.receiver {
            Some(receiver) => receiver.deliver(&message, None),
            None => flow.send(message, Recipients::ReadersOf(flow.cursor.stream.name())),
        };
        if !is_received {
            return Err(StreamError::Limit("no subscriber is receiving the consumer's messages".to_owned()));
        }

        flow.sent.lock().sequences = Some((delivery.sequence, entry.position.offset + 1));
        flow.client.quota.throttle.spend(Rate::Consume, message.bytes());
        self.messages += 1;
        self.bytes += message.bytes();
        Ok(())
    }
}

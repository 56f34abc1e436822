//! Direct reply-to: a requester consumes from a pseudo-queue, and its requests carry its address. Messages to that
//! address bypass all queues and arrive at most once, while its channel is open.

use node_base::message::{Content, envelope, record};
use node_cluster::access::Rate;
use node_queues::replies::{ADDRESS_PREFIX, Mailbox, PSEUDO_QUEUE, Reply, ReplyAddress, ReplyOutcome};
use wire::amqp::ShortStr;
use wire::amqp::method::{basic, queue};

use super::Channel;
use crate::failure::{Result, failure};
use crate::output::{self, Output};

/// The consumer of a channel's replies.
pub(super) struct Replies {
    pub tag: ShortStr,
    pub mailbox: Mailbox,
}

/// Whether the name is the pseudo-queue or a reply address.
pub(super) fn is_meant(name: &ShortStr) -> bool {
    **name == *PSEUDO_QUEUE.as_bytes() || name.starts_with(ADDRESS_PREFIX.as_bytes())
}

/// Waits for room in the output, then for the next reply. Cancel safe.
pub(super) async fn next(replies: &mut Option<Replies>, output: &Output) -> Reply {
    let Some(replies) = replies else { return std::future::pending().await };
    output.room_for_deliveries().await;
    output.room_in_budget().await;
    match replies.mailbox.inbox.recv().await {
        Some(reply) => reply,
        None => std::future::pending().await,
    }
}

impl Channel {
    pub(super) fn consume_replies(&mut self, tag: ShortStr, no_ack: bool, no_wait: bool) -> Result<()> {
        if !no_ack {
            return Err(failure!(PreconditionFailed, "reply consumer cannot acknowledge"));
        }
        if self.replies.is_some() {
            return Err(failure!(PreconditionFailed, "reply consumer already set"));
        }
        self.answer(basic::ConsumeOk { consumer_tag: tag.clone() }, no_wait);
        let mailbox = self.session.handles().queues.open_mailbox(self.session.output.account.sibling());
        self.replies = Some(Replies { tag, mailbox });
        Ok(())
    }

    /// Declares nothing: only checks that the requester's mailbox exists.
    pub(super) async fn declare_replies(&mut self, declare: &queue::Declare) -> Result<()> {
        let name = declare.queue.clone();
        let is_there = match ReplyAddress::in_routing_key(&name) {
            Some(address) => self.session.handles().queues.reply(address, None).await == ReplyOutcome::Taken,
            None => *name == *PSEUDO_QUEUE.as_bytes(),
        };
        if !is_there {
            let vhost = &self.session.vhost;
            return Err(failure!(NotFound, "no queue '{}' in vhost '{vhost}'", name.to_string_lossy()));
        }
        self.answer(queue::DeclareOk { queue: name, message_count: 0, consumer_count: 1 }, declare.no_wait);
        Ok(())
    }

    pub(super) fn deliver_reply(&mut self, reply: &Reply) {
        let Some(replies) = &self.replies else { return };
        let Some(record) = record(&reply.batch, 0) else { return };
        let content = envelope::for_amqp(&record, PSEUDO_QUEUE, None, self.session.frame_limit(&reply.batch));
        let consumer_tag = replies.tag.clone();
        let delivery_tag = self.unacked.next_tag();
        let Content { exchange, routing_key, properties, body, .. } = content;
        let deliver = basic::Deliver { consumer_tag, delivery_tag, redelivered: false, exchange, routing_key };
        let whole = output::Content { properties: &properties, body: &body };
        let bytes = self.session.output.put_content(self.number, deliver, &whole);
        // A reply is charged and never waits, since a full mailbox would reject the next.
        self.session.throttle.spend(Rate::Consume, bytes);
    }
}

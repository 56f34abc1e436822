//! basic.publish: hands a message to `Queues`, and turns the outcome into a confirm or a return.
//! Invariant: an unroutable mandatory message is returned before it is confirmed.

use futures::future::FutureExt;
use node_base::message::Content;
use node_cluster::listening::RequestPermit;
use node_queues::publication::{InvalidMessage, NotConfirmed, Publication, PublishOutcome, PublishRequest, Routing};
use tokio::time::Instant;
use wire::amqp::method::basic;
use wire::amqp::{ReplyCode, ShortStr};

use super::confirms::Sent;
use super::{Channel, Mode, text};
use crate::failure::{Failure, Result, failure};
use crate::{assembly, output};

/// A checked message that is not sent yet.
pub(super) struct Publishing {
    publication: Publication,
    terms: Terms,
}

/// What the channel needs to answer for a message.
struct Terms {
    /// Its sequence number in confirm mode.
    number: Option<u64>,
    bytes: usize,
    mandatory: bool,
    held: RequestPermit,
}

impl Publishing {
    /// The approximate size in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.terms.bytes
    }
}

impl Channel {
    pub(super) async fn publish(&mut self, publish: basic::Publish, content: Option<assembly::Content>) -> Result<()> {
        let received = content.as_ref().map_or_else(Instant::now, |content| content.received);
        let Some(Publishing { publication, terms }) = self.admit(publish, content)? else { return Ok(()) };
        self.send(publication.route_as_of(received).await?, terms);
        Ok(())
    }

    /// For a channel that has ended, and so can wait for nothing.
    pub(super) fn publish_at_once(
        &mut self,
        publish: basic::Publish,
        content: Option<assembly::Content>,
    ) -> Result<()> {
        let Some(Publishing { publication, terms }) = self.admit(publish, content)? else { return Ok(()) };
        self.send(publication.route_at_once()?, terms);
        Ok(())
    }

    /// Checks the message. `None` if a transaction keeps it.
    fn admit(&mut self, publish: basic::Publish, content: Option<assembly::Content>) -> Result<Option<Publishing>> {
        let content = content.ok_or_else(|| failure!(UnexpectedFrame, "basic.publish has no content"))?;
        let basic::Publish { exchange, routing_key, mandatory, immediate, .. } = publish;
        if immediate {
            return Err(failure!(NotImplemented, "immediate=true"));
        }
        text(&exchange)?;

        let request = PublishRequest {
            vhost: self.session.vhost.clone(),
            caller: self.session.caller.clone(),
            exchange,
            routing_key,
            properties: content.properties,
            body: content.body,
            body_bytes: content.body_bytes,
            mailbox: self.replies.as_ref().map(|replies| replies.mailbox.address),
            unconfirmed: !matches!(self.mode, Mode::Confirming),
            allows_duplicate: matches!(self.mode, Mode::Plain),
        };
        let publication = self.session.handles().queues.admit(request)?;
        let number = matches!(self.mode, Mode::Confirming).then(|| self.confirms.number());
        let terms = Terms { number, bytes: publication.bytes(), mandatory, held: content.held };
        let publishing = Publishing { publication, terms };

        let Mode::Transacting(transaction) = &mut self.mode else { return Ok(Some(publishing)) };
        transaction.publish(publishing, self.session.handles().config()).map(|()| None)
    }

    /// Sends none unless all can be routed, are allowed, and are within their disk quotas.
    pub(super) async fn route_and_send(&mut self, all: Vec<Publishing>) -> Result<()> {
        // A transaction is routed by the bindings at its commit.
        let committed = Instant::now();
        let mut routed = Vec::with_capacity(all.len());
        for Publishing { publication, terms } in all {
            let routing = publication.route_as_of(committed).await?;
            routing.check_disk_quotas().map_err(|reached| failure!(PreconditionFailed, "{reached}"))?;
            routed.push((routing, terms));
        }
        routed.into_iter().for_each(|(routing, terms)| self.send(routing, terms));
        Ok(())
    }

    /// Sends the message to its queues and reply mailboxes.
    fn send(&mut self, routing: Routing, Terms { number, bytes, mut mandatory, held }: Terms) {
        // The return leaves at once, because the channel's next command may close it.
        if mandatory && let Some(content) = routing.unroutable() {
            self.give_back(content);
            mandatory = false;
        }

        let since = Instant::now();
        let sent = routing.send().map(move |outcome| {
            drop(held);
            let is_safe = outcome.is_ok();
            let is_full = outcome.as_ref().is_err_and(NotConfirmed::is_full);
            let returned = match outcome {
                Ok(PublishOutcome::Unroutable(content)) if mandatory => Some(*content),
                _ => None,
            };
            Sent { number, bytes, since, is_safe, is_full, returned }
        });
        self.confirms.push(bytes, sent.boxed());
    }

    pub(super) fn give_back(&self, content: &Content) {
        let code = ReplyCode::NoRoute;
        let reply_code = code.code();
        let reply_text = ShortStr::shortened(code.name());
        let exchange = content.exchange.clone();
        let routing_key = content.routing_key.clone();
        let returned = basic::Return { reply_code, reply_text, exchange, routing_key };
        let whole = output::Content { properties: &content.properties, body: &content.body };
        self.session.output.put_content(self.number, returned, &whole);
    }
}

impl From<InvalidMessage> for Failure {
    fn from(error: InvalidMessage) -> Self {
        Self::new(error.reply_code(), error.to_string())
    }
}

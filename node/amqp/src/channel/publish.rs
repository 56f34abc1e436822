//! basic.publish: hands a message to `Queues`, and turns the outcome into a confirm or a return.
//! Invariant: an unroutable mandatory message is returned before it is confirmed.

use node_base::message::Content;
use node_queues::publication::{InvalidMessage, Publication, PublishRequest, Routing};
use tokio::time::Instant;
use wire::amqp::method::basic;
use wire::amqp::{ReplyCode, ShortStr};

use super::confirms::{Sent, Terms};
use super::{Channel, Mode, text};
use crate::failure::{Failure, Result, failure};
use crate::{assembly, output};

/// A checked message that is not sent yet.
pub(super) struct Publishing {
    publication: Publication,
    terms: Terms,
}

impl Publishing {
    /// The approximate size in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.publication.bytes()
    }
}

impl Channel {
    pub(super) async fn publish(&mut self, publish: basic::Publish, content: Option<assembly::Content>) -> Result<()> {
        let Some(Publishing { publication, terms }) = self.admit(publish, content)? else { return Ok(()) };
        let routing = publication.route_as_of(terms.received).await?;
        self.send(routing, terms);
        self.confirms.send_ready();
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

    /// Checks the message. `None` if a transaction keeps it, or if the connection has rejected it.
    fn admit(&mut self, publish: basic::Publish, content: Option<assembly::Content>) -> Result<Option<Publishing>> {
        let content = content.ok_or_else(|| failure!(UnexpectedFrame, "basic.publish has no content"))?;
        let basic::Publish { exchange, routing_key, mandatory, immediate, .. } = publish;
        if immediate {
            return Err(failure!(NotImplemented, "immediate=true"));
        }
        text(&exchange)?;
        if content.is_rejected {
            let number = matches!(self.mode, Mode::Confirming).then(|| self.confirms.number());
            let since = content.received;
            self.confirm(vec![Sent { number, bytes: 0, since, is_safe: false, is_full: false, returned: None }]);
            return Ok(None);
        }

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
        let terms = Terms { number, mandatory, held: content.held, received: content.received };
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
            routed.push((routing, Terms { received: committed, ..terms }));
        }
        routed.into_iter().for_each(|(routing, terms)| self.send(routing, terms));
        Ok(())
    }

    /// Queues the message for its queues and reply mailboxes.
    fn send(&mut self, routing: Routing, mut terms: Terms) {
        // The return leaves at once, because the channel's next command may close it.
        if terms.mandatory
            && let Some(content) = routing.unroutable()
        {
            self.give_back(content);
            terms.mandatory = false;
        }
        self.confirms.push(routing, terms);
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

//! basic.publish: validates a message, routes it and sends it to its queues. Invariant: an unroutable mandatory message
//! is returned before it is confirmed.

use std::collections::BTreeSet;

use futures::future::{FutureExt, join, join_all};
use tokio::time::Instant;
use wire::amqp::method::basic;
use wire::amqp::{ReplyCode, ShortStr};

use super::confirms::Sent;
use super::{Channel, Mode, replies, text};
use crate::amqp::assembly::{self, BODY_BYTES_MAX};
use crate::amqp::failure::{Failure, Result, failure};
use crate::amqp::outbox;
use crate::base::message::Content;
use crate::base::trace::Operation;
use crate::listening::Taken;
use crate::queues::PublishError;
use crate::queues::publication::{Publication, Unpublishable};
use crate::queues::replies::Replied;

/// A validated message that is not sent yet.
pub(super) struct Publishing {
    publication: Publication,
    mandatory: bool,
    held: Taken,
}

impl Publishing {
    /// The approximate size in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.publication.bytes()
    }
}

impl Channel {
    pub(super) fn publish(&mut self, publish: &basic::Publish, content: Option<assembly::Content>) -> Result<()> {
        let content = content.ok_or_else(|| failure!(UnexpectedFrame, "a message without content"))?;
        let publication = self.check(publish, content)?;
        let number = match &mut self.mode {
            Mode::Transacting(transaction) => return transaction.publish(publication),
            Mode::Confirming => Some(self.confirms.number()),
            Mode::Plain => None,
        };
        self.send(publication, number)
    }

    fn check(&self, publish: &basic::Publish, content: assembly::Content) -> Result<Publishing> {
        let assembly::Content { properties: raw, body_bytes, body, held } = content;
        if body_bytes > BODY_BYTES_MAX {
            let text = format!("message size {body_bytes} is larger than configured max size {BODY_BYTES_MAX}");
            return Err(failure!(PreconditionFailed, "{text}"));
        }
        if publish.immediate {
            return Err(failure!(NotImplemented, "immediate=true"));
        }
        self.check_exchange(text(&publish.exchange)?)?;
        text(&publish.routing_key)?;
        let mut properties = raw.read();
        if let Some(user) = properties.user_id.as_ref().filter(|user| ***user != *self.session.user.as_bytes()) {
            let claimed = user.to_string_lossy();
            let actual = &self.session.user;
            return Err(failure!(
                PreconditionFailed,
                "user_id property set to '{claimed}' but authenticated user was '{actual}'"
            ));
        }
        let raw = if self.ask_for_reply(&mut properties)? { properties.to_raw() } else { raw };
        let publication =
            Publication::new(publish.exchange.clone(), publish.routing_key.clone(), raw, properties, body)
                .map_err(unpublishable)?;
        Ok(Publishing { publication, mandatory: publish.mandatory, held })
    }

    fn check_exchange(&self, name: &str) -> Result<()> {
        let vhost = &self.session.vhost;
        if name.is_empty() {
            return Ok(());
        }
        match self.session.rooms().queues.exchange(vhost, name) {
            None => Err(failure!(NotFound, "no exchange '{name}' in vhost '{vhost}'")),
            Some(exchange) if exchange.spec.internal => {
                Err(failure!(AccessRefused, "cannot publish to internal exchange '{name}' in vhost '{vhost}'"))
            }
            Some(_) => Ok(()),
        }
    }

    /// Sends the message to its queues and reply mailboxes. `number` is its sequence number in confirm mode.
    pub(super) fn send(&mut self, publishing: Publishing, number: Option<u64>) -> Result<()> {
        let Publishing { publication, mandatory, held } = publishing;
        let copies = self.session.rooms().queues.copies(&self.session.vhost, &publication, number.is_none());
        let copies = copies.map_err(unpublishable)?;
        let addresses: BTreeSet<_> = match publication.content.exchange.is_empty() {
            true => publication.keys.iter().filter_map(replies::address).collect(),
            false => BTreeSet::new(),
        };
        let since = Instant::now();
        let bytes = publication.bytes();
        let rooms = self.session.rooms();
        let metrics = self.session.shared.metrics.clone();
        if copies.is_empty() && addresses.is_empty() {
            metrics.queues.unroutable.inc();
            if mandatory {
                self.give_back(&publication.content);
            }
            let sent = async move { Sent { number, bytes, since, is_safe: true, returned: None } };
            self.confirms.push(bytes, sent.boxed());
            return Ok(());
        }
        let reply = (!addresses.is_empty()).then(|| publication.content.to_batch(rooms.clock().wall_ms()));
        let reply = reply.transpose().map_err(|error| unpublishable(error.into()))?;
        let traced: Vec<_> =
            copies.iter().map(|(queue, _)| rooms.traced(queue, || publication.properties().clone())).collect();
        let returnable = (mandatory && copies.is_empty()).then_some(publication.content);
        let sending = join_all(copies.into_iter().map(|(queue, message)| rooms.queues.publish(&queue, message)));
        let replying = join_all(addresses.iter().map(|address| rooms.queues.reply(*address, reply.clone())));
        let rooms = rooms.clone();
        let sent = async move {
            let (sent, replied) = join(sending, replying).await;
            drop(held);
            for (traced, sent) in traced.into_iter().zip(&sent) {
                let Some(traced) = traced else { continue };
                let result = sent.as_ref().err().map_or("ok".to_owned(), ToString::to_string);
                traced.log(Operation { op: "publish", offset: None, result: &result });
            }
            // As in RabbitMQ, a message is confirmed if its queue was deleted meanwhile.
            let is_done = |sent: &std::result::Result<_, _>| matches!(sent, Ok(()) | Err(PublishError::NotFound));
            let is_safe = sent.iter().all(is_done) && !replied.contains(&Replied::Full);
            if let Some(Err(why)) = sent.iter().find(|sent| !is_done(sent)) {
                rooms.cluster.log_nack(why);
            }
            let is_unroutable = sent.is_empty() && replied.iter().all(|replied| *replied == Replied::Gone);
            if is_unroutable {
                metrics.queues.unroutable.inc();
            }
            Sent { number, bytes, since, is_safe, returned: returnable.filter(|_| is_unroutable) }
        };
        self.confirms.push(bytes, sent.boxed());
        Ok(())
    }

    pub(super) fn give_back(&self, content: &Content) {
        let code = ReplyCode::NoRoute;
        let reply_code = code.code();
        let reply_text = ShortStr::shortened(code.name());
        let exchange = content.exchange.clone();
        let routing_key = content.routing_key.clone();
        let returned = basic::Return { reply_code, reply_text, exchange, routing_key };
        let whole = outbox::Content { properties: &content.properties, body: &content.body };
        self.session.outbox.put_content(self.number, returned, &whole);
    }
}

fn unpublishable(error: Unpublishable) -> Failure {
    match error {
        Unpublishable::NoExchange(..) => failure!(NotFound, "{error}"),
        _ => failure!(PreconditionFailed, "{error}"),
    }
}

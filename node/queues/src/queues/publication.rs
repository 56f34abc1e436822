//! Publishes a message to an exchange. Every protocol and API that publishes through exchanges uses this module, so
//! that all of them apply the same checks.
//!
//! A publish has three steps. Each step consumes the result of the previous one, so a caller cannot skip a check:
//!
//! 1. [`Queues::admit`] validates the message, its exchange and its publisher, and returns a [`Publication`]. An AMQP
//!    transaction holds its messages in this form until it commits.
//! 2. [`Publication::route`] (in `routing`) finds the queues and direct reply-to clients that receive the message, and
//!    returns a [`Routing`]. A dry run stops here.
//! 3. [`Routing::send`] sends a copy to each receiver, and waits for their confirmations.
//!
//! If one of the first two steps fails, no queue has received the message ([`InvalidMessage`]). If the last step fails,
//! some queues may have stored it ([`NotConfirmed`]), so a retry can create duplicates.
//!
//! `delay` handles the header `x-delay`, `keys` chooses the deduplication key, and `envelope` checks the queues before
//! a message's body is read. This module must not depend on the connections of any protocol, or on the console.
mod delay;
mod envelope;
mod keys;
mod routing;

use std::sync::Arc;

use bytes::Bytes;
use model::controller::security::Resource;
use model::limits::QUEUE_MS_MAX;
use node_base::message::{Content, keys_in};
use node_cluster::access::{Caller, Forbidden, Principal, Write};
use wire::amqp::{Properties, RawProperties, ReplyCode, ShortStr, TableBuilder, Value};
use wire::kafka::batch::BatchError;

use super::Queues;
use super::headers::MessageHeaders;
use super::replies::{PSEUDO_QUEUE, ReplyAddress};

pub use envelope::PublishEnvelope;
pub use routing::{NotConfirmed, PublishOutcome, Routing};

/// The maximum size of a message body. It equals RabbitMQ's default for `max_message_size`.
pub const BODY_BYTES_MAX: u64 = 16 << 20;

/// A message to publish, before validation: its exchange, routing key, properties and body, and the client that sent
/// it.
pub struct PublishRequest {
    pub vhost: Arc<str>,
    pub caller: Arc<Caller>,
    /// The name of the exchange, which is empty for the default exchange.
    pub exchange: ShortStr,
    pub routing_key: ShortStr,
    pub properties: RawProperties,
    /// The message body. It may be left empty if its announced size exceeds the limit, so that a protocol need not
    /// buffer a message that will be rejected.
    pub body: Bytes,
    pub body_bytes: u64,
    /// The address at which the publisher receives replies through RabbitMQ's direct reply-to, if it uses that feature.
    pub mailbox: Option<ReplyAddress>,
    /// Set if the publisher gets no publisher confirm, and so cannot know that it should retry. The node then retries a
    /// failed send to the queue's leader itself, until the calling code stops waiting.
    pub unconfirmed: bool,
    /// Set if no error can reach the publisher, as on an AMQP channel without confirms or transactions. The node then
    /// resends a message whose outcome is unknown, although the queue may store the message twice.
    pub allows_duplicate: bool,
}

impl PublishRequest {
    /// Builds a request to publish a message for a client that is told whether the publish succeeded, such as an HTTP
    /// client. The message cannot ask for RabbitMQ's direct reply-to.
    pub fn new(
        caller: &Caller,
        vhost: &str,
        exchange: &str,
        routing_key: &str,
        properties: &Properties,
        body: Bytes,
    ) -> Result<Self, InvalidMessage> {
        let no_exchange = |_| InvalidMessage::NoExchange(exchange.to_owned(), vhost.to_owned());
        Ok(Self {
            vhost: vhost.into(),
            caller: Arc::new(caller.clone()),
            exchange: ShortStr::new(exchange.to_owned()).map_err(no_exchange)?,
            routing_key: ShortStr::new(routing_key.to_owned()).map_err(|_| InvalidMessage::RoutingKey)?,
            properties: properties.to_raw(),
            body_bytes: body.len() as u64,
            body,
            mailbox: None,
            unconfirmed: false,
            allows_duplicate: false,
        })
    }
}

/// The reason why a message is rejected before any queue receives it. If RabbitMQ rejects the same message, the error
/// text is the same as RabbitMQ's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidMessage {
    #[error(transparent)]
    Forbidden(#[from] Forbidden),
    #[error("message size {0} is larger than configured max size {BODY_BYTES_MAX}")]
    TooLarge(u64),
    #[error("no exchange '{0}' in vhost '{1}'")]
    NoExchange(String, String),
    /// An internal exchange accepts messages only from other exchanges.
    #[error("cannot publish to internal exchange '{0}' in vhost '{1}'")]
    InternalExchange(String, String),
    #[error("the routing key is longer than 255 bytes")]
    RoutingKey,
    /// Consumers trust the property `user_id`, so it must name the authenticated user.
    #[error("user_id property set to '{claimed}' but {}", login(.user.as_deref()))]
    UserId { claimed: String, user: Option<String> },
    /// The property `reply_to` requests a direct reply, but the publisher does not consume from
    /// `amq.rabbitmq.reply-to`.
    #[error("fast reply consumer does not exist")]
    NoMailbox,
    /// The property `expiration` is not a valid number of milliseconds.
    #[error("invalid expiration '{0}'")]
    Expiration(String),
    /// The header `CC` or `BCC` has the wrong type, or `x-delay` has the wrong type and the message passes through a
    /// delayed-message exchange.
    #[error("invalid header {name}: the value must be {expected}")]
    Header { name: &'static str, expected: &'static str },
    /// The message is too large for the Kafka record batch in which a queue would store it.
    #[error(transparent)]
    Batch(#[from] BatchError),
}

impl InvalidMessage {
    /// Returns the AMQP reply code with which RabbitMQ rejects a publish for the same reason, such as 404 for a missing
    /// exchange.
    pub fn reply_code(&self) -> ReplyCode {
        match self {
            Self::NoExchange(..) => ReplyCode::NotFound,
            Self::InternalExchange(..) | Self::Forbidden(_) => ReplyCode::AccessRefused,
            _ => ReplyCode::PreconditionFailed,
        }
    }
}

fn login(user: Option<&str>) -> String {
    match user {
        Some(user) => format!("authenticated user was '{user}'"),
        None => "no user is authenticated".to_owned(),
    }
}

/// A message that has passed validation and has not been routed yet.
#[must_use]
pub struct Publication {
    queues: Queues,
    caller: Arc<Caller>,
    vhost: Arc<str>,
    /// The message in the form that its queues store, without the header `BCC` and the resend key.
    content: Content,
    /// The message's routing key, and the additional routing keys from the headers `CC` and `BCC`.
    keys: Vec<ShortStr>,
    headers: MessageHeaders,
    resend_key: Option<u128>,
    ttl_ms: Option<i64>,
    unconfirmed: bool,
    allows_duplicate: bool,
}

impl Queues {
    /// Performs the first step of a publish: validates the message, its exchange and its publisher. The queue's length
    /// limit and the free disk space are checked later, when the queue's leader appends the message.
    pub fn admit(&self, request: PublishRequest) -> Result<Publication, InvalidMessage> {
        let PublishRequest { caller, vhost, exchange, routing_key, body, unconfirmed, allows_duplicate, .. } = request;
        if request.body_bytes > BODY_BYTES_MAX {
            return Err(InvalidMessage::TooLarge(request.body_bytes));
        }
        self.check_exchange(&caller, &vhost, &exchange.to_string_lossy())?;

        let mut properties = request.properties.read();
        self.check_user(&properties, &caller)?;
        let wants_reply = address_reply(&mut properties, request.mailbox)?;
        let ttl_ms = properties.expiration.as_ref().map(expiration).transpose()?;
        check_copies(&properties)?;

        // If the publisher supplied the dead-letter header `x-death`, start counting the entries that this cluster adds
        // to it, so that they can be told apart from the publisher's entries.
        let new_deaths = properties.headers.as_ref().and_then(|headers| headers.get("x-death")).map(|_| 0);
        let blind_keys = keys_in(&properties, "BCC");
        let mut content = Content {
            exchange,
            routing_key,
            properties: request.properties,
            key: None,
            body,
            new_deaths,
            blind_keys,
            other_headers: Default::default(),
            is_converted: false,
            ignores_cc: false,
        };

        let keys = content.routing_keys();
        let had_blind_copies = take_header(&mut properties, "BCC").is_some();
        let resend_key = keys::take_resend_key(self, &mut properties);
        // Encode the AMQP properties again only if `reply_to` was rewritten or a header was removed. Otherwise, store
        // the bytes that the publisher sent.
        if wants_reply || had_blind_copies || resend_key.is_some() {
            content.properties = properties.to_raw();
        }

        let headers = MessageHeaders(properties);
        Ok(Publication {
            queues: self.clone(),
            caller,
            vhost,
            content,
            keys,
            headers,
            resend_key,
            ttl_ms,
            unconfirmed,
            allows_duplicate,
        })
    }

    fn check_exchange(&self, caller: &Caller, vhost: &str, name: &str) -> Result<(), InvalidMessage> {
        self.access().authorize(caller, Write, Resource::exchange(vhost, name))?;
        if name.is_empty() {
            return Ok(());
        }
        match self.topology().exchange(vhost, name) {
            None => Err(InvalidMessage::NoExchange(name.to_owned(), vhost.to_owned())),
            Some(exchange) if exchange.spec.internal => {
                Err(InvalidMessage::InternalExchange(name.to_owned(), vhost.to_owned()))
            }
            Some(_) => Ok(()),
        }
    }

    /// Checks that the property `user_id`, if present, names the authenticated user. As in RabbitMQ, a user with the
    /// tag `impersonator` may use any name.
    fn check_user(&self, properties: &Properties, caller: &Caller) -> Result<(), InvalidMessage> {
        let Some(claimed) = &properties.user_id else { return Ok(()) };
        let user = match &caller.principal {
            Principal::User { name, .. } | Principal::Configured(name) => Some(name),
            Principal::Anonymous | Principal::Owner => None,
        };
        let is_impersonator = || self.access().user(caller).is_some_and(|user| user.has_tag("impersonator"));
        if user.is_some_and(|user| **claimed == *user.as_bytes()) || is_impersonator() {
            return Ok(());
        }
        Err(InvalidMessage::UserId { claimed: claimed.to_string_lossy().into_owned(), user: user.cloned() })
    }
}

impl Publication {
    /// Returns the approximate size of the message in bytes: its body and its encoded properties.
    pub fn bytes(&self) -> usize {
        self.content.body.len() + self.content.properties.as_bytes().len()
    }
}

/// If the property `reply_to` is `amq.rabbitmq.reply-to`, replaces it with the address at which the publisher receives
/// direct replies. Returns whether the property was replaced.
fn address_reply(properties: &mut Properties, mailbox: Option<ReplyAddress>) -> Result<bool, InvalidMessage> {
    if properties.reply_to.as_ref().is_none_or(|to| **to != *PSEUDO_QUEUE.as_bytes()) {
        return Ok(false);
    }
    properties.reply_to = Some(mailbox.ok_or(InvalidMessage::NoMailbox)?.routing_key());
    Ok(true)
}

/// Parses the property `expiration`, which is the message's TTL in milliseconds, written in decimal digits.
fn expiration(text: &ShortStr) -> Result<i64, InvalidMessage> {
    let number = text.to_str().filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()));
    let ms = number.and_then(|text| text.parse().ok()).filter(|ms| *ms <= QUEUE_MS_MAX);
    ms.ok_or_else(|| InvalidMessage::Expiration(text.to_string_lossy().into_owned()))
}

/// Checks that the headers `CC` and `BCC`, which list additional routing keys, are arrays.
fn check_copies(properties: &Properties) -> Result<(), InvalidMessage> {
    let Some(headers) = &properties.headers else { return Ok(()) };
    let is_wrong = |name: &&str| headers.get(name).is_some_and(|value| !matches!(value, Value::Array(_)));
    ["CC", "BCC"]
        .into_iter()
        .find(is_wrong)
        .map_or(Ok(()), |name| Err(InvalidMessage::Header { name, expected: "an array of routing keys" }))
}

/// Removes a header that consumers must not see, and returns its value.
fn take_header(properties: &mut Properties, name: &str) -> Option<Value> {
    let headers = properties.headers.as_ref()?;
    let taken = headers.get(name)?;
    let kept = headers.iter().filter(|(other, _)| **other != *name.as_bytes());
    let kept = kept.fold(TableBuilder::default(), |table, (name, value): (ShortStr, Value)| table.put(&*name, &value));
    // Building the table cannot exceed the size limit, because the original table was larger.
    properties.headers = kept.build().ok();
    Some(taken)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expiration_is_digits() {
        let read = |text| expiration(&ShortStr::shortened(text));
        assert_eq!(read("0"), Ok(0));
        assert_eq!(read("60000"), Ok(60_000));
        assert_eq!(read("315360000000"), Ok(QUEUE_MS_MAX));
        for bad in ["", "-1", "+1", "1.5", "soon", "99999999999999999999", "315360000001"] {
            assert_eq!(read(bad), Err(InvalidMessage::Expiration(bad.to_owned())));
        }
    }

    #[test]
    fn copies_are_named_in_a_list() {
        let with = |value: &Value| {
            let headers = TableBuilder::default().put("CC", value).build();
            check_copies(&Properties { headers: headers.ok(), ..Properties::default() })
        };
        assert_eq!(with(&Value::Array(wire::amqp::Array::new(&[]).expect("empty"))), Ok(()));
        assert_eq!(
            with(&Value::text("key")),
            Err(InvalidMessage::Header { name: "CC", expected: "an array of routing keys" })
        );
        assert_eq!(check_copies(&Properties::default()), Ok(()));
    }

    #[test]
    fn blind_copies_are_taken_off() {
        let headers = TableBuilder::default().put("BCC", &Value::Void).put("CC", &Value::Void);
        let mut properties = Properties { headers: headers.build().ok(), ..Properties::default() };
        assert!(take_header(&mut properties, "BCC").is_some());
        let headers = properties.headers.clone().expect("headers");
        assert_eq!(headers.iter().count(), 1);
        assert!(headers.get("CC").is_some());
        assert!(take_header(&mut properties, "BCC").is_none());
    }
}

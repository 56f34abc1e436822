//! Validates a published message once, and makes a copy for each queue that it is routed to. Every listener that
//! publishes uses it. Must never name a connection or a page.
mod delay;

use std::sync::Arc;

use bytes::Bytes;
use model::controller::topology::{Queue, Route};
use model::exchange::{ArgValue, Headers, Routed};
use model::limits::QUEUE_MS_MAX;
use sha2::{Digest, Sha256};
use wire::amqp::{Properties, RawProperties, ShortStr, TableBuilder, Value};
use wire::kafka::batch::BatchError;

use super::headers::MessageHeaders;
use super::{Message, PublishOptions, Queues};
use crate::base::message::Content;

/// Why a message cannot be published as it is.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unpublishable {
    /// Its property `expiration` is no number of milliseconds.
    #[error("invalid expiration '{0}'")]
    Expiration(String),
    /// The header `x-delay` is not a number, and the route has a delayed exchange.
    #[error("invalid header x-delay: it is a number of milliseconds, as 2000")]
    Delay,
    /// The header CC or BCC is not an array.
    #[error("invalid header {0}: it is an array of routing keys")]
    Copies(&'static str),
    /// There is no such exchange.
    #[error("no exchange '{0}' in vhost '{1}'")]
    NoExchange(String, String),
    /// It is longer than a record can be.
    #[error(transparent)]
    Batch(#[from] BatchError),
}

/// A validated message that is not sent yet.
pub struct Publication {
    /// The message as its queues get it.
    pub content: Content,
    /// Its own routing key and those of CC and BCC.
    pub keys: Vec<ShortStr>,
    headers: MessageHeaders,
    ttl_ms: Option<i64>,
}

impl Publication {
    /// `raw` is the encoded form of `properties`. Fails on an invalid expiration, CC or BCC.
    pub fn new(
        exchange: ShortStr,
        routing_key: ShortStr,
        raw: RawProperties,
        mut properties: Properties,
        body: Bytes,
    ) -> Result<Self, Unpublishable> {
        let ttl_ms = properties.expiration.as_ref().map(expiration).transpose()?;
        check_copies(&properties)?;
        let new_deaths = properties.headers.as_ref().and_then(|headers| headers.get("x-death")).map(|_| 0);
        let mut content = Content { exchange, routing_key, properties: raw, body, new_deaths };
        let keys = content.routing_keys();
        if without_blind_copies(&mut properties) {
            content.properties = properties.to_raw();
        }
        Ok(Self { content, keys, headers: MessageHeaders(properties), ttl_ms })
    }

    pub const fn properties(&self) -> &Properties {
        &self.headers.0
    }

    /// The approximate size in bytes.
    pub fn bytes(&self) -> usize {
        self.content.body.len() + self.content.properties.as_bytes().len()
    }

    /// The deduplication key: half a SHA-256 of the header `x-dedup-key`, or else of the message id. Void and empty
    /// values count as absent.
    fn key(&self) -> Option<u128> {
        let is_some = |key: &ArgValue| *key != ArgValue::Void && *key != ArgValue::Bytes(Vec::new());
        let id = || Some(ArgValue::Bytes(self.headers.0.message_id.as_ref()?.to_vec()));
        let key = self.headers.get("x-dedup-key").filter(is_some).or_else(id).filter(is_some)?;
        let digest: [u8; 32] = Sha256::digest(storage::codec::encode(&key)).into();
        digest.first_chunk().map(|half| u128::from_be_bytes(*half))
    }
}

impl Queues {
    /// Routes the message and returns a copy for each queue, delayed behind a delayed exchange.
    /// See [`Message::insists`].
    pub fn copies(
        &self,
        vhost: &str,
        publication: &Publication,
        insists: bool,
    ) -> Result<Vec<(Arc<Queue>, Message)>, Unpublishable> {
        let Publication { content, keys, headers, ttl_ms } = publication;
        let keys: Vec<&str> = keys.iter().filter_map(ShortStr::to_str).collect();
        let delay_ms = delay::read(&headers.0);
        let message = Routed { keys: &keys, headers, waits: delay_ms != Some(0) };
        let exchange = content.exchange.to_string_lossy();
        let missing = |_| Unpublishable::NoExchange(exchange.clone().into_owned(), vhost.to_owned());
        let Route { queues, late } = self.route(vhost, &exchange, &message).map_err(missing)?;
        let heeds_keys = self.may_heed_keys(&queues) || self.may_heed_keys(&late);
        let key = if heeds_keys { publication.key() } else { None };
        let options =
            PublishOptions { priority: headers.0.priority, delay_ms: None, ttl_ms: *ttl_ms, key, is_kept: false };
        let now_ms = self.clock().wall_ms();
        let mut copies = Vec::with_capacity(queues.len() + late.len());
        if !queues.is_empty() {
            let message = Message { batch: content.to_batch(now_ms)?, options, insists };
            copies.extend(queues.into_iter().map(|queue| (queue, message.clone())));
        }
        if !late.is_empty() {
            let delay_ms = delay_ms.ok_or(Unpublishable::Delay)?;
            let content = Content { properties: delay::over(&headers.0, delay_ms).to_raw(), ..content.clone() };
            let options = PublishOptions { delay_ms: Some(delay_ms), ..options };
            let message = Message { batch: content.to_batch(now_ms)?, options, insists };
            copies.extend(late.into_iter().map(|queue| (queue, message.clone())));
        }
        Ok(copies)
    }
}

/// Milliseconds in decimal digits.
fn expiration(text: &ShortStr) -> Result<i64, Unpublishable> {
    let number = text.to_str().filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()));
    let ms = number.and_then(|text| text.parse().ok()).filter(|ms| *ms <= QUEUE_MS_MAX);
    ms.ok_or_else(|| Unpublishable::Expiration(text.to_string_lossy().into_owned()))
}

/// The headers CC and BCC are lists of routing keys.
fn check_copies(properties: &Properties) -> Result<(), Unpublishable> {
    let Some(headers) = &properties.headers else { return Ok(()) };
    let is_wrong = |name: &&str| headers.get(name).is_some_and(|value| !matches!(value, Value::Array(_)));
    ["CC", "BCC"].into_iter().find(is_wrong).map_or(Ok(()), |name| Err(Unpublishable::Copies(name)))
}

/// Removes the header BCC, which no receiver may see. Returns whether it was present.
fn without_blind_copies(properties: &mut Properties) -> bool {
    let Some(headers) = properties.headers.as_ref().filter(|headers| headers.get("BCC").is_some()) else {
        return false;
    };
    let kept = headers.iter().filter(|(name, _)| **name != *b"BCC");
    let kept = kept.fold(TableBuilder::default(), |table, (name, value): (ShortStr, Value)| table.put(&*name, &value));
    // Cannot fail: the table only lost entries.
    properties.headers = kept.build().ok();
    true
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
            assert_eq!(read(bad), Err(Unpublishable::Expiration(bad.to_owned())));
        }
    }

    #[test]
    fn copies_are_named_in_a_list() {
        let with = |value: &Value| {
            let headers = TableBuilder::default().put("CC", value).build();
            check_copies(&Properties { headers: headers.ok(), ..Properties::default() })
        };
        assert_eq!(with(&Value::Array(wire::amqp::Array::new(&[]).expect("empty"))), Ok(()));
        assert_eq!(with(&Value::text("key")), Err(Unpublishable::Copies("CC")));
        assert_eq!(check_copies(&Properties::default()), Ok(()));
    }

    #[test]
    fn blind_copies_are_taken_off() {
        let headers = TableBuilder::default().put("BCC", &Value::Void).put("CC", &Value::Void);
        let mut properties = Properties { headers: headers.build().ok(), ..Properties::default() };
        assert!(without_blind_copies(&mut properties));
        let headers = properties.headers.clone().expect("headers");
        assert_eq!(headers.iter().count(), 1);
        assert!(headers.get("CC").is_some());
        assert!(!without_blind_copies(&mut properties));
    }
}

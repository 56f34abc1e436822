//! Parses the `x-` arguments of AMQP's `queue.declare`, such as `x-message-ttl`. Unknown arguments are ignored.
//!
//! Invariant: an invalid value of a known argument is rejected with an error that names the argument.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::TopologyError;
use crate::cursor::ackset::{Backoff, Config};
use crate::exchange::{ArgValue, Args};
use crate::limits::QUEUE_MS_MAX;
use crate::planted::{self, Bug};

/// The longest delay before a failed message is redelivered, if the queue does not set `x-delayed-retry-max`.
const RETRY_MS_MAX: i64 = 60 * 60 * 1_000;

/// The values of the queue argument `x-delayed-retry-type`, which selects whether redelivery is delayed after a
/// `basic.nack` (`returned`), after a `basic.reject` or a closed channel (`failed`), always or never.
pub(super) const RETRY_TYPES: [(&str, &[Requeue]); 4] = [
    ("disabled", &[]),
    ("all", &[Requeue::Returned, Requeue::Failed]),
    ("returned", &[Requeue::Returned]),
    ("failed", &[Requeue::Failed]),
];

/// Why a delivered message returns to its queue. A queue can be set to delay redelivery for only one of the reasons.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requeue {
    /// The consumer returned the message with `basic.nack`.
    Returned,
    /// The consumer returned the message with `basic.reject`, or its channel closed before it acknowledged.
    Failed,
}

/// What a full queue does with a new message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Overflow {
    /// A full queue drops its oldest message to make room for a new one.
    #[default]
    DropHead,
    /// A full queue rejects a new message.
    RejectPublish,
    /// A full queue rejects a new message, and sends it to the dead-letter exchange.
    RejectPublishDlx,
}

impl Overflow {
    const ALL: [(&'static str, Overflow); 3] = [
        ("drop-head", Overflow::DropHead),
        ("reject-publish", Overflow::RejectPublish),
        ("reject-publish-dlx", Overflow::RejectPublishDlx),
    ];

    fn name(self) -> &'static str {
        Self::ALL.into_iter().find(|(_, known)| *known == self).map_or("", |(name, _)| name)
    }
}

/// The parsed `x-` arguments of a queue that Flotilla implements, such as its message TTL and maximum length.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Arguments {
    /// `x-message-ttl`: a message expires after this long in the queue.
    pub message_ttl_ms: Option<i64>,
    /// `x-expires`: the queue is deleted after this long without use.
    pub expires_ms: Option<i64>,
    /// `x-max-length`: the maximum number of ready messages.
    pub max_length: Option<i64>,
    /// `x-max-length-bytes`: the maximum total size of the ready messages.
    pub max_length_bytes: Option<i64>,
    /// `x-overflow`: what the queue does with a new message when it is full.
    pub overflow: Overflow,
    /// `x-dead-letter-exchange`: the exchange that gets the queue's dead letters.
    pub dead_letter_exchange: Option<String>,
    /// `x-dead-letter-routing-key`: replaces the routing key of a dead-lettered message.
    pub dead_letter_routing_key: Option<String>,
    /// `x-max-priority`: the queue's highest priority. A message with a higher priority is treated as having this one.
    pub max_priority: Option<u8>,
    /// `x-single-active-consumer`: the queue delivers to only one consumer at a time.
    pub single_active_consumer: bool,
    /// `x-queue-type`, as given: `classic`, `quorum` or `stream`.
    pub queue_type: Option<String>,
    /// `x-delivery-limit`: how often a message may be redelivered after a failure before it is dead-lettered or
    /// dropped. Both `None` and -1 mean no limit.
    pub delivery_limit: Option<i32>,
    /// `x-consumer-timeout`: an unacknowledged delivery is requeued after this long.
    pub consumer_timeout_ms: Option<i64>,
    /// `x-delayed-retry-min` and `-max`: how long a failed message waits before its redelivery.
    pub retry: Option<Backoff>,
    /// `x-max-rate`: the maximum number of deliveries per second.
    pub max_rate: Option<u32>,
    /// `x-dedup-window`: a message is confirmed but not stored if the queue accepted one with the same `x-dedup-key`
    /// header or message id within this time.
    pub dedup_ms: Option<i64>,
}

impl Arguments {
    /// Parses the `x-` arguments of a queue declaration. Unknown arguments are ignored, as in RabbitMQ.
    ///
    /// # Errors
    /// An argument has the wrong type, is out of range, or needs another argument that is missing.
    pub fn parse(args: &Args) -> Result<Self, TopologyError> {
        let (read, _unknown) = Self::parse_known(args)?;
        if read.dead_letter_routing_key.is_some() && read.dead_letter_exchange.is_none() {
            return Err(refused("x-dead-letter-routing-key", "requires x-dead-letter-exchange"));
        }
        Ok(read)
    }

    /// Parses the known arguments, and also returns the names of the unknown ones.
    pub(super) fn parse_known(args: &Args) -> Result<(Self, Vec<&str>), TopologyError> {
        let mut read = Arguments::default();
        let mut unknown = Vec::new();
        let mut retry_min = None;
        let mut retry_max = None;
        for (name, value) in args {
            match name.as_str() {
                "x-message-ttl" => read.message_ttl_ms = Some(number(name, value, 0, QUEUE_MS_MAX)?),
                "x-expires" => read.expires_ms = Some(number(name, value, 1, QUEUE_MS_MAX)?),
                "x-max-length" => read.max_length = Some(number(name, value, 0, i64::MAX)?),
                "x-max-length-bytes" => read.max_length_bytes = Some(number(name, value, 0, i64::MAX)?),
                "x-overflow" => read.overflow = one_of(name, value, &Overflow::ALL)?,
                "x-dead-letter-exchange" => read.dead_letter_exchange = Some(text(name, value)?.to_owned()),
                "x-dead-letter-routing-key" => read.dead_letter_routing_key = Some(text(name, value)?.to_owned()),
                "x-max-priority" => read.max_priority = Some(number(name, value, 0, 255)? as u8),
                "x-single-active-consumer" => read.single_active_consumer = truth(name, value)?,
                // RabbitMQ's exported definitions give the type `undefined` to a queue that has none.
                "x-queue-type" if value.as_text() == Some("undefined") => {}
                "x-queue-type" => {
                    let types = ["classic", "quorum", "stream"].map(|kind| (kind, kind));
                    read.queue_type = Some(one_of(name, value, &types)?.to_owned());
                }
                "x-delivery-limit" => read.delivery_limit = Some(number(name, value, -1, i32::MAX.into())? as i32),
                "x-consumer-timeout" if *value == ArgValue::Int(0) => {}
                "x-consumer-timeout" => read.consumer_timeout_ms = Some(number(name, value, 1, QUEUE_MS_MAX)?),
                "x-max-rate" => read.max_rate = Some(max_rate(name, value)?),
                "x-dedup-window" => read.dedup_ms = Some(number(name, value, 1, QUEUE_MS_MAX)?),
                "x-delayed-retry-min" => retry_min = Some(number(name, value, 0, QUEUE_MS_MAX)?),
                "x-delayed-retry-max" => retry_max = Some(number(name, value, 0, QUEUE_MS_MAX)?),
                // Only validate the value here. `retry.rs` reads it later from the queue's unparsed arguments.
                "x-delayed-retry-type" => _ = one_of(name, value, &RETRY_TYPES)?,
                other => unknown.push(other),
            }
        }
        read.retry = backoff(retry_min, retry_max)?;
        Ok((read, unknown))
    }

    /// Converts the parsed queue arguments back to names and values, such as `x-max-length` = 10. Omits unset ones.
    pub fn named(&self) -> BTreeMap<&'static str, ArgValue> {
        let int = |number: Option<i64>| number.map(ArgValue::Int);
        let text = |text: &Option<String>| text.as_deref().map(ArgValue::text);
        let overflow = (self.overflow != Overflow::default()).then(|| ArgValue::text(self.overflow.name()));
        let all = [
            ("x-message-ttl", int(self.message_ttl_ms)),
            ("x-expires", int(self.expires_ms)),
            ("x-max-length", int(self.max_length)),
            ("x-max-length-bytes", int(self.max_length_bytes)),
            ("x-overflow", overflow),
            ("x-dead-letter-exchange", text(&self.dead_letter_exchange)),
            ("x-dead-letter-routing-key", text(&self.dead_letter_routing_key)),
            ("x-max-priority", int(self.max_priority.map(i64::from))),
            ("x-single-active-consumer", self.single_active_consumer.then_some(ArgValue::Bool(true))),
            ("x-queue-type", text(&self.queue_type)),
            ("x-delivery-limit", int(self.delivery_limit.map(i64::from))),
            ("x-consumer-timeout", int(self.consumer_timeout_ms)),
            ("x-delayed-retry-min", int(self.retry.map(|retry| retry.first_ms))),
            ("x-delayed-retry-max", int(self.retry.map(|retry| retry.max_ms))),
            ("x-max-rate", int(self.max_rate.map(i64::from))),
            ("x-dedup-window", int(self.dedup_ms)),
        ];
        all.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }

    /// The number of failed deliveries at which a message is dead-lettered or dropped: the delivery limit plus one, or
    /// 0 without a limit.
    pub fn failures_max(&self) -> u32 {
        let limit = self.delivery_limit.and_then(|limit| u32::try_from(limit).ok());
        match limit {
            Some(limit) => limit + 1,
            None if planted::is(Bug::LimitUnasked) => 21,
            None => 0,
        }
    }

    /// The settings for the queue's cursor, the replicated state that tracks which messages remain to be delivered.
    pub fn cursor(&self) -> Config {
        Config {
            priority: 0,
            failures_max: self.failures_max(),
            backoff: self.retry,
            dead_letters: self.dead_letter_exchange.is_some(),
        }
    }
}

/// Parses the `x-max-rate` of a queue or a consumer, in messages per second.
///
/// # Errors
/// The value is not a number from 1 to a million.
pub fn max_rate(name: &str, value: &ArgValue) -> Result<u32, TopologyError> {
    number(name, value, 1, 1_000_000).map(|rate| rate as u32)
}

pub(super) fn refused(name: &str, why: impl std::fmt::Display) -> TopologyError {
    TopologyError::Precondition(format!("invalid arg '{name}': {why}"))
}

fn number(name: &str, value: &ArgValue, min: i64, max: i64) -> Result<i64, TopologyError> {
    match value {
        ArgValue::Int(number) if (min..=max).contains(number) => Ok(*number),
        ArgValue::Int(number) => Err(refused(name, format!("must be from {min} to {max}, not {number}"))),
        other => Err(refused(name, format!("must be an integer, not '{other}'"))),
    }
}

pub(super) fn text<'a>(name: &str, value: &'a ArgValue) -> Result<&'a str, TopologyError> {
    let text = value.as_text().filter(|text| text.len() <= crate::limits::NAME_BYTES_MAX);
    text.ok_or_else(|| refused(name, format!("must be a string of at most {} bytes", crate::limits::NAME_BYTES_MAX)))
}

fn truth(name: &str, value: &ArgValue) -> Result<bool, TopologyError> {
    match value {
        ArgValue::Bool(value) => Ok(*value),
        other => Err(refused(name, format!("must be a boolean, not '{other}'"))),
    }
}

fn one_of<T: Copy>(name: &str, value: &ArgValue, all: &[(&str, T)]) -> Result<T, TopologyError> {
    let given = text(name, value)?;
    let known = all.iter().find(|(known, _)| *known == given).map(|(_, value)| *value);
    known.ok_or_else(|| {
        let valid: Vec<&str> = all.iter().map(|(word, _)| *word).collect();
        refused(name, format!("must be one of {}, not '{given}'", valid.join(", ")))
    })
}

fn backoff(min_ms: Option<i64>, max_ms: Option<i64>) -> Result<Option<Backoff>, TopologyError> {
    match (min_ms, max_ms) {
        (None, None) => Ok(None),
        (None, Some(_)) => Err(refused("x-delayed-retry-max", "requires x-delayed-retry-min")),
        (Some(first_ms), max_ms) => {
            let max_ms = max_ms.unwrap_or(RETRY_MS_MAX.max(first_ms));
            let max = (max_ms >= first_ms).then_some(Backoff { first_ms, max_ms });
            max.map(Some).ok_or_else(|| refused("x-delayed-retry-max", "must be at least x-delayed-retry-min"))
        }
    }
}

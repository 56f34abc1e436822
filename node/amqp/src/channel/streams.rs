//! Translates basic.consume on a stream into a reader, with RabbitMQ's arguments and rejections.

use model::controller::topology::{LogOperation, Queue, age_ms};
use model::exchange::ArgValue;
use node_delivery::{HeaderFilter, StreamSubscriptionSpec, SubscriptionStart};
use wire::amqp::{Table, Value};

use super::{Channel, argument};
use crate::failure::{Result, failure};

/// The argument that says where a consumer starts, and the header with a delivery's offset.
pub(super) const OFFSET: &str = "x-stream-offset";

impl Channel {
    pub(super) fn following(
        &self,
        stream: &Queue,
        arguments: &Table,
        no_ack: bool,
        credit: u32,
    ) -> Result<StreamSubscriptionSpec> {
        if arguments.get(OFFSET).is_none() && self.session.takes_for_queue(stream) {
            let checked = self.session.handles().image().check_kind(stream, LogOperation::AmqpConsumeAsQueue);
            checked.map_err(|rejection| failure!(PreconditionFailed, "{rejection}"))?;
        }

        let stream = format!("stream '{}' in vhost '{}'", stream.name, stream.vhost);
        if self.consumers.prefetch == 0 {
            return Err(failure!(PreconditionFailed, "consumer prefetch count is not set for {stream}"));
        }
        if no_ack {
            return Err(failure!(NotImplemented, "automatic acknowledgement not supported by {stream}"));
        }
        if self.unacked.prefetch > 0 {
            return Err(failure!(NotImplemented, "{stream} does not support global qos"));
        }
        if arguments.get("x-max-rate").is_some() {
            return Err(failure!(PreconditionFailed, "invalid arg 'x-max-rate' for {stream}"));
        }

        let start = match arguments.get(OFFSET) {
            Some(value) => start(&argument(&value), self.session.handles().clock().wall_ms())?,
            None => SubscriptionStart::End,
        };
        Ok(StreamSubscriptionSpec { credit, start, filter: filter(arguments)? })
    }
}

fn start(value: &ArgValue, now_ms: i64) -> Result<SubscriptionStart> {
    Ok(match (value, value.as_text()) {
        (_, Some("first")) => SubscriptionStart::Offset(0),
        (_, Some("last")) => SubscriptionStart::LastBatch,
        (_, Some("next")) => SubscriptionStart::End,
        (ArgValue::Int(offset), _) => SubscriptionStart::Offset(*offset),
        (ArgValue::Timestamp(seconds), _) => {
            SubscriptionStart::TimeMs(i64::try_from(*seconds).unwrap_or(i64::MAX).saturating_mul(1_000))
        }
        _ => {
            let forms = "first, last, next, an offset, a timestamp, or an age such as 7D";
            let unknown = |_| failure!(PreconditionFailed, "invalid arg '{OFFSET}': '{value}' is not {forms}");
            SubscriptionStart::TimeMs(now_ms.saturating_sub(age_ms(OFFSET, value).map_err(unknown)?).max(0))
        }
    })
}

fn filter(arguments: &Table) -> Result<Option<HeaderFilter>> {
    let text = |value: Value| match value {
        Value::Str(text) | Value::Bytes(text) => Ok(text),
        _ => {
            Err(failure!(PreconditionFailed, "invalid arg 'x-stream-filter': must be a string or an array of strings"))
        }
    };
    let values = match arguments.get("x-stream-filter") {
        None => return Ok(None),
        Some(Value::Array(values)) => values.iter().map(text).collect::<Result<_>>()?,
        Some(value) => vec![text(value)?],
    };

    let passes_absent = match arguments.get("x-stream-match-unfiltered") {
        None => false,
        Some(Value::Bool(passes)) => passes,
        Some(_) => {
            return Err(failure!(PreconditionFailed, "invalid arg 'x-stream-match-unfiltered': must be a boolean"));
        }
    };
    Ok(Some(HeaderFilter { name: "x-stream-filter-value", values, passes_absent }))
}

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
        let accounts = self.session.output.consumer_accounts(true);
        Ok(StreamSubscriptionSpec { credit, start, filter: filter(arguments)?, accounts })
    }
}

/// Rejects a consumer of an ordinary queue that has an argument for streams. Such a consumer expects to read a copy of
/// each message, but would take the messages away from the other consumers.
pub(super) fn reject_stream_arguments(queue: &Queue, arguments: &Table) -> Result<()> {
    let names = [OFFSET, "x-stream-filter", "x-stream-match-unfiltered"];
    let Some(name) = names.into_iter().find(|&name| arguments.get(name).is_some()) else { return Ok(()) };

    let queue_type = if queue.spec.arguments.queue_type.as_deref() == Some("quorum") { "quorum" } else { "classic" };
    // Clients recognize this error by the end of RabbitMQ's text, so only a case that RabbitMQ lacks gets advice.
    let remedy = if queue.is_stream_in_name_only() {
        ": it was created as an ordinary queue; remove the argument, or delete the queue and declare it again"
    } else {
        ""
    };
    let queue = format!("queue '{}' in vhost '{}' of queue type rabbit_{queue_type}_queue", queue.name, queue.vhost);
    Err(failure!(PreconditionFailed, "invalid arg '{name}' for {queue}{remedy}"))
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

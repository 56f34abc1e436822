//! Reads and rewrites the header `x-delay`, which tells an `x-delayed-message` exchange how many milliseconds to delay
//! a message. The value may be any type of number, or a string. As in RabbitMQ's plugin, a delayed message is stored
//! with the value negated, so that the message is not delayed again if it is republished.

use model::limits::QUEUE_MS_MAX;
use wire::amqp::{Properties, TableBuilder, Value};

const NAME: &str = "x-delay";

/// Returns the value of the header `x-delay` in milliseconds, or 0 if the header is absent or negative. Returns `None`
/// for a string that is not a number, and for a number that is not finite.
pub(super) fn read(properties: &Properties) -> Option<i64> {
    let Some(value) = properties.headers.as_ref().and_then(|headers| headers.get(NAME)) else { return Some(0) };
    let float = |number: f64| if number.is_finite() { Some(number as i64) } else { None };
    let delay = match &value {
        Value::F32(number) => float((*number).into()),
        Value::F64(number) => float(*number),
        Value::Str(text) | Value::Bytes(text) => std::str::from_utf8(text).ok().and_then(|text| {
            let text = text.trim();
            text.parse().ok().or_else(|| float(text.parse().ok()?))
        }),
        other => Some(other.as_integer().unwrap_or(0)),
    };
    delay.map(|delay| delay.clamp(0, QUEUE_MS_MAX))
}

/// Returns a copy of a message's properties with the header `x-delay` negated, so that the message is not delayed again
/// if a consumer republishes it.
pub(super) fn over(properties: &Properties, delay_ms: i64) -> Properties {
    let headers = properties.headers.iter().flat_map(|headers| headers.iter());
    let headers = headers.fold(TableBuilder::default(), |table, (name, value)| match &*name {
        name if name == NAME.as_bytes() => table.put(name, &Value::I64(-delay_ms)),
        name => table.put(name, &value),
    });
    // The negated `x-delay` can be a few bytes longer than the original value. If the header table then exceeds its
    // size limit, keep the original headers.
    let headers = headers.build().ok().or_else(|| properties.headers.clone());
    Properties { headers, ..properties.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(value: &Value) -> Properties {
        let headers = TableBuilder::default().put("a", &Value::I32(1)).put(NAME, value).build();
        Properties { headers: headers.ok(), ..Properties::default() }
    }

    #[test]
    fn a_delay_is_any_number() {
        for value in [
            Value::I32(2_000),
            Value::U64(2_000),
            Value::F64(2_000.9),
            Value::F32(2_000.0),
            Value::text("2000"),
            Value::text(" 2000.5 "),
        ] {
            assert_eq!(read(&with(&value)), Some(2_000), "{value:?}");
        }
        for value in [Value::I32(0), Value::I64(-2_000), Value::F64(-0.5), Value::Void, Value::Bool(true)] {
            assert_eq!(read(&with(&value)), Some(0), "{value:?}");
        }
        assert_eq!(read(&Properties::default()), Some(0));
        assert_eq!(read(&with(&Value::I64(i64::MAX))), Some(QUEUE_MS_MAX));
        for value in [Value::text("soon"), Value::text(""), Value::F64(f64::NAN)] {
            assert_eq!(read(&with(&value)), None, "{value:?}");
        }
    }

    #[test]
    fn a_message_that_was_delayed_once_is_not_delayed_again() {
        let after = over(&with(&Value::text("2000")), 2_000);
        let headers = after.headers.clone().expect("headers");
        assert_eq!((headers.get("a"), headers.get(NAME)), (Some(Value::I32(1)), Some(Value::I64(-2_000))));
        assert_eq!(read(&after), Some(0));
    }
}

//! JSON as JetStream has it: requests within bounds, times as RFC 3339, and durations in nanoseconds.
pub use node_queues::subjects::jetstream::{NANOS_PER_MS, is_set, limit, ms};
pub use node_queues::subjects::time_text as time;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::failure::{Failure, Result};

const BYTES_MAX: usize = 256 << 10;
const DEPTH_MAX: usize = 16;

/// Reads a request. An empty one has no fields, and neither does a null.
pub fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    let invalid = |why: &dyn std::fmt::Display| Failure::new(400, 10025, format!("invalid JSON: {why}"));
    if bytes.len() > BYTES_MAX || depth(bytes) > DEPTH_MAX {
        return Err(invalid(&format_args!(
            "request exceeds the limit of {BYTES_MAX} bytes or {DEPTH_MAX} nesting levels"
        )));
    }

    let text = if matches!(bytes.trim_ascii(), b"" | b"null") { b"{}" } else { bytes };
    let mut value: Value = serde_json::from_slice(text).map_err(|error| invalid(&error))?;
    drop_nulls(&mut value);
    serde_json::from_value(value).map_err(|error| invalid(&error))
}

fn depth(json: &[u8]) -> usize {
    let mut bytes = json.iter();
    let mut is_in_text = false;
    let mut depth = 0_usize;
    let mut deepest = 0;
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_text = !is_in_text,
            b'\\' if is_in_text => _ = bytes.next(),
            b'[' | b'{' if !is_in_text => depth += 1,
            b']' | b'}' if !is_in_text => depth = depth.saturating_sub(1),
            _ => {}
        }
        deepest = deepest.max(depth);
    }
    deepest
}

fn drop_nulls(value: &mut Value) {
    if let Value::Object(fields) = value {
        fields.retain(|_, field| !field.is_null());
        fields.values_mut().for_each(drop_nulls);
    }
}

/// The first whole ms that is not before a time.
pub fn time_ms(text: &str) -> Result<i64> {
    let time: jiff::Timestamp = text.parse().map_err(|_| Failure::new(400, 10025, format!("invalid time {text}")))?;
    Ok(time.as_millisecond() + i64::from(i64::from(time.subsec_nanosecond()) % NANOS_PER_MS > 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_bounded_in_depth_and_size_but_brackets_in_texts_do_not_count() {
        let nested = |levels| format!("{}{}", "[".repeat(levels), "]".repeat(levels));
        let is_read = |text: &str| parse::<Value>(text.as_bytes()).is_ok();
        assert!(is_read(&nested(DEPTH_MAX)) && !is_read(&nested(DEPTH_MAX + 1)));
        assert!(is_read(&format!(r#"["\"{}"]"#, nested(99))));
        assert!(!is_read(&format!("\"{}\"", "x".repeat(BYTES_MAX))));
        assert_eq!(parse::<Value>(br#"{"a": {"b": null}}"#), Ok(serde_json::json!({"a": {}})));
    }

    #[test]
    fn a_start_time_is_rounded_up() {
        for (seconds, expected_ms) in [("01", 1_000), ("01.002", 1_002), ("01.002000001", 1_003), ("01.9999", 2_000)] {
            assert_eq!(time_ms(&format!("1970-01-01T00:00:{seconds}Z")), Ok(expected_ms));
        }
    }
}

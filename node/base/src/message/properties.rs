//! Reads the properties of a message from JSON, by RabbitMQ's names. `/v1`, `/api` and the console take this form.

use serde_json::{Value, json};
use wire::amqp::{Properties, ShortStr};

use super::fields::table_from_json;

#[derive(Debug, thiserror::Error)]
pub enum InvalidProperties {
    #[error("the message properties must be a JSON object, not {0}")]
    NoObject(Value),
    #[error("invalid value {1} for message property {0}")]
    WrongKind(String, Value),
    #[error("unknown message property {0}")]
    Unknown(String),
}

pub fn read(given: &Value) -> Result<Properties, InvalidProperties> {
    let mut properties = Properties::default();
    if is_absent(given) {
        return Ok(properties);
    }

    let given = given.as_object().ok_or_else(|| InvalidProperties::NoObject(given.clone()))?;
    for (name, value) in given.iter().filter(|(_, value)| !is_absent(value)) {
        let wrong = || InvalidProperties::WrongKind(name.clone(), value.clone());
        let text = || value.as_str().and_then(|text| ShortStr::new(text.to_owned()).ok()).ok_or_else(wrong);
        let number = || value.as_u64().or_else(|| value.as_str()?.parse().ok()).ok_or_else(wrong);
        let small = || number()?.try_into().map_err(|_| wrong());
        match name.as_str() {
            "content_type" => properties.content_type = Some(text()?),
            "content_encoding" => properties.content_encoding = Some(text()?),
            "headers" => {
                properties.headers = Some(table_from_json(value.as_object().ok_or_else(wrong)?).map_err(|_| wrong())?)
            }
            "delivery_mode" => properties.delivery_mode = Some(small()?),
            "priority" => properties.priority = Some(small()?),
            "correlation_id" => properties.correlation_id = Some(text()?),
            "reply_to" => properties.reply_to = Some(text()?),
            "expiration" => properties.expiration = Some(text()?),
            "message_id" => properties.message_id = Some(text()?),
            "timestamp" => properties.timestamp = Some(number()?),
            "type" => properties.kind = Some(text()?),
            "user_id" => properties.user_id = Some(text()?),
            "app_id" => properties.app_id = Some(text()?),
            // A cluster id means nothing since AMQP 0-9-1.
            "cluster_id" => {}
            _ => return Err(InvalidProperties::Unknown(name.clone())),
        }
    }
    Ok(properties)
}

/// RabbitMQ writes an empty table as an empty array.
fn is_absent(value: &Value) -> bool {
    value.is_null() || *value == json!([])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::fields::properties_view;

    #[test]
    fn properties_are_read_and_shown_alike() {
        let given = json!({
            "delivery_mode": 2, "priority": 3, "content_type": "text/plain", "expiration": "60000", "timestamp": 7,
            "headers": { "n": -1, "f": 1.5, "list": [true, null], "deep": { "text": "größe" } },
        });
        let properties = read(&given).expect("legal");
        assert_eq!(json!(properties_view(properties)), given);
        assert_eq!(read(&json!([])).ok(), Some(Properties::default()));
        assert_eq!(read(&json!({ "delivery_mode": "2" })).ok().and_then(|read| read.delivery_mode), Some(2));
        for bad in [json!({ "priority": 300 }), json!({ "headers": 1 }), json!({ "colour": "red" }), json!(5)] {
            assert!(read(&bad).is_err(), "{bad}");
        }
    }
}

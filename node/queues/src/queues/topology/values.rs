//! Converts the arguments of queues, exchanges, bindings and policies between JSON, which the HTTP API uses, and the
//! AMQP values that the controller stores.
use std::collections::BTreeMap;

use model::exchange::{ArgValue, Args};
use node_base::message::fields::{from_json, to_json};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};
use utoipa::ToSchema;
use wire::amqp::{Array, Table, Value};

use crate::queues::headers::argument;

/// The arguments of a queue, an exchange, a binding or a policy in JSON form, such as `{"x-message-ttl": 60000}`.
pub type Values = BTreeMap<String, Scalar>;

/// The value of an argument. Other AMQP types are shown as strings.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize, ToSchema)]
#[serde(untagged)]
pub enum Scalar {
    /// A boolean.
    Bool(bool),
    /// An integer.
    Int(i64),
    /// A floating-point number.
    Float(f64),
    /// A string.
    Text(String),
    /// No value.
    Void,
    /// An array.
    List(Vec<serde_json::Value>),
    /// A table.
    Table(BTreeMap<String, serde_json::Value>),
}

impl std::fmt::Display for Scalar {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Scalar::Bool(value) => value.fmt(f),
            Scalar::Int(number) => number.fmt(f),
            Scalar::Float(number) => number.fmt(f),
            Scalar::Text(text) => text.fmt(f),
            Scalar::Void => f.write_str("void"),
            Scalar::List(_) | Scalar::Table(_) => json!(self).fmt(f),
        }
    }
}

impl From<Scalar> for ArgValue {
    fn from(value: Scalar) -> Self {
        match value {
            Scalar::Bool(value) => ArgValue::Bool(value),
            Scalar::Int(number) => ArgValue::Int(number),
            Scalar::Float(number) => ArgValue::Float(number.to_bits()),
            Scalar::Text(text) => ArgValue::text(&text),
            Scalar::Void => ArgValue::Void,
            // A list or table that is nested too deeply for AMQP is stored as its JSON text.
            nested => {
                from_json(&json!(nested)).map_or_else(|_| ArgValue::text(&nested.to_string()), |value| argument(&value))
            }
        }
    }
}

impl From<&ArgValue> for Scalar {
    fn from(value: &ArgValue) -> Self {
        match value {
            ArgValue::Void => Scalar::Void,
            ArgValue::Bool(value) => Scalar::Bool(*value),
            ArgValue::Int(number) => Scalar::Int(*number),
            ArgValue::Float(bits) => Scalar::Float(f64::from_bits(*bits)),
            other => match nested(other).as_ref().map(to_json) {
                Some(Json::Array(list)) => Scalar::List(list),
                Some(Json::Object(table)) => Scalar::Table(table.into_iter().collect()),
                _ => Scalar::Text(other.to_string()),
            },
        }
    }
}

/// Decodes an argument that holds an encoded AMQP array or table. Returns `None` for any other argument.
fn nested(value: &ArgValue) -> Option<Value> {
    match value {
        ArgValue::Other { tag: b'A', bytes } => Array::from_bytes(bytes.clone().into()).ok().map(Value::Array),
        ArgValue::Other { tag: b'F', bytes } => Table::from_bytes(bytes.clone().into()).ok().map(Value::Table),
        _ => None,
    }
}

/// Converts arguments such as `x-message-ttl` from the HTTP API's JSON to the AMQP values that the controller stores.
pub(super) fn read(values: Values) -> Args {
    values.into_iter().map(|(name, value)| (name, value.into())).collect()
}

/// Converts arguments such as `x-message-ttl` from the AMQP values that the controller stores to the HTTP API's JSON.
pub(super) fn shown<'a>(arguments: impl IntoIterator<Item = (impl Into<String>, &'a ArgValue)>) -> Values {
    arguments.into_iter().map(|(name, value)| (name.into(), value.into())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_come_back_as_they_were_given() {
        let given =
            serde_json::json!({ "b": true, "f": 1.5, "n": -3, "t": "text", "v": null, "a": [1, { "x": [] }], "o": {} });
        let given: Values = serde_json::from_value(given).unwrap();
        let read = read(given.clone());
        assert_eq!(read["n"], ArgValue::Int(-3));
        assert_eq!(shown(read.iter()), given);
    }
}

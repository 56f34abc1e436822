//! The values of AMQP's field tables as JSON, and back: headers of messages and arguments of declarations.
use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use serde_json::{Map, Value as Json};
use wire::amqp::{self, Array, Properties, Table, TableBuilder, Value};

fn table_to_json(table: &Table) -> Json {
    let entry = |(name, value): (amqp::ShortStr, Value)| (String::from_utf8_lossy(&name).into_owned(), to_json(&value));
    Json::Object(table.iter().map(entry).collect())
}

fn text(bytes: &Bytes) -> Json {
    String::from_utf8_lossy(bytes).into_owned().into()
}

/// Bytes that are not text come as Base64.
pub fn to_json(value: &Value) -> Json {
    match value {
        Value::Void => Json::Null,
        Value::Bool(value) => (*value).into(),
        Value::Str(bytes) => text(bytes),
        Value::Bytes(bytes) => BASE64.encode(bytes).into(),
        Value::Timestamp(number) | Value::U64(number) => (*number).into(),
        Value::F32(number) => (*number).into(),
        Value::F64(number) => (*number).into(),
        Value::Decimal(decimal) => (f64::from(decimal.value) / 10f64.powi(decimal.scale.into())).into(),
        Value::Array(array) => array.iter().map(|value| to_json(&value)).collect(),
        Value::Table(inner) => table_to_json(inner),
        number => number.as_integer().into(),
    }
}

/// # Errors
/// A name is too long for AMQP, or the object nests too deep.
pub fn table_from_json(given: &Map<String, Json>) -> amqp::Result<Table> {
    let put = |table: TableBuilder, (name, value): (&String, &Json)| Ok(table.put(name, &from_json(value)?));
    given.iter().try_fold(TableBuilder::default(), put)?.build()
}

/// # Errors
/// As [`table_from_json`].
pub fn from_json(value: &Json) -> amqp::Result<Value> {
    Ok(match value {
        Json::Null => Value::Void,
        Json::Bool(value) => Value::Bool(*value),
        Json::Number(number) => match number.as_i64() {
            Some(number) => Value::I64(number),
            None => Value::F64(number.as_f64().unwrap_or_default()),
        },
        Json::String(text) => Value::text(text),
        Json::Array(values) => {
            Value::Array(Array::new(&values.iter().map(from_json).collect::<amqp::Result<Vec<_>>>()?)?)
        }
        Json::Object(inner) => Value::Table(table_from_json(inner)?),
    })
}

/// Properties under their names, headers as an object.
pub fn properties_view(properties: Properties) -> BTreeMap<String, Json> {
    let Properties { headers, delivery_mode, priority, timestamp, .. } = &properties;
    let numbers = [
        ("delivery_mode", delivery_mode.map(Json::from)),
        ("priority", priority.map(Json::from)),
        ("timestamp", timestamp.map(Json::from)),
        ("headers", headers.as_ref().map(table_to_json)),
    ];
    let texts = [
        ("content_type", &properties.content_type),
        ("content_encoding", &properties.content_encoding),
        ("correlation_id", &properties.correlation_id),
        ("reply_to", &properties.reply_to),
        ("expiration", &properties.expiration),
        ("message_id", &properties.message_id),
        ("type", &properties.kind),
        ("user_id", &properties.user_id),
        ("app_id", &properties.app_id),
    ];
    let texts = texts.into_iter().map(|(name, value)| (name, value.as_ref().map(|value| text(value.as_bytes()))));
    let given = numbers.into_iter().chain(texts).filter_map(|(name, value)| Some((name.to_owned(), value?)));
    given.collect()
}

//! Reads the keys of one entry. A key that the entry omits has the value of the existing object.

use std::fmt::Display;

use model::controller::topology::DEFAULT_VHOST;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::format::{EntryFields, EntryKind};
use super::report::EntryMessage;

/// Why an entry cannot be applied.
#[derive(Debug)]
pub struct Rejection {
    pub key: Option<String>,
    pub message: String,
}

impl Rejection {
    pub fn new(message: impl Into<String>) -> Self {
        Self { key: None, message: message.into() }
    }

    pub fn of_key(key: &str, reason: impl Display) -> Self {
        Self { key: Some(key.to_owned()), message: format!("{key}: {reason}") }
    }
}

impl<E: std::error::Error> From<E> for Rejection {
    fn from(error: E) -> Self {
        Self::new(error.to_string())
    }
}

pub struct Entry<'a> {
    pub kind: EntryKind,
    pub index: usize,
    pub given: &'a EntryFields,
    /// The existing object, if there is one.
    pub current: Option<&'a EntryFields>,
}

impl Entry<'_> {
    pub fn label(&self) -> String {
        self.kind.label(self.given)
    }

    pub fn message(&self, key: Option<String>, text: impl Display) -> EntryMessage {
        EntryMessage { kind: self.kind, index: self.index, key, message: format!("{:.300}: {text}", self.label()) }
    }

    pub fn check_keys(&self) -> Result<(), Rejection> {
        let known: Vec<&str> = self.kind.keys().collect();
        match self.given.keys().find(|key| !known.contains(&key.as_str())) {
            Some(key) => Err(Rejection::of_key(key, format!("unknown key; the keys are {}", known.join(", ")))),
            None => Ok(()),
        }
    }

    /// The value in the manifest, regardless of the existing object.
    pub fn explicit<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, Rejection> {
        self.given.get(key).map(|value| typed(key, value.clone())).transpose()
    }

    pub fn optional<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, Rejection> {
        let mut value = self.current.and_then(|current| current.get(key)).cloned();
        if let Some(given) = self.given.get(key) {
            merge(value.get_or_insert_default(), given.clone());
        }
        value.map(|value| typed(key, value)).transpose()
    }

    pub fn or_default<T: DeserializeOwned + Default>(&self, key: &str) -> Result<T, Rejection> {
        Ok(self.optional(key)?.unwrap_or_default())
    }

    pub fn required<T: DeserializeOwned>(&self, key: &str) -> Result<T, Rejection> {
        self.optional(key)?.ok_or_else(|| Rejection::of_key(key, "this key is required"))
    }

    pub fn vhost(&self) -> Result<String, Rejection> {
        Ok(self.optional("vhost")?.unwrap_or_else(|| DEFAULT_VHOST.to_owned()))
    }
}

pub fn typed<T: DeserializeOwned>(key: &str, value: Value) -> Result<T, Rejection> {
    serde_json::from_value(value).map_err(|error| Rejection::of_key(key, error))
}

/// A table keeps the keys that `given` omits. Any other value is replaced.
pub fn merge(current: &mut Value, given: Value) {
    match (current, given) {
        (Value::Object(current), Value::Object(given)) => current.extend(given),
        (current, given) => *current = given,
    }
}

/// A string without its quotes, or any other value as JSON.
pub fn plain_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// The values of a table and of its nested tables as text, under keys that are joined by dots.
pub fn flatten<'a>(table: impl IntoIterator<Item = (&'a String, &'a Value)>) -> Vec<(String, String)> {
    let mut values = Vec::new();
    for (key, value) in table {
        match value {
            Value::Object(nested) => {
                values.extend(flatten(nested).into_iter().map(|(inner, text)| (format!("{key}.{inner}"), text)));
            }
            other => values.push((key.clone(), plain_text(other))),
        }
    }
    values
}

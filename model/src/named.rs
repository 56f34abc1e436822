//! Values that are encoded with their field names, so that their types can grow (ADR 019).
//! Inside a positional encoding such a value is one string, which holds JSON. The string's length is bounded like that
//! of any other, JSON declares no lengths of its own, and values nest at most 128 deep.

use serde::de::{self, DeserializeOwned};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};

/// A command, a row or a request. Decoding fails at an unknown field, since acting on the rest could be wrong.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Named<T>(pub T);

/// An answer that is only read. Decoding skips unknown fields, so an older node can use the answer of a newer one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report<T>(pub T);

impl<T: Serialize> Serialize for Named<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let json = serde_json::to_string(&self.0).map_err(ser::Error::custom)?;
        serializer.serialize_str(&json)
    }
}

impl<T: Serialize> Serialize for Report<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Named(&self.0).serialize(serializer)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Named<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = String::deserialize(deserializer)?;
        parse_strictly(&json).map(Named).map_err(de::Error::custom)
    }
}

/// A function of its own, so that the JSON reader of `T` is compiled once, whatever the outer decoder is.
fn parse_strictly<T: DeserializeOwned>(json: &str) -> serde_json::Result<T> {
    let mut reader = serde_json::Deserializer::from_str(json);
    let mut unknown = None;
    // `dyn`, so that two named types share the readers of their common parts.
    let note_unknown: &mut dyn FnMut(serde_ignored::Path<'_>) = &mut |field| {
        unknown.get_or_insert_with(|| field.to_string());
    };
    let value = serde_ignored::deserialize(&mut reader, note_unknown)?;
    reader.end()?;

    match unknown {
        Some(field) => Err(de::Error::custom(format_args!("this version of Flotilla does not know the field {field}"))),
        None => Ok(value),
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Report<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = String::deserialize(deserializer)?;
        serde_json::from_str(&json).map(Report).map_err(de::Error::custom)
    }
}

/// For `skip_serializing_if` of an added field: a value that does not use the field keeps its bytes.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

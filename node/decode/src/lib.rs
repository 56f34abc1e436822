//! Shows Avro and Protobuf messages as JSON, for the web console and the command line (ADR 056).
//!
//! The serializers of a schema registry write a zero byte and a schema id before each message, and the registry stores
//! its schemas in the topic [`SCHEMAS_TOPIC`]. The caller reads that topic with the viewer's permissions, and passes
//! its records to a [`Decoder`]. If decoding fails, the caller shows the bytes.
//!
//! Invariants: this crate does no I/O. Messages and schemas are both untrusted, so `limits.rs` bounds the work for
//! each. A message is decoded completely or not at all.
#![forbid(unsafe_code)]

mod avro;
mod error;
mod json;
mod limits;
mod protobuf;
mod schemas;
#[cfg(test)]
mod tests;

pub use error::DecodeError;
pub use limits::{MESSAGE_BYTES_MAX, REFERENCES_MAX};
pub use schemas::SchemaIndex;
use schemas::{SchemaType, Schemas};

/// The topic of Confluent Schema Registry and Karapace. Both use only its first partition.
pub const SCHEMAS_TOPIC: &str = "_schemas";

/// A key or a value as JSON.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decoded {
    /// `Avro`, `Protobuf` or `JSON`.
    pub format: &'static str,
    pub schema_id: Option<u32>,
    /// Whether the bytes merely parse in this format, and no schema confirms the format.
    pub is_guess: bool,
    /// One line of valid JSON.
    pub json: String,
}

impl Decoded {
    /// For example, `Avro, schema 7`.
    pub fn label(&self) -> String {
        let guess = if self.is_guess { " (guessed)" } else { "" };
        let schema = self.schema_id.map(|id| format!(", schema {id}")).unwrap_or_default();
        format!("{}{guess}{schema}", self.format)
    }
}

/// Decodes messages with the schemas that one viewer has read.
#[derive(Default)]
pub struct Decoder {
    schemas: Schemas,
}

impl Decoder {
    /// Adds the value of the next record of [`SCHEMAS_TOPIC`]. Values other than schemas are ignored.
    pub fn add_schema(&mut self, value: &[u8]) -> Result<(), DecodeError> {
        self.schemas.add(value)
    }

    /// The id of the schema that `bytes` names, if that schema has not been added.
    pub fn missing_schema(&self, bytes: &[u8]) -> Option<u32> {
        let (id, _) = split_schema_id(bytes)?;
        self.schemas.type_of(id).is_none().then_some(id)
    }

    /// Returns `None` for text, which needs no decoding.
    pub fn decode(&mut self, bytes: &[u8]) -> Option<Result<Decoded, DecodeError>> {
        let has_controls = bytes.iter().any(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace());
        (has_controls || str::from_utf8(bytes).is_err()).then(|| self.decode_binary(bytes))
    }

    fn decode_binary(&mut self, bytes: &[u8]) -> Result<Decoded, DecodeError> {
        if bytes.len() > MESSAGE_BYTES_MAX {
            return Err(DecodeError::TooLarge);
        }
        let Some((id, body)) = split_schema_id(bytes) else {
            let json = protobuf::decode(bytes).ok_or(DecodeError::UnknownFormat)?;
            return Ok(Decoded { format: "Protobuf", schema_id: None, is_guess: true, json });
        };

        let schema_type = self.schemas.type_of(id);
        let (format, json) = match schema_type {
            Some(SchemaType::Avro) => ("Avro", self.schemas.avro(id).ok_or(DecodeError::BadSchema(id))?.decode(body)),
            Some(SchemaType::Json) => ("JSON", json::one_line(body)),
            Some(SchemaType::Protobuf) => ("Protobuf", protobuf::skip_indexes(body).and_then(protobuf::decode)),
            None => {
                let message = protobuf::skip_indexes(body).filter(|message| !message.is_empty());
                ("Protobuf", message.and_then(protobuf::decode))
            }
        };

        let is_guess = schema_type.is_none();
        let error = if is_guess { DecodeError::UnknownSchema(id) } else { DecodeError::Mismatch(id) };
        Ok(Decoded { format, schema_id: Some(id), is_guess, json: json.ok_or(error)? })
    }
}

/// Schema ids begin at 1, so a small 64-bit integer, which is a common key, is not mistaken for a header.
fn split_schema_id(bytes: &[u8]) -> Option<(u32, &[u8])> {
    let (id, body) = bytes.strip_prefix(b"\0")?.split_first_chunk::<4>()?;
    let id = u32::from_be_bytes(*id);
    (id > 0).then_some((id, body))
}

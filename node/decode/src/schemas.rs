//! The schemas that a registry has written to its topic. The last record for an id wins. Deletions are ignored, because
//! messages outlive the deletion of their schema. An Avro schema is parsed when a message first needs it.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use crate::avro::AvroSchema;
use crate::error::DecodeError;
use crate::limits::{PARSED_BYTES_MAX, RECORD_OVERHEAD_BYTES, REFERENCES_MAX, SCHEMA_BYTES_MAX, TOPIC_BYTES_MAX};

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum SchemaType {
    Avro,
    Protobuf,
    Json,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Registration {
    id: u32,
    subject: String,
    version: i64,
    schema: String,
    /// Absent for Avro.
    schema_type: Option<SchemaType>,
    references: Option<Vec<SubjectVersion>>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Deserialize)]
struct SubjectVersion {
    subject: String,
    version: i64,
}

#[derive(Default)]
pub struct Schemas {
    by_id: BTreeMap<u32, Registration>,
    ids: BTreeMap<SubjectVersion, u32>,
    added_bytes: usize,
    /// `None` for a schema that cannot be used.
    parsed: BTreeMap<u32, Option<AvroSchema>>,
    parsed_bytes: usize,
}

impl Schemas {
    pub fn add(&mut self, value: &[u8]) -> Result<(), DecodeError> {
        self.added_bytes += value.len() + RECORD_OVERHEAD_BYTES;
        if self.added_bytes > TOPIC_BYTES_MAX {
            return Err(DecodeError::TooManySchemas);
        }

        // A subject such as `:.staging:orders` belongs to another schema context, which has its own ids.
        if let Ok(added) = serde_json::from_slice::<Registration>(value)
            && !added.subject.starts_with(":.")
        {
            self.ids.insert(SubjectVersion { subject: added.subject.clone(), version: added.version }, added.id);
            self.by_id.insert(added.id, added);
            self.forget_parsed();
        }
        Ok(())
    }

    pub fn type_of(&self, id: u32) -> Option<SchemaType> {
        Some(self.by_id.get(&id)?.schema_type.unwrap_or(SchemaType::Avro))
    }

    pub fn avro(&mut self, id: u32) -> Option<&AvroSchema> {
        if !self.parsed.contains_key(&id) {
            if self.parsed_bytes > PARSED_BYTES_MAX {
                self.forget_parsed();
            }
            let schema = self.parse(id);
            self.parsed.insert(id, schema);
        }
        self.parsed.get(&id)?.as_ref()
    }

    fn forget_parsed(&mut self) {
        self.parsed.clear();
        self.parsed_bytes = 0;
    }

    fn parse(&mut self, id: u32) -> Option<AvroSchema> {
        let texts = self.texts(id, &mut BTreeSet::new())?;
        let bytes: usize = texts.iter().map(|text| text.len()).sum();
        if bytes > SCHEMA_BYTES_MAX {
            return None;
        }
        let schema = AvroSchema::parse(&texts)?;
        self.parsed_bytes += bytes;
        Some(schema)
    }

    /// The text of a schema, after the texts of the schemas that it refers to. Omits the ids in `seen`.
    fn texts(&self, id: u32, seen: &mut BTreeSet<u32>) -> Option<Vec<&str>> {
        let mut texts = Vec::new();
        if !seen.insert(id) {
            return Some(texts);
        }
        if seen.len() > REFERENCES_MAX + 1 {
            return None;
        }

        let registration = self.by_id.get(&id)?;
        for reference in registration.references.iter().flatten() {
            texts.append(&mut self.texts(*self.ids.get(reference)?, seen)?);
        }
        texts.push(registration.schema.as_str());
        Some(texts)
    }
}

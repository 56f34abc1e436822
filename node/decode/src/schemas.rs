//! The schemas that a registry has written to its topic. The last record for an id wins. Deletions are ignored, because
//! messages outlive the deletion of their schema. An Avro schema is parsed when a message first needs it.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use crate::avro::AvroSchema;
use crate::error::DecodeError;
use crate::limits::{
    INDEX_BYTES_MAX, PARSED_BYTES_MAX, RECORD_OVERHEAD_BYTES, REFERENCES_MAX, SCHEMA_BYTES_MAX, TOPIC_BYTES_MAX,
};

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

impl Registration {
    fn parse(value: &[u8]) -> Option<Self> {
        // A subject such as `:.staging:orders` belongs to another schema context, which has its own ids.
        serde_json::from_slice::<Self>(value).ok().filter(|parsed| !parsed.subject.starts_with(":."))
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Deserialize)]
struct SubjectVersion {
    subject: String,
    version: i64,
}

/// The offsets of the schemas in their topic, for a caller that cannot keep all schemas in memory.
#[derive(Default)]
pub struct SchemaIndex {
    by_id: BTreeMap<u32, i64>,
    by_version: BTreeMap<SubjectVersion, i64>,
    bytes: usize,
}

impl SchemaIndex {
    /// Adds the next record of the topic. A full index ignores new schemas.
    pub fn add(&mut self, offset: i64, value: &[u8]) {
        let Some(Registration { id, subject, version, .. }) = Registration::parse(value) else { return };
        let name = SubjectVersion { subject, version };
        if !self.by_id.contains_key(&id) || !self.by_version.contains_key(&name) {
            let bytes = self.bytes + name.subject.len() + RECORD_OVERHEAD_BYTES;
            if bytes > INDEX_BYTES_MAX {
                return;
            }
            self.bytes = bytes;
        }
        self.by_id.insert(id, offset);
        self.by_version.insert(name, offset);
    }

    pub fn offset_of(&self, id: u32) -> Option<i64> {
        self.by_id.get(&id).copied()
    }

    /// The offsets of the schemas that the record with `value` refers to directly.
    pub fn references(&self, value: &[u8]) -> Vec<i64> {
        let names = Registration::parse(value).and_then(|parsed| parsed.references).unwrap_or_default();
        names.iter().filter_map(|name| self.by_version.get(name).copied()).collect()
    }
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

        if let Some(added) = Registration::parse(value) {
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

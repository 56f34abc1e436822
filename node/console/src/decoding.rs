//! Decodes the binary keys and values that a page shows or searches (ADR 056).
//! Invariants: schemas are read with the viewer's permissions, and no other request sees them. Data that cannot be
//! decoded is shown as bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use maud::{Html, html};
use model::controller::Topic;
use node_base::message::view::{KEY_SCHEMA_HEADER, VALUE_SCHEMA_HEADER, brief_text};
use node_base::tasks::blocking;
use node_cluster::access::{Permit, Read};
use node_cluster::log::{RAW_FIELD_BYTES_MAX, RawRecord, RecordView, SearchError, read_raw};
use node_decode::{DecodeError, Decoded, Decoder, Encoded, MESSAGE_BYTES_MAX, SCHEMAS_TOPIC, SchemaId};
use tokio::task::yield_now;
use tokio::time::{Instant, timeout};

use super::request::Request;
use super::widgets::badge;

/// The time for decoding a list, and for finding one schema.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// A request forgets its schemas when they exceed this size, and reads them again as needed.
const LOADED_BYTES_MAX: usize = 2 << 20;
/// The records of a list that are within this many offsets share a read.
const NEARBY_OFFSETS: i64 = 200;

// Truncated data must never be decoded.
const _: () = assert!(RAW_FIELD_BYTES_MAX > MESSAGE_BYTES_MAX);

/// The result for a key or a value; `None` for text.
pub type Outcome = Option<Result<Decoded, DecodeError>>;

#[derive(Default)]
pub struct DecodedRecord {
    pub key: Outcome,
    pub value: Outcome,
}

/// The decoded start of the binary keys and values in a list, by partition and offset.
#[derive(Default)]
pub struct Previews {
    keys: BTreeMap<(i32, i64), Html>,
    values: BTreeMap<(i32, i64), Html>,
}

impl Previews {
    pub fn key(&self, partition: i32, offset: i64) -> Option<Html> {
        self.keys.get(&(partition, offset)).cloned()
    }

    pub fn value(&self, partition: i32, offset: i64) -> Option<Html> {
        self.values.get(&(partition, offset)).cloned()
    }
}

/// Decodes for one request. It reads each schema when a record first needs it.
#[derive(Default)]
pub struct RecordDecoder {
    decoder: Decoder,
    loaded_bytes: usize,
    has_updated_index: bool,
    /// Why schemas are missing. No more schemas are read once this is set.
    pub schema_problem: Option<String>,
}

impl RecordDecoder {
    /// Lets a long request find new schemas, and notice that the viewer may no longer read schemas.
    pub fn refresh(&mut self, request: &Request) {
        self.has_updated_index = false;
        self.schema_problem = None;
        if readable(request, SCHEMAS_TOPIC).is_none() {
            *self = Self::default();
        }
    }

    pub async fn key(&mut self, request: &Request, raw: &RawRecord) -> Outcome {
        self.decode(request, Encoded { bytes: raw.key.bytes(), header: &raw.details.0.key_schema }).await
    }

    pub async fn value(&mut self, request: &Request, raw: &RawRecord) -> Outcome {
        self.decode(request, Encoded { bytes: raw.value.bytes(), header: &raw.details.0.value_schema }).await
    }

    async fn decode(&mut self, request: &Request, data: Encoded<'_>) -> Outcome {
        if self.schema_problem.is_none()
            && let Some(id) = self.decoder.missing_schema(data)
        {
            let loaded = timeout(READ_TIMEOUT, Box::pin(self.load_schema(request, id))).await;
            self.schema_problem = loaded.unwrap_or_else(|_| {
                Some(format!("reading topic {SCHEMAS_TOPIC} timed out: reload the page to continue"))
            });
        }
        if self.decoder.needs_parsing(data) {
            blocking(|| self.decoder.decode(data))
        } else {
            self.decoder.decode(data)
        }
    }

    /// Returns the text of a notice if the schema topic cannot be read.
    async fn load_schema(&mut self, request: &Request, id: SchemaId) -> Option<String> {
        let Some(topic) = readable(request, SCHEMAS_TOPIC) else {
            let exists = request.handles.image().topic(SCHEMAS_TOPIC).is_some();
            return exists.then(|| format!("you do not have permission to read topic {SCHEMAS_TOPIC}"));
        };
        let values = match self.read_schema(request, &topic, id).await {
            Ok(values) => values,
            Err(error) => return Some(format!("cannot read topic {SCHEMAS_TOPIC}: {error}")),
        };

        if self.loaded_bytes > LOADED_BYTES_MAX {
            self.decoder = Decoder::default();
            self.loaded_bytes = 0;
        }
        for value in values {
            self.loaded_bytes += value.len();
            if let Err(error) = self.decoder.add_schema(&value) {
                return Some(error.to_string());
            }
        }
        None
    }

    async fn read_schema(
        &mut self,
        request: &Request,
        topic: &Permit<Read, Arc<Topic>>,
        id: SchemaId,
    ) -> Result<Vec<Vec<u8>>, SearchError> {
        if !self.has_updated_index {
            request.schemas.update(&request.handles.log, topic).await?;
            self.has_updated_index = true;
        }
        request.schemas.read(&request.handles.log, topic, id).await
    }

    /// Returns `None` if the record is text, or its leader does not supply the bytes.
    pub async fn record(
        &mut self,
        request: &Request,
        topic: &Permit<Read, Arc<Topic>>,
        view: &RecordView,
    ) -> Option<DecodedRecord> {
        let (partition, offset) = binary_position(view.partition, view)?;
        let raw = read_raw(&request.handles.log, topic, partition as usize, offset, 1).await.ok()?.records.pop()?;
        if raw.offset() != offset {
            return None;
        }
        let key = self.key(request, &raw).await;
        let value = self.value(request, &raw).await;
        Some(DecodedRecord { key, value })
    }

    /// Decodes the records of a list. `wanted` holds the results of [`binary_position`].
    pub async fn previews(&mut self, request: &Request, topic: &str, mut wanted: BTreeSet<(i32, i64)>) -> Previews {
        let mut previews = Previews::default();
        let Some(topic) = readable(request, topic) else { return previews };

        let until = Instant::now() + READ_TIMEOUT;
        while Instant::now() < until {
            let Some((partition, first)) = wanted.pop_first() else { break };
            let last = wanted.range(..(partition, first + NEARBY_OFFSETS)).next_back().map_or(first, |near| near.1);
            let count = (last - first + 1) as usize;
            let read = Box::pin(read_raw(&request.handles.log, &topic, partition as usize, first, count));
            let Ok(scanned) = read.await else {
                wanted.retain(|other| other.0 != partition);
                continue;
            };

            for raw in scanned.records {
                if Instant::now() >= until {
                    break;
                }
                let position = (partition, raw.offset());
                if raw.offset() != first && !wanted.remove(&position) {
                    continue;
                }
                if let Some(Ok(key)) = self.key(request, &raw).await {
                    let text = brief_text(key.shown().as_bytes());
                    previews.keys.insert(position, html! { code title=(key.label()) { (text) } });
                }
                if let Some(Ok(value)) = self.value(request, &raw).await {
                    let text = brief_text(value.shown().as_bytes());
                    previews.values.insert(position, html! { (badge("plain", &value.label())) " " code { (text) } });
                }
                yield_now().await;
            }
        }
        previews
    }
}

/// The partition and offset of a record whose key or value contains an escaped byte, or has a header that names its
/// schema.
pub fn binary_position(partition: i32, view: &RecordView) -> Option<(i32, i64)> {
    let has_escapes = view.key.iter().chain(&view.value).any(|text| text.contains(r"\x"));
    let names_schema =
        view.headers.iter().any(|header| [KEY_SCHEMA_HEADER, VALUE_SCHEMA_HEADER].contains(&header.name.as_str()));
    (has_escapes || names_schema).then_some((partition, view.offset))
}

/// The viewer did not ask for this read, so a denial is not recorded.
fn readable(request: &Request, topic: &str) -> Option<Permit<Read, Arc<Topic>>> {
    let topic = request.handles.image().topic(topic)?.clone();
    request.handles.access.authorize_quietly(&request.caller, Read, topic)
}

//! Decodes the binary keys and values that a page shows or searches (ADR 056).
//! Invariants: schemas are read with the viewer's permissions, and no other request sees them. Data that cannot be
//! decoded is shown as bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use maud::{Markup, html};
use model::controller::Topic;
use node_core::access::{Permit, Read};
use node_core::log::{RAW_FIELD_BYTES_MAX, RecordView, read_raw};
use node_core::message::view::brief_text;
use node_decode::{DecodeError, Decoded, Decoder, MESSAGE_BYTES_MAX, SCHEMAS_TOPIC};
use tokio::task::yield_now;
use tokio::time::Instant;

use super::request::Request;
use super::widgets::badge;

/// No read for a list, or of the schemas, begins after this time.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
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
    keys: BTreeMap<(i32, i64), Markup>,
    values: BTreeMap<(i32, i64), Markup>,
}

impl Previews {
    pub fn key(&self, partition: i32, offset: i64) -> Option<Markup> {
        self.keys.get(&(partition, offset)).cloned()
    }

    pub fn value(&self, partition: i32, offset: i64) -> Option<Markup> {
        self.values.get(&(partition, offset)).cloned()
    }
}

/// Decodes for one request. It reads the schemas when a record first needs one.
#[derive(Default)]
pub struct RecordDecoder {
    decoder: Decoder,
    /// The next offset to read in the schema topic.
    next_schema: i64,
    has_read_schemas: bool,
    /// Why schemas are missing.
    pub schema_problem: Option<String>,
}

impl RecordDecoder {
    /// Lets a long request find new schemas, and notice that the viewer may no longer read schemas.
    pub fn refresh(&mut self, request: &Request) {
        self.has_read_schemas = false;
        if readable(request, SCHEMAS_TOPIC).is_none() {
            *self = Self::default();
        }
    }

    pub async fn decode(&mut self, request: &Request, bytes: &[u8]) -> Outcome {
        if !self.has_read_schemas && self.decoder.lacks_schema(bytes) {
            self.has_read_schemas = true;
            self.schema_problem = Box::pin(self.read_schemas(request)).await;
        }
        self.decoder.decode(bytes)
    }

    /// Returns the text of a notice if the schemas are incomplete.
    async fn read_schemas(&mut self, request: &Request) -> Option<String> {
        let Some(topic) = readable(request, SCHEMAS_TOPIC) else {
            let exists = request.rooms.image().topic(SCHEMAS_TOPIC).is_some();
            return exists.then(|| format!("you do not have permission to read topic {SCHEMAS_TOPIC}"));
        };

        let until = Instant::now() + READ_TIMEOUT;
        while Instant::now() < until {
            let scanned = match read_raw(&request.rooms.log, &topic, 0, self.next_schema, usize::MAX).await {
                Ok(scanned) => scanned,
                Err(error) => return Some(format!("cannot read topic {SCHEMAS_TOPIC}: {error}")),
            };
            for record in &scanned.records {
                if record.labelled.0.transaction.is_none()
                    && let Err(error) = self.decoder.add_schema(record.value.bytes())
                {
                    return Some(error.to_string());
                }
            }

            self.next_schema = scanned.next;
            if scanned.next >= scanned.end {
                return None;
            }
            yield_now().await;
        }
        Some(format!("reading topic {SCHEMAS_TOPIC} timed out"))
    }

    /// Returns `None` if the record is text, or its leader does not supply the bytes.
    pub async fn record(
        &mut self,
        request: &Request,
        topic: &Permit<Read, Arc<Topic>>,
        view: &RecordView,
    ) -> Option<DecodedRecord> {
        let (partition, offset) = binary_position(view.partition, view)?;
        let raw = read_raw(&request.rooms.log, topic, partition as usize, offset, 1).await.ok()?.records.pop()?;
        if raw.offset() != offset {
            return None;
        }
        let key = self.decode(request, raw.key.bytes()).await;
        let value = self.decode(request, raw.value.bytes()).await;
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
            let read = Box::pin(read_raw(&request.rooms.log, &topic, partition as usize, first, count));
            let Ok(scanned) = read.await else {
                wanted.retain(|other| other.0 != partition);
                continue;
            };

            for raw in scanned.records {
                let position = (partition, raw.offset());
                if raw.offset() != first && !wanted.remove(&position) {
                    continue;
                }
                if let Some(Ok(key)) = self.decode(request, raw.key.bytes()).await {
                    previews
                        .keys
                        .insert(position, html! { code title=(key.label()) { (brief_text(key.json.as_bytes())) } });
                }
                if let Some(Ok(value)) = self.decode(request, raw.value.bytes()).await {
                    let text = brief_text(value.json.as_bytes());
                    previews.values.insert(position, html! { (badge("plain", &value.label())) " " code { (text) } });
                }
                yield_now().await;
            }
        }
        previews
    }
}

/// The partition and offset of a record whose key or value contains an escaped byte.
pub fn binary_position(partition: i32, view: &RecordView) -> Option<(i32, i64)> {
    let has_escapes = view.key.iter().chain(&view.value).any(|text| text.contains(r"\x"));
    has_escapes.then_some((partition, view.offset))
}

/// The viewer did not ask for this read, so a denial is not recorded.
fn readable(request: &Request, topic: &str) -> Option<Permit<Read, Arc<Topic>>> {
    let topic = request.rooms.image().topic(topic)?.clone();
    request.rooms.access.authorize_quietly(&request.caller, Read, topic)
}

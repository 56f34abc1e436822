//! One step of a search that also looks at decoded keys and values. A filter matches the stored bytes or their JSON.
//! Invariant: the search resumes after the last record that was examined, so no record is skipped or counted twice.

use std::time::Duration;

use node_cluster::log::{LabelledRecord, RawField, RawRecord, RecordFilter, Search};
use tokio::task::yield_now;
use tokio::time::Instant;

use super::decoding::RecordDecoder;
use super::failure::Result;
use super::request::Request;

/// A step reports its progress after this time.
const STEP_INTERVAL: Duration = Duration::from_millis(500);
/// Decoding lets the node's other tasks run this often.
const YIELD_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Default)]
pub struct Matches {
    pub records: Vec<LabelledRecord>,
    /// The records that might have matched if their binary data could be decoded.
    pub unreadable: u64,
}

/// Advances `search` for a short time, or until it has found `count` records.
pub async fn find(
    request: &Request,
    decoder: &mut RecordDecoder,
    search: &mut Search,
    count: usize,
) -> Result<Matches> {
    let log = &request.handles.log;
    let mut found = Matches::default();
    if search.filter().key.is_empty() && search.filter().value.is_empty() {
        found.records = log.search(search, count).await?;
        return Ok(found);
    }

    let until = Instant::now() + STEP_INTERVAL;
    while !search.is_complete() && found.records.len() < count && Instant::now() < until {
        let mut scanned = search.candidates(log).await?;

        let received = Instant::now();
        let mut resumed = received;
        for record in std::mem::take(&mut scanned.records) {
            if found.records.len() == count || resumed - received >= STEP_INTERVAL {
                scanned.next = record.offset();
                break;
            }
            match is_match(request, decoder, search.filter(), &record).await {
                Some(true) => found.records.push(record.labelled.0),
                Some(false) => {}
                None => found.unreadable += 1,
            }
            if resumed.elapsed() >= YIELD_INTERVAL {
                yield_now().await;
                resumed = Instant::now();
            }
        }
        search.advance(&scanned);
        yield_now().await;
    }
    Ok(found)
}

/// Returns `None` if the result depends on data that cannot be decoded.
async fn is_match(
    request: &Request,
    decoder: &mut RecordDecoder,
    filter: &RecordFilter,
    record: &RawRecord,
) -> Option<bool> {
    let key = contains(request, decoder, &record.key, &filter.key).await;
    if key == Some(false) {
        return key;
    }
    match contains(request, decoder, &record.value, &filter.value).await {
        Some(true) => key,
        other => other,
    }
}

async fn contains(request: &Request, decoder: &mut RecordDecoder, field: &RawField, text: &str) -> Option<bool> {
    // The leader returns a field that does not match only if the field is binary.
    if field.is_match {
        return Some(true);
    }
    let decoded = decoder.decode(request, field.bytes()).await?.ok()?;
    Some(decoded.json.contains(text))
}

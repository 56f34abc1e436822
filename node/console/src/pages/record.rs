//! One record: its body as JSON, text or hex, its deaths, how each protocol sees it, and its body as a file.

use std::sync::Arc;

use axum::BoxError;
use axum::body::Body;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_LENGTH, CONTENT_TYPE};
use axum::response::IntoResponse;
use maud::{Html, html};
use model::controller::Topic;
use node_base::config::units::{SeekTo, StartPosition};
use node_cluster::access::{Permit, Read};
use node_cluster::log::{LabelledRecord, RecordView, SearchError, Uncommitted};
use node_decode::DecodeError;
use node_queues::{EntryForm, EntryReport};
use serde_json::Value;

use super::browse::{controls, turn};
use crate::body;
use crate::decoding::{Outcome, RecordDecoder};
use crate::failure::{Failure, Result};
use crate::frame::Page;
use crate::records::{Entries, death, nullable};
use crate::request::Request;
use crate::text::{bytes, count, kind_title, optional, queue_url, reason, record_url, time, url};
use crate::widgets::{button, card, fields, incomplete, numbers, queue_link, table};

/// The bytes that are read for the page; as many as a [`RecordView`] has.
const SHOWN_BYTES: usize = 64 << 10;
/// A hex dump is almost five times as long as its bytes.
const HEX_BYTES: usize = 16 << 10;
const DEATHS: &str = "header x-death";

pub async fn page(request: &Request) -> Result<Page> {
    let topic = request.readable_topic()?;
    let (index, LabelledRecord { view: mut record, transaction }) = find(request, &topic).await?;
    let (value, state) = tokio::join!(
        request.handles.log.value(&topic, index, record.offset, 0, SHOWN_BYTES),
        request.handles.log.state(topic.partitions[index].group, StartPosition::At(SeekTo::End)),
    );
    let mut decoder = RecordDecoder::default();
    let decoded = Box::pin(decoder.record(request, &topic, &record)).await.unwrap_or_default();
    let image = request.handles.image();
    let queue = image.queue_of_topic(topic.id);

    let deaths = take_deaths(&mut record);
    let mut kafka = vec![
        ("timestamp".to_owned(), format!("{} ({})", time(record.timestamp_ms), record.timestamp_ms)),
        ("key".to_owned(), record.key.clone().unwrap_or_else(|| "null".to_owned())),
    ];
    if let Some(Ok(key)) = &decoded.key {
        kafka.push((format!("key as {}", key.label()), shortened(key.shown())));
    }
    kafka.extend(record.headers.iter().map(|header| (format!("header {}", header.name), header.value.clone())));
    let amqp: Vec<_> = record.amqp.iter().map(|field| (field.name.clone(), field.value.clone())).collect();

    let mut own_view = html! {};
    let mut has_body = true;
    if let Some(entries) = Entries::of(request, &topic) {
        let found = request.handles.queues.inspection().entries_at(&entries.stream, vec![record.offset]).await?;
        let entry = found.get(&record.offset).ok_or(SearchError::NoRecord(record.offset))?;
        own_view = entry_card(entries.form, entry);
        has_body = record.value.is_some();
    }

    let body = html! {
        (uncommitted(transaction))
        (own_view)
        @if let Some(last) = &record.death {
            p.notice.warn { b { "This message was dead-lettered: " } (death(last)) "." }
        }
        @if let Err(error) = &value { (incomplete(Some(&format!("the body is shown as text only: {error}")))) }
        (incomplete(decoder.schema_problem.as_deref()))
        @if has_body { (body_card(&topic, &record, value.as_deref().ok(), &decoded.value, request.text("view"))) }
        @if let Some(deaths) = deaths { (death_table(request, queue.map(|queue| &*queue.vhost), &deaths)) }
        div.pair { (card("Kafka view", fields(&kafka))) (card("AMQP view", fields(&amqp))) }
    };

    let partition = record.partition.to_string();
    let beside = |side, place: i64, label| {
        let query = [("topic", &*topic.name), ("partition", &partition), (side, &place.to_string())];
        button(&url("record", &query), label)
    };
    let controls = html! {
        @if let Ok(state) = state {
            @if state.start < record.offset { (beside("older", record.offset, "Older")) }
            @if record.offset + 1 < state.end { (beside("newer", record.offset + 1, "Newer")) }
        }
        (controls(request, "records", "Browse"))
        @if let Some(queue) = queue { (button(&queue_url("queue", queue), &kind_title(queue.kind()))) }
    };
    Ok(Page::still("topics", &format!("{}-{partition}, offset {}", topic.name, record.offset), controls, body))
}

/// The whole body, byte for byte. The media type never follows the record's own, so no browser runs what it gets.
pub async fn download(request: &Request) -> Result<Page> {
    let topic = request.readable_topic()?;
    let (index, record) = find(request, &topic).await?;
    let RecordView { partition, offset, value_bytes, .. } = record.view;

    let source = (request.handles.clone(), request.caller.clone(), Arc::clone(&topic));
    let parts = futures::stream::try_unfold(0, move |from| {
        let (handles, caller, topic) = source.clone();
        async move {
            if from as u64 >= value_bytes {
                return Ok::<_, BoxError>(None);
            }
            // A permission may end during a long download.
            let topic = handles.access.authorize(&caller, Read, topic)?;
            let part = handles.log.value(&topic, index, offset, from, usize::MAX).await?;
            let next = from + part.len();
            Ok((next > from).then_some((part, next)))
        }
    });

    // The declared length tells the browser of a download that breaks off. A topic's name needs no quoting.
    let headers = [
        (CONTENT_TYPE, "application/octet-stream".to_owned()),
        (CONTENT_DISPOSITION, format!("attachment; filename=\"{}-{partition}-{offset}.bin\"", topic.name)),
        (CONTENT_LENGTH, value_bytes.to_string()),
    ];
    Ok(Page::file((headers, Body::from_stream(parts)).into_response()))
}

/// The record at `offset`, or the nearest one that is `older` or `newer` than a place: compaction leaves gaps.
async fn find(request: &Request, topic: &Permit<Read, Arc<Topic>>) -> Result<(usize, LabelledRecord)> {
    let partition = request.number("partition")?.unwrap_or(0);
    let mut offset = request.number("offset")?.unwrap_or(0);
    if let Some((towards, place)) = turn(request) {
        let mut found = request.handles.log.browse(topic, Some(partition), place, towards, 1).await?;
        if let Some(failure) = found.failure {
            return Err(failure.into());
        }
        offset =
            found.records.pop().ok_or_else(|| Failure::missing("further record next to offset", place))?.view.offset;
    }

    let record = request.handles.log.record(topic, partition, offset).await?;
    Ok((partition, record))
}

fn uncommitted(transaction: Option<Uncommitted>) -> Html {
    let (state, effect) = match transaction {
        Some(Uncommitted::Open) => {
            ("open", "Consumers that read only committed records wait until the transaction ends.")
        }
        Some(Uncommitted::Aborted) => ("aborted", "Only Kafka consumers with read_uncommitted receive the record."),
        None => return html! {},
    };
    html! { p.notice.warn { b { "This record's transaction is " (state) "." } " " (effect) } }
}

fn entry_card(form: EntryForm, entry: &EntryReport) -> Html {
    let (title, id, subject, field) = match form {
        EntryForm::Redis => ("Redis view", "id", "", "field"),
        EntryForm::JetStream => ("NATS view", "sequence", "subject", "header"),
        EntryForm::Bucket => ("NATS view", "revision", "key", "header"),
    };
    let mut all = vec![(id.to_owned(), entry.id.clone())];
    all.extend(entry.subject.clone().map(|text| (subject.to_owned(), text)));
    all.extend(entry.operation.clone().map(|text| ("operation".to_owned(), text)));
    all.extend(entry.fields.iter().map(|it| (format!("{field} {}", it.name), it.value.clone())));
    if entry.more_fields > 0 {
        all.push((format!("{field}s not shown"), count(entry.more_fields)));
    }
    card(title, fields(&all))
}

/// `value` is the start of the body, or `None` if the leader did not return it.
fn body_card(topic: &Topic, record: &RecordView, value: Option<&[u8]>, decoded: &Outcome, wanted: &str) -> Html {
    let title = format!("Body, {}", bytes(record.value_bytes));
    let (Some(text), Some(value)) = (&record.value, value) else {
        return card(&title, html! { pre { (nullable(record.value.as_deref())) } });
    };

    let is_cut = record.value_bytes > value.len() as u64;
    let json = match decoded {
        Some(Ok(decoded)) => Some(body::json(decoded.shown().as_bytes()).unwrap_or_else(|| shortened(decoded.shown()))),
        _ if is_cut => None,
        _ => body::json(value),
    };
    let views: &[&str] = if json.is_some() { &["JSON", "Text", "Hex"] } else { &["Text", "Hex"] };
    let fitting = if json.is_some() || body::is_text(value, is_cut) { views[0] } else { "Hex" };
    let view = if views.contains(&wanted) { wanted } else { fitting };
    let (content, most) = match (view, json) {
        ("JSON", Some(json)) => (json, usize::MAX),
        ("Hex", _) => (body::hex(&value[..value.len().min(HEX_BYTES)]), HEX_BYTES),
        _ => (text.clone(), SHOWN_BYTES),
    };

    let here = record_url(&topic.name, record.partition, record.offset);
    let body = html! {
        div.toolbar {
            p.tabs { @for name in views { a href={ (here) "&view=" (name) } aria-current=(*name == view) { (name) } } }
            button.copy { "Copy" }
            a.button href=(here.replacen("record", "download", 1)) download { "Download" }
        }
        pre.hex[view == "Hex"] { code { (content) } }
        @match decoded {
            Some(Ok(decoded)) => {
                p.note { "Format: " (decoded.label()) "." }
                @if let Some(error) = decoded.schema_error() {
                    p.note { "The names and types of the schema are not shown: " (error.to_string()) "." }
                }
            }
            None | Some(Err(DecodeError::UnknownFormat)) => {}
            Some(Err(error)) => { p.note { "The body is not decoded: " (error.to_string()) "." } }
        }
        @if record.value_bytes > most as u64 {
            p.note { "Showing the first " (bytes(most as u64)) ". Click Download to get the whole body." }
        }
    };
    card(&title, body)
}

fn shortened(json: &str) -> String {
    let end = json.floor_char_boundary(SHOWN_BYTES);
    format!("{}{}", &json[..end], if end < json.len() { "…" } else { "" })
}

/// Takes the header `x-death` out of the record's fields, unless it is cut or is not what a broker writes.
fn take_deaths(record: &mut RecordView) -> Option<Vec<Value>> {
    let index = record.amqp.iter().position(|field| field.name == DEATHS)?;
    let deaths: Vec<Value> = serde_json::from_str(&record.amqp[index].value).ok()?;
    if !deaths.iter().all(|death| death["queue"].is_string() && death["reason"].is_string()) {
        return None;
    }
    record.amqp.remove(index);
    Some(deaths)
}

/// An entry of `x-death` counts the deaths of one queue and reason, and describes the first of them.
fn death_table(request: &Request, vhost: Option<&str>, deaths: &[Value]) -> Html {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let rows = html! {
        @for death in deaths {
            @let queue = text(&death["queue"]);
            @let keys: Vec<_> = death["routing-keys"].as_array().into_iter().flatten().map(text).collect();
            tr {
                td.name { @match vhost.and_then(|vhost| request.handles.queues.topology().queue(vhost, &queue)) {
                    Some(queue) => { (queue_link(&queue)) }
                    None => { (queue) }
                } }
                td.notes {
                    p { (reason(&text(&death["reason"]))) }
                    @if let Some(ms) = death["original-expiration"].as_str() { p.faint { "expiration " (ms) " ms" } }
                }
                (numbers(&[optional(death["count"].as_u64().map(count))]))
                td.time { (optional(death["time"].as_i64().map(|seconds| time(seconds.saturating_mul(1_000))))) }
                td { @match death["exchange"].as_str() {
                    Some("") => { span.faint { "default" } }
                    other => { (other.unwrap_or_default()) }
                } }
                td { (keys.join(", ")) }
            }
        }
    };
    card(
        "Dead-letter history",
        table(&["Queue", "Reason", "#Count", "First occurrence", "Exchange", "Routing keys"], "", rows),
    )
}

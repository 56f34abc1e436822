//! Records as rows of a table, for browsing, searching, the live tail and queues. Those of a Redis stream, a JetStream
//! stream or a bucket appear as its own clients see them.

use maud::{Html, html};
use model::controller::Topic;
use node_cluster::access::{Permit, Read};
use node_cluster::log::{LabelledRecord, LastDeath, Uncommitted};
use node_delivery::StreamHandle;
use node_queues::{EntryForm, EntryReport};

use super::decoding::{Previews, RecordDecoder, binary_position};
use super::failure::Result;
use super::request::Request;
use super::text::{bytes, reason, record_url, time, url};
use super::widgets::{badge, numbers};

/// A stream or a bucket whose entries the caller may read.
pub struct Entries {
    pub form: EntryForm,
    pub stream: Permit<Read, StreamHandle>,
    topic: String,
}

impl Entries {
    /// `None` for another kind of log, and for a caller that may not read the entries.
    pub fn of(request: &Request, topic: &Topic) -> Option<Self> {
        let queue = request.handles.image().queue_of_topic(topic.id)?.clone();
        let form = EntryForm::of(queue.kind())?;
        let stream = request.handles.queues.inspection().readable_stream(&request.caller, &queue)?;
        Some(Self { form, stream, topic: topic.name.clone() })
    }

    pub fn heads(&self) -> &'static [&'static str] {
        match self.form {
            EntryForm::Redis => &["ID", "Time", "Fields", "#Size"],
            EntryForm::JetStream => &["#Sequence", "Subject", "Time", "Data", "#Size"],
            EntryForm::Bucket => &["Key", "#Revision", "Operation", "Time", "Value", "#Size"],
        }
    }

    pub fn row(&self, entry: &EntryReport) -> Html {
        let id = html! { a href=(record_url(&self.topic, 0, entry.offset)) { (entry.id) } };
        let subject = entry.subject.as_deref().unwrap_or_default();
        let queue = self.stream.queue();
        let only = url("queue", &[("vhost", &queue.vhost), ("queue", &queue.name), ("filter", subject)]);
        html! {
            tr.record {
                @match self.form {
                    EntryForm::Redis => { td.time { (id) } }
                    EntryForm::JetStream => { td.number { (id) } td.name { a href=(only) { (subject) } } }
                    EntryForm::Bucket => {
                        @let operation = entry.operation.as_deref().unwrap_or_default();
                        td.name { a href=(only) title="History" { (subject) } }
                        td.number { (id) }
                        td { (badge(if entry.value.is_some() { "good" } else { "bad" }, operation)) }
                    }
                }
                td.time { (time(entry.time_ms)) }
                td.value { (self.content(entry)) }
                (numbers(&[bytes(entry.value_bytes)]))
            }
        }
    }

    /// The fields or the value, on one line.
    pub fn content(&self, entry: &EntryReport) -> Html {
        html! {
            @if self.form == EntryForm::Redis { code { (entry.fields_text()) } }
            @else if let Some(value) = &entry.value { code { (value) } }
        }
    }
}

pub fn heads(entries: Option<&Entries>) -> &'static [&'static str] {
    match entries {
        Some(entries) => entries.heads(),
        None => &["#Partition", "#Offset", "Time", "Key", "Value", "#Size"],
    }
}

/// A row for each record, but none for an entry that was deleted after the scan.
pub async fn rows(
    request: &Request,
    decoder: &mut RecordDecoder,
    topic: &Topic,
    records: &[LabelledRecord],
) -> Result<Vec<Html>> {
    let Some(entries) = Entries::of(request, topic) else {
        let binary = records.iter().filter_map(|record| binary_position(record.view.partition, &record.view)).collect();
        let previews = decoder.previews(request, &topic.name, binary).await;
        return Ok(records.iter().map(|record| row(&topic.name, record, &previews)).collect());
    };
    let offsets: Vec<i64> = records.iter().map(|record| record.view.offset).collect();
    let found = request.handles.queues.inspection().entries_at(&entries.stream, offsets).await?;
    Ok(records.iter().filter_map(|record| found.get(&record.view.offset)).map(|entry| entries.row(entry)).collect())
}

fn row(topic: &str, labelled: &LabelledRecord, previews: &Previews) -> Html {
    let record = &labelled.view;
    let key = previews.key(record.partition, record.offset);
    let value = previews.value(record.partition, record.offset);
    html! {
        tr.record {
            td.number { (record.partition) }
            td.number { a href=(record_url(topic, record.partition, record.offset)) { (record.offset) } }
            td.time { (time(record.timestamp_ms)) }
            td.key { (key.unwrap_or_else(|| nullable(record.key.as_deref()))) }
            td.value {
                @match labelled.transaction {
                    Some(Uncommitted::Open) => { (badge("warn", "open")) " " }
                    Some(Uncommitted::Aborted) => { (badge("bad", "aborted")) " " }
                    None => {}
                }
                (value.unwrap_or_else(|| nullable(record.value.as_deref())))
            }
            (numbers(&[bytes(record.value_bytes)]))
        }
    }
}

pub fn nullable(text: Option<&str>) -> Html {
    html! { @if let Some(text) = text { code { (text) } } @else { i.faint { "null" } } }
}

pub fn death(death: &LastDeath) -> String {
    format!("{} in {}", reason(&death.reason), death.queue)
}

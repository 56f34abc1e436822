//! Records as rows of a table, for browsing, searching, the live tail and queues.

use maud::{Markup, html};
use node_core::log::{LastDeath, RecordView};

use super::text::{bytes, reason, record_url, time};
use super::widgets::numbers;

pub const HEADS: [&str; 6] = ["#Partition", "#Offset", "Time", "Key", "Value", "#Size"];

pub fn rows(topic: &str, records: &[RecordView]) -> Markup {
    html! {
        @for record in records {
            tr.record {
                td.number { (record.partition) }
                td.number { a href=(record_url(topic, record.partition, record.offset)) { (record.offset) } }
                td.time { (time(record.timestamp_ms)) }
                td.key { (nullable(record.key.as_deref())) }
                td.value { (nullable(record.value.as_deref())) }
                (numbers(&[bytes(record.value_bytes)]))
            }
        }
    }
}

pub fn nullable(text: Option<&str>) -> Markup {
    html! { @if let Some(text) = text { code { (text) } } @else { i.faint { "null" } } }
}

pub fn death(death: &LastDeath) -> String {
    format!("{} in {}", reason(&death.reason), death.queue)
}

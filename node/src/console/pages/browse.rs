//! The records of a topic: the newest, a search with its progress, the live tail, and one record as each protocol sees
//! it.

use maud::{Markup, html};
use model::controller::Topic;

use crate::console::frame::Page;
use crate::console::records::{HEADS, death, followed, nullable, rows};
use crate::console::request::{Failure, POSITIONS, Request, Result};
use crate::console::text::{bytes, counted, queue_url, time, url};
use crate::console::widgets::{ROWS, button, card, fields, problem, table};
use crate::queues::SeekTo;
use crate::tools::{FOLLOWED_MAX, Filter, Search};

/// Parameter, label and placeholder.
const FIELDS: [[&str; 3]; 5] = [
    ["partition", "Partition", "all"],
    ["from", "From", "offset or time"],
    ["key", "Key contains", ""],
    ["header", "Header", "name or name=text"],
    ["value", "Value contains", ""],
];

pub async fn search(request: &Request) -> Result<Page> {
    let topic = request.topic()?;
    let is_search = FIELDS[1..].iter().any(|[name, ..]| request.given(name).is_some());
    let found = if is_search { step(request, &topic).await } else { newest(request, &topic).await };
    let found = found.unwrap_or_else(|failure| last_row(problem(&failure.words)));
    let body = html! {
        form.card.search action="records" {
            input type="hidden" name="topic" value=(topic.name);
            @for [name, label, hint] in FIELDS {
                label { (label) input name=(name) value=(request.text(name)) placeholder=(hint); }
            }
            button.primary { "Search" }
            small { "From takes " (POSITIONS) ". Looking moves no cursor." }
        }
        div #found .card { (table(&HEADS, "", found)) }
    };
    Ok(Page::still("topics", &format!("Records of {}", topic.name), controls(request, "tail", "Live tail"), body))
}

async fn newest(request: &Request, topic: &Topic) -> Result<Markup> {
    let logs = followed(request, topic)?;
    let found = request.tools.newest(&logs, &mut vec![0; logs.len()]).await;
    let end = html! {
        span { "The newest " (counted(found.len() as u64, "record")) (scope(request, topic)) "." }
        (button(&request.with(&[("from", "earliest")]), "Read from the start"))
    };
    Ok(html! { (rows(&topic.name, &found)) (last_row(end)) })
}

/// One step of a search. Its last row fetches the next step: at once, or on a click when a page of records is full.
async fn step(request: &Request, topic: &Topic) -> Result<Markup> {
    let all = request.partitions(topic)?;
    let [key, header, value] = ["key", "header", "value"].map(|name| request.text(name).to_owned());
    let mut search = Search {
        partitions: request.number("in")?.unwrap_or(all.start).clamp(all.start, all.end)..all.end,
        from: if request.given("from").is_some() { request.position("from")? } else { SeekTo::Start },
        resume: request.number("at")?,
        filter: Filter { key, header, value },
        progress: 0.0,
    };
    let before = request.number::<u32>("found")?.unwrap_or(0) as usize;
    let wanted = ROWS - before % ROWS;
    let found = request.tools.search(topic, &mut search, wanted).await?;
    let total = before + found.len();
    let is_full = found.len() == wanted;
    let next = request.with(&[
        ("in", &search.partitions.start.to_string()),
        ("at", &search.resume.map(|at| at.to_string()).unwrap_or_default()),
        ("found", &total.to_string()),
    ]);
    let searched = (search.partitions.start - all.start) as f64 + search.progress;
    let end = html! {
        span { (counted(total as u64, "record")) " found. " }
        @if search.partitions.is_empty() { "The search is complete." } @else {
            progress aria-label="Searched" value=(format!("{searched:.3}")) max=(all.len()) {}
            button #more hx-get=(next) hx-trigger=(if is_full { "click" } else { "load, click" }) hx-sync="this:drop"
                hx-select="#found tbody tr" hx-target="closest tr" hx-swap="outerHTML" {
                @if is_full { "Find more" } @else { "Searching…" }
            }
        }
    };
    Ok(html! { (rows(&topic.name, &found)) (last_row(end)) })
}

pub fn tail(request: &Request) -> Result<Page> {
    let topic = request.topic()?;
    request.partitions(&topic)?;
    let end = last_row(html! { "New records" (scope(request, &topic)) " appear at the top. A busy topic is sampled." });
    let body = html! { div.card data-events=(beside(request, "events")) { (table(&HEADS, "", end)) } };
    let controls = html! { button #pause aria-pressed="false" { "Pause" } (controls(request, "records", "Browse")) };
    Ok(Page::still("topics", &format!("Live tail of {}", topic.name), controls, body))
}

pub async fn record(request: &Request) -> Result<Page> {
    let topic = request.topic()?;
    let log = topic.partitions[request.partitions(&topic)?.start].group;
    let offset = request.number("offset")?.unwrap_or(0);
    let record = request.tools.record(log, offset).await?;
    let record = record.ok_or_else(|| Failure::missing("record at offset", &offset.to_string()))?;
    let mut kafka = vec![
        ("timestamp".to_owned(), format!("{} ({})", time(record.timestamp_ms), record.timestamp_ms)),
        ("key".to_owned(), record.key.unwrap_or_else(|| "null".to_owned())),
    ];
    kafka.extend(record.headers.into_iter().map(|(name, value)| (format!("header {name}"), value)));
    let body = html! {
        @if let Some(last) = &record.death { p.notice.warn { b { "This message has died: " } (death(last)) "." } }
        (card(&format!("Body, {}", bytes(record.value_bytes)), html! { pre { (nullable(record.value.as_deref())) } }))
        div.pair { (card("As Kafka sees it", fields(&kafka))) (card("As AMQP sees it", fields(&record.amqp))) }
    };
    let controls = html! {
        (controls(request, "records", "Browse"))
        @if let Some(queue) = request.image().queue_of_topic(topic.id) { (button(&queue_url("queue", queue), "Queue")) }
    };
    Ok(Page::still("topics", &format!("{}-{}, offset {offset}", topic.name, record.partition), controls, body))
}

fn scope(request: &Request, topic: &Topic) -> Markup {
    let is_cut = request.given("partition").is_none() && topic.partitions.len() > FOLLOWED_MAX;
    html! { @if is_cut { " of the first " (FOLLOWED_MAX) " partitions" } }
}

fn last_row(content: Markup) -> Markup {
    html! { tr { td.last colspan=(HEADS.len()) { div { (content) } } } }
}

/// Another page about the same partitions.
fn beside(request: &Request, page: &str) -> String {
    url(page, &[("topic", request.text("topic")), ("partition", request.text("partition"))])
}

fn controls(request: &Request, page: &str, label: &str) -> Markup {
    html! { (button(&beside(request, page), label)) (button(&url("topic", &[("topic", request.text("topic"))]), "Topic")) }
}

//! The records of a topic: page by page, as a search with its progress, and as a live tail.

use std::sync::Arc;

use axum::http::StatusCode;
use maud::{Html, html};
use model::controller::Topic;
use node_base::config::units::{SeekTo, StartPosition};
use node_cluster::access::{Permit, Read};
use node_cluster::log::{BrowseDirection, FOLLOWED_MAX, RecordFilter, Search};
use node_decode::FieldCondition;
use node_queues::EntryQuery;

use crate::decoding::RecordDecoder;
use crate::failure::{Failure, Result};
use crate::frame::Page;
use crate::matching;
use crate::records::{Entries, heads, rows};
use crate::request::{POSITIONS, Request};
use crate::text::{counted, url};
use crate::widgets::{ROWS, button, incomplete, problem, table};

/// Parameter, label and placeholder.
const FIELDS: [[&str; 3]; 6] = [
    ["partition", "Partition", "all"],
    ["from", "From", "offset or time"],
    ["key", "Key contains", ""],
    ["header", "Header", "name or name=text"],
    ["value", "Value contains", ""],
    ["field", "Field of the value", "order.id = 7"],
];

pub async fn search(request: &Request) -> Result<Page> {
    let topic = request.readable_topic()?;
    let is_search = FIELDS[1..].iter().any(|[name, ..]| request.given(name).is_some());
    let entries = Entries::of(request, &topic);
    let found = match &entries {
        _ if is_search => step(request, &topic).await,
        Some(entries) => entry_rows(request, entries).await,
        None => browse(request, &topic).await,
    };
    let (status, found) = match found {
        Ok(found) => (StatusCode::OK, found),
        Err(failure) => (failure.status, last_row(problem(&failure.message))),
    };

    let body = html! {
        form.card.search action="records" {
            input type="hidden" name="topic" value=(topic.name);
            @for [name, label, hint] in FIELDS {
                label { (label) input name=(name) value=(request.text(name)) placeholder=(hint); }
            }
            button.primary { "Search" }
            small { "The From field accepts " (POSITIONS) ". Browsing does not consume records." }
        }
        div #found .card { (table(heads(entries.as_ref()), "", found)) }
    };
    let title = format!("Records of {}", topic.name);
    Ok(Page { status, ..Page::still("topics", &title, controls(request, "tail", "Live tail"), body) })
}

/// The newest records, or those beside a place.
async fn browse(request: &Request, topic: &Permit<Read, Arc<Topic>>) -> Result<Html> {
    let (towards, place) = turn(request).unwrap_or((BrowseDirection::Older, ""));
    let page = request.handles.log.browse(topic, request.number("partition")?, place, towards, ROWS).await?;
    let end = html! {
        span { (counted(page.records.len() as u64, "record")) (scope(request, topic)) ", newest first." }
        @if let Some(place) = &page.newer { (button(&request.with(&[("newer", place), ("older", "")]), "Newer")) }
        @if let Some(place) = &page.older { (button(&request.with(&[("older", place), ("newer", "")]), "Older")) }
        (button(&request.with(&[("from", "earliest"), ("older", ""), ("newer", "")]), "Read from the start"))
    };
    let mut decoder = RecordDecoder::default();
    let rows = rows(request, &mut decoder, topic, &page.records).await?;
    Ok(html! {
        @if let Some(failure) = page.failure {
            (last_row(incomplete(Some(&format!("some records could not be read: {failure}")))))
        }
        @if let Some(reason) = decoder.schema_problem.as_deref() { (last_row(incomplete(Some(reason)))) }
        @for row in &rows { (row) }
        (last_row(end))
    })
}

/// The newest entries of a stream or a bucket, or those from the offset `at` back; of one subject or key, if `filter`
/// names it.
pub async fn entry_rows(request: &Request, entries: &Entries) -> Result<Html> {
    let filter = request.given("filter");
    let query = EntryQuery { from: request.number("at")?, newest_first: true, limit: ROWS, filter };
    let page = request.handles.queues.inspection().entries(&entries.stream, query).await?;
    let end = html! {
        span { @if page.entries.is_empty() { "No entries found on this page." } @else { "Newest first." } }
        @if query.from.is_some() { (button(&request.with(&[("at", "")]), "Newest")) }
        @if let Some(next) = page.next { (button(&request.with(&[("at", &next.to_string())]), "Older")) }
    };
    Ok(html! { @for entry in &page.entries { (entries.row(entry)) } (last_row(end)) })
}

/// The side and the place that a link named Older or Newer asks for.
pub fn turn(request: &Request) -> Option<(BrowseDirection, &str)> {
    let older = request.given("older").map(|place| (BrowseDirection::Older, place));
    older.or(request.given("newer").map(|place| (BrowseDirection::Newer, place)))
}

/// One step of a search. Its last row fetches the next step: at once, or on a click when a page of records is full.
async fn step(request: &Request, topic: &Permit<Read, Arc<Topic>>) -> Result<Html> {
    let from =
        if request.given("from").is_some() { request.position("from")? } else { StartPosition::At(SeekTo::Start) };
    let [key, header, value] = ["key", "header", "value"].map(|name| request.text(name).to_owned());
    let filter = RecordFilter { key, header, value };
    let condition = request.given("field").map(str::parse::<FieldCondition>).transpose().map_err(Failure::invalid)?;
    let mut search = Search::new(topic.clone(), request.number("partition")?, from, filter, request.text("resume"))?;

    let before = request.number::<u32>("found")?.unwrap_or(0) as usize;
    let wanted = ROWS - before % ROWS;
    let mut decoder = RecordDecoder::default();
    let found = Box::pin(matching::find(request, &mut decoder, &mut search, condition.as_ref(), wanted)).await?;
    let rows = rows(request, &mut decoder, topic, &found.records).await?;
    let total = before + rows.len();
    let is_full = rows.len() == wanted;
    let unreadable = request.number::<u64>("unreadable")?.unwrap_or(0).saturating_add(found.unreadable);

    let end = html! {
        span { (counted(total as u64, "record")) " found. " }
        @if unreadable > 0 { span { (counted(unreadable, "binary value")) " could not be decoded. " } }
        (incomplete(decoder.schema_problem.as_deref()))
        @if let Some(token) = search.resume_token() {
            @let next = request.with(&[
                ("resume", &token),
                ("found", &total.to_string()),
                ("unreadable", &unreadable.to_string()),
            ]);
            progress aria-label="Search progress" value=(format!("{:.3}", search.progress())) max="1" {}
            button #more hx-get=(next) hx-trigger=(if is_full { "click" } else { "load, click" }) hx-sync="this:drop"
                hx-select="#found tbody tr" hx-target="closest tr" hx-swap="outerHTML" {
                @if is_full { "Find more" } @else { "Searching…" }
            }
        } @else { "The search is complete." }
    };
    Ok(html! { @for row in &rows { (row) } (last_row(end)) })
}

pub fn tail(request: &Request) -> Result<Page> {
    let topic = request.topic()?;
    request.tail("")?;
    let end = last_row(html! { "New records" (scope(request, &topic)) " appear at the top. Busy topics are sampled." });
    let heads = heads(Entries::of(request, &topic).as_ref());
    let body = html! { div.card data-events=(beside(request, "events")) { (table(heads, "", end)) } };
    let controls = html! { button #pause aria-pressed="false" { "Pause" } (controls(request, "records", "Browse")) };
    Ok(Page::still("topics", &format!("Live tail of {}", topic.name), controls, body))
}

fn scope(request: &Request, topic: &Topic) -> Html {
    let is_cut = request.given("partition").is_none() && topic.partitions.len() > FOLLOWED_MAX;
    html! { @if is_cut { " of the first " (FOLLOWED_MAX) " partitions" } }
}

fn last_row(content: Html) -> Html {
    html! { tr { td.last colspan=(heads(None).len()) { div { (content) } } } }
}

/// Another page about the same partitions.
fn beside(request: &Request, page: &str) -> String {
    url(page, &[("topic", request.text("topic")), ("partition", request.text("partition"))])
}

pub fn controls(request: &Request, page: &str, label: &str) -> Html {
    html! { (button(&beside(request, page), label)) (button(&url("topic", &[("topic", request.text("topic"))]), "Topic")) }
}

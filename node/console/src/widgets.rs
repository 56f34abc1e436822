//! The pieces that pages are made of.

use std::fmt::Display;
use std::ops::Range;

use maud::{Html, ToHtml, html};
use model::balance::Move;
use model::controller::internal::STRINGS_TOPIC;
use model::controller::topology::{DEFAULT_VHOST, LogKind, Queue};
use model::{NodeId, PartitionIndex};
use node_delivery::NamedCursorReport;
use node_services::monitor::Lag;

use super::names::{queue_behind, topic_in_words};
use super::references::with_manual_links;
use super::request::Request;
use super::text::{bytes, count, cursor_url, lag_records, lag_time, nodes, queue_url, sentence, url};

/// The rows of one page of a table.
pub const ROWS: usize = 50;

pub fn card(title: &str, body: Html) -> Html {
    html! { section.card aria-label=(title) { h2 { (title) } (body) } }
}

/// Large figures, each with its label.
pub fn figures(figures: &[(&str, String)]) -> Html {
    html! { dl.figures { @for (label, value) in figures { div { dt { (label) } dd { (value) } } } } }
}

pub fn fields(fields: &[(impl ToHtml, String)]) -> Html {
    html! { dl.fields { @for (name, value) in fields { dt { (name) } dd { (value) } } } }
}

pub fn is_empty(html: &Html) -> bool {
    html.clone().into_string().is_empty()
}

/// A head that begins with `#` stands above numbers. Without rows, the text `empty` is shown.
pub fn table(heads: &[&str], empty: &str, rows: Html) -> Html {
    if is_empty(&rows) {
        return html! { p.empty { (empty) } };
    }
    html! {
        div.table { table {
            thead { tr { @for head in heads { th.number[head.starts_with('#')] { (head.trim_start_matches('#')) } } } }
            tbody { (rows) }
        } }
    }
}

/// Cells of numbers.
pub fn numbers(numbers: &[String]) -> Html {
    html! { @for number in numbers { td.number.faint[number == "0"] { (number) } } }
}

/// The rows of the page that the parameter `name` chooses, and links to the pages beside it.
pub fn paged(request: &Request, name: &str, total: usize) -> (Range<usize>, Html) {
    let last = total.div_ceil(ROWS).max(1);
    let page = request.text(name).parse().unwrap_or(1_usize).clamp(1, last);
    let rows = (page - 1) * ROWS..total.min(page * ROWS);
    let turn = |page: usize, label| button(&request.with(&[(name, &page.to_string())]), label);
    let pager = html! {
        @if last > 1 {
            p.pager {
                span { (count(rows.start + 1)) " to " (count(rows.end)) " of " (count(total)) }
                @if page > 1 { (turn(page - 1, "Previous")) }
                @if page < last { (turn(page + 1, "Next")) }
            }
        }
    };
    (rows, pager)
}

/// The box that filters a page's list.
pub fn filter(request: &Request) -> Html {
    html! {
        form #filter role="search" action=(request.page) hx-morph-skip {
            @for (name, value) in &request.query {
                @if name != "q" && name != "page" { input type="hidden" name=(name) value=(value); }
            }
            input type="search" name="q" value=(request.text("q")) placeholder="Filter by name" aria-label="Filter";
        }
    }
}

pub fn button(url: &str, label: &str) -> Html {
    html! { a.button href=(url) { (label) } }
}

/// `tone` is a class of the style sheet: `good`, `warn`, `bad`, `plain`, or a message's state.
pub fn badge(tone: &str, text: &str) -> Html {
    html! { span class={ "badge " (tone) } { (text) } }
}

pub fn problem(message: &str) -> Html {
    html! { p.notice.bad role="alert" { (with_manual_links(&sentence(message))) } }
}

/// `message` has no initial capital and no final period.
pub fn warning(message: &str) -> Html {
    html! { p.notice.warn { b { "Warning:" } " " (with_manual_links(message)) @if !message.ends_with('?') { "." } } }
}

/// Says what the page's list lacks, if anything.
pub fn incomplete(lacks: Option<&str>) -> Html {
    html! { @if let Some(lacks) = lacks { p.notice.warn { (with_manual_links(&sentence(lacks))) } } }
}

/// Says that the parameter `name` narrows the page, if it does.
pub fn narrowed(request: &Request, name: &str, words: &str) -> Html {
    let Some(value) = request.given(name) else { return html! {} };
    let value = if name == "topic" { topic_in_words(&request.handles.image(), value) } else { value.to_owned() };
    html! { p.notice.plain { (words) " " b { (value) } ". " a href=(request.with(&[(name, "")])) { "Show all" } } }
}

/// A name with its whitespace highlighted, except for single spaces between words. A browser would hide the rest, so
/// that different names would look the same.
pub fn spaced(name: &dyn Display) -> Html {
    let letters: Vec<char> = name.to_string().chars().collect();
    let runs = letters.chunk_by(|left, right| left.is_whitespace() == right.is_whitespace());
    let runs: Vec<String> = runs.map(|run| run.iter().collect()).collect();
    html! {
        @for (index, run) in runs.iter().enumerate() {
            @let is_between_words = run == " " && index > 0 && index + 1 < runs.len();
            @if run.trim().is_empty() && !is_between_words {
                span.space title="The name contains whitespace here" { (run) }
            } @else {
                (run)
            }
        }
    }
}

/// A link to the topic or group of this name.
pub fn link(kind: &str, name: &str) -> Html {
    html! { a.name href=(url(kind, &[(kind, name)])) { (spaced(&name)) } }
}

/// A link to a topic, or to its queue or stream if the topic has a generated name.
pub fn topic_link(request: &Request, topic: &str) -> Html {
    let image = request.handles.image();
    match queue_behind(&image, topic) {
        Some(queue) => html! { span.faint { (queue.kind()) " " } (queue_link(queue)) },
        None => link("topic", topic),
    }
}

/// The log of Redis' strings has no page.
pub fn partition_link(request: &Request, topic: &str, index: PartitionIndex) -> Html {
    if topic == STRINGS_TOPIC {
        return html! { b { (LogKind::RedisStrings) } };
    }
    let is_numbered = queue_behind(&request.handles.image(), topic).is_none();
    html! { (topic_link(request, topic)) @if is_numbered { "-" (index) } }
}

pub fn queue_link(queue: &Queue) -> Html {
    queue_link_to(&queue_url("queue", queue), queue)
}

/// The name and the virtual host of a queue, as a link to `address`.
pub fn queue_link_to(address: &str, queue: &Queue) -> Html {
    html! {
        a.name href=(address) { (spaced(&queue.name)) }
        @if queue.vhost != DEFAULT_VHOST { span.faint { " in " (spaced(&queue.vhost)) } }
    }
}

pub fn cursor_link(cursor: &NamedCursorReport) -> Html {
    html! { a.name href=(cursor_url("cursor", cursor)) { (spaced(&cursor.name)) } }
}

pub fn leader(node: Option<NodeId>) -> Html {
    node.map_or_else(|| badge("bad", "no leader"), |node| badge("plain", &format!("node {node}")))
}

/// The cells of a lag in records and in time.
pub fn lag_cells(lag: Lag) -> Html {
    html! { (numbers(&[lag_records(lag)])) td.number.slow[lag.is_slow()] { (lag_time(lag)) } }
}

/// The first moves of a plan or an operation.
pub fn moves(request: &Request, moves: &mut dyn Iterator<Item = &Move>) -> Html {
    let rows = html! {
        @for one in moves.take(ROWS) {
            tr {
                td { (partition_link(request, &one.topic, one.index)) }
                td { (nodes(&one.from)) " → " (nodes(&one.to)) }
                (numbers(&[bytes(one.bytes)]))
            }
        }
    };
    table(&["Partition", "Replica nodes (leader first)", "#To copy"], "No partitions need to move.", rows)
}

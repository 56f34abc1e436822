//! Named cursors: their counts and lag, their messages, consumers and rules.

use std::collections::BTreeMap;

use maud::{Html, html};
use model::PartitionIndex;
use node_cluster::access::{Describe, Read};
use node_delivery::{CursorConsumer, CursorMessage, CursorMessageState, NamedCursorDetail, NamedCursorReport};
use node_queues::{EntryForm, EntryReport};
use node_services::monitor::Lag;

use crate::decoding::{Previews, RecordDecoder, binary_position};
use crate::failure::Result;
use crate::frame::Page;
use crate::listing::{Key, Listing};
use crate::names::in_vhost;
use crate::records::{Entries, nullable};
use crate::request::Request;
use crate::text::{count, counted, cursor_url, known, lag_time, optional, record_url, time, url};
use crate::widgets::{badge, button, card, fields, figures, link, numbers, partition_link, problem, spaced, table};

/// The messages of one page.
const MESSAGES: usize = 15;

pub async fn one(request: &Request) -> Result<Page> {
    let named = request.cursor(Describe)?;
    let administration = request.handles.queues.delivery().administration();
    let NamedCursorDetail { cursor, consumers } = administration.cursor_detail(&named).await?;
    let from = request.number("from")?.unwrap_or(0);
    let kind = named.stream.queue().kind();
    let peeked = match request.handles.access.authorize_quietly(&request.caller, Read, named.into_inner()) {
        Some(readable) => Some(administration.peek_cursor(&readable, from, MESSAGES + 1).await),
        None => None,
    };

    let entries = request.handles.image().topic(&cursor.topic).and_then(|topic| Entries::of(request, topic));
    let mut found = BTreeMap::new();
    if let (Some(entries), Some(Ok(peeked))) = (&entries, &peeked) {
        let offsets: Vec<i64> = peeked.iter().map(|message| message.offset).collect();
        found = request.handles.queues.inspection().entries_at(&entries.stream, offsets).await?;
    }
    let mut previews = Previews::default();
    if let (None, Some(Ok(peeked))) = (&entries, &peeked) {
        let binary = peeked.iter().filter_map(|it| binary_position(cursor.partition, it.record.as_ref()?)).collect();
        previews = RecordDecoder::default().previews(request, &cursor.topic, binary).await;
    }

    let mut shown = vec![("Behind", lag_time(Lag::of_cursor(&cursor)))];
    shown.extend(counts(&cursor).map(|(label, number)| (label, known(number.map(count)))));
    let body = html! {
        @if cursor.share {
            p.notice.plain { "This cursor tracks one partition of the share group " (link("group", &cursor.name)) "." }
        } @else if let Some(form) = EntryForm::of(kind) {
            @let stream = url("queue", &[("vhost", &cursor.vhost), ("queue", &cursor.stream)]);
            p.notice.plain {
                "A " (form.cursor_noun()) " of the " (kind.to_string()) " "
                a.name href=(stream) { (spaced(&cursor.stream)) } "."
            }
        }
        (notices(&cursor))
        (figures(&shown))
        @match peeked {
            Some(Ok(peeked)) => { (messages(request, &cursor, &peeked, entries.as_ref(), &found, &previews)) }
            Some(Err(error)) => { (problem(&error.to_string())) }
            None => { p.notice.plain { "You do not have permission to read the messages of this cursor." } }
        }
        div.pair { (consumer_table(request, &consumers)) (settings(request, &cursor)) }
    };
    let actions = [("redrive-cursor", "Redrive"), ("seek-cursor", "Seek"), ("delete-cursor", "Delete")];
    let controls = html! { @for (page, label) in actions { (button(&cursor_url(page, &cursor), label)) } };
    let title = format!("{} · {}", in_vhost(&cursor.stream, &cursor.vhost), cursor.name);
    Ok(Page::live("cursors", &title, controls, body))
}

fn counts(cursor: &NamedCursorReport) -> [(&'static str, Option<u64>); 4] {
    let figures = cursor.figures;
    [
        ("Unread", figures.map(|it| it.unread)),
        ("Pending", figures.map(|it| it.pending)),
        ("Lost", figures.map(|it| it.lost)),
        ("Dead", figures.map(|it| it.dead)),
    ]
}

fn notices(cursor: &NamedCursorReport) -> Html {
    let figures = cursor.figures.unwrap_or_default();
    let why_waiting = match cursor.share {
        true => {
            "cannot be forwarded yet. Check that the dead-letter topic exists and has \
             errors.deadletterqueue.group.enable=true."
        }
        false => "cannot be forwarded yet. Check that the dead-letter topic exists.",
    };
    let all = [
        ("bad", figures.revivable, "dead message", "can be redriven."),
        ("bad", figures.dead_waiting, "dead letter", why_waiting),
        (
            "plain",
            figures.dead_without_record,
            "dead message",
            "cannot be redriven: the data was deleted from the log.",
        ),
        (
            "warn",
            figures.pending_without_record,
            "pending message",
            "cannot be redelivered: the data was deleted from the log.",
        ),
    ];
    html! {
        @if let Some(until_ms) = figures.paused_until_ms {
            p.notice.warn {
                b { "Paused" } " until " (time(until_ms)) " UTC. A NATS client can resume the consumer earlier."
            }
        }
        @for (tone, number, noun, words) in all {
            @if number > 0 { p class={ "notice " (tone) } { b { (counted(number, noun)) } " " (words) } }
        }
    }
}

/// `found` has the messages of a stream or a bucket as its own clients see them, by offset.
fn messages(
    request: &Request,
    cursor: &NamedCursorReport,
    peeked: &[CursorMessage],
    entries: Option<&Entries>,
    found: &BTreeMap<i64, EntryReport>,
    previews: &Previews,
) -> Html {
    let form = entries.map(|entries| entries.form);
    let (first, last) = match form {
        None => ("#Offset", "Value"),
        Some(EntryForm::Redis) => ("#ID", "Fields"),
        Some(EntryForm::JetStream) => ("#Sequence", "Subject and data"),
        Some(EntryForm::Bucket) => ("#Revision", "Key and value"),
    };
    let id = |message: &CursorMessage| match form {
        None => message.offset.to_string(),
        Some(EntryForm::Redis) => message.id.clone(),
        Some(EntryForm::JetStream | EntryForm::Bucket) => (message.offset + 1).to_string(),
    };
    let rows = html! {
        @for message in peeked.iter().take(MESSAGES) {
            @let tone = match message.state {
                CursorMessageState::Unread => "ready",
                CursorMessageState::Pending => "unacknowledged",
                CursorMessageState::Dead => "dead",
            };
            tr {
                td.number { a href=(record_url(&cursor.topic, cursor.partition, message.offset)) { (id(message)) } }
                td { (badge(tone, message.state.word())) }
                td.name { (spaced(&optional(message.consumer.clone()))) }
                (numbers(&[optional(message.deliveries.map(count))]))
                @if let (Some(entries), Some(entry)) = (entries, found.get(&message.offset)) {
                    td.time { (time(entry.time_ms)) }
                    td.value { @if let Some(subject) = &entry.subject { (subject) " " } (entries.content(entry)) }
                } @else if let Some(record) = &message.record {
                    td.time { (time(record.timestamp_ms)) }
                    td.value {
                        @if let Some(preview) = previews.value(cursor.partition, record.offset) { (preview) }
                        @else if record.value.is_some() || record.headers.is_empty() {
                            (nullable(record.value.as_deref()))
                        } @else { @for header in &record.headers { code { (header.name) "=" (header.value) } " " } }
                    }
                } @else { td.faint colspan="2" { "The record was deleted from the log." } }
            }
        }
    };
    let body = html! {
        (table(&[first, "State", "Consumer", "#Deliveries", "Written", last], "No messages to show.", rows))
        p.pager {
            @if request.given("from").is_some() { (button(&request.with(&[("from", "")]), "First")) }
            @if let Some(next) = peeked.get(MESSAGES) {
                (button(&request.with(&[("from", &next.offset.to_string())]), "Next"))
            }
        }
    };
    card("Messages", body)
}

fn consumer_table(request: &Request, consumers: &[CursorConsumer]) -> Html {
    let mut listing = Listing::new(request, "consumers", ["Consumer", "#Pending", "Last seen"]);
    let consumers =
        listing.page(consumers, |it| [Key::text(&it.name), Key::number(it.pending), Key::number(it.seen_ms)]);
    let rows = html! {
        @for consumer in consumers {
            tr {
                td.name { (spaced(&consumer.name)) }
                (numbers(&[count(consumer.pending)]))
                td.time { (time(consumer.seen_ms)) }
            }
        }
    };
    card("Consumers", listing.table("No consumers found.", rows))
}

fn settings(request: &Request, cursor: &NamedCursorReport) -> Html {
    let rules: Vec<(String, String)> = cursor.rules.clone().into_iter().collect();
    let body = html! {
        @if rules.is_empty() { p.empty { "All settings have their default values." } } @else { (fields(&rules)) }
        p.note { "The cursor reads " (partition_link(request, &cursor.topic, PartitionIndex(cursor.partition))) "." }
    };
    card("Settings", body)
}

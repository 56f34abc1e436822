//! Queues: counts by state, the cursor over the log, single messages, consumers and dead letters.

use maud::{Markup, html};
use model::controller::topology::Queue;
use model::exchange::Destination;

use crate::console::failure::Result;
use crate::console::frame::Page;
use crate::console::pictures::{STATES, bindings, history, strip};
use crate::console::records::{death, nullable};
use crate::console::request::Request;
use crate::console::text::{count, known, optional, queue_url, rate, reason, record_url, time, url};
use crate::console::widgets::{
    badge, button, card, fields, figures, filter, numbers, paged, problem, queue_link, table,
};
use crate::monitor::Subject;
use crate::queues::{CursorView, MessageView, PeekState, QueueConsumer, QueueReport, QueueStats};

/// The messages of one page.
const MESSAGES: usize = 15;

pub async fn list(request: &Request) -> Result<Page> {
    let all_stats = request.queues.all_queue_stats().await;
    let image = request.image();
    let matches = request.filter();
    let queues = image.topology.vhosts.values().flat_map(|vhost| vhost.queues.values());
    let queues: Vec<_> = queues.filter(|queue| matches(&queue.name) || matches(&queue.vhost)).collect();
    let (shown, pager) = paged(request, "page", queues.len());
    let rows = html! {
        @for queue in &queues[shown] {
            @let stats = all_stats.get(&queue.partition_group);
            tr {
                td { (queue_link(queue)) @if stats.is_none() { " " (badge("bad", "the leader does not answer")) } }
                (numbers(&counts(stats).map(|(_, count)| count)))
                (numbers(&[
                    known(stats.map(|stats| rate(stats.traffic.publish_rate))),
                    known(stats.map(|stats| rate(stats.traffic.deliver_rate))),
                ]))
            }
        }
    };
    let heads = ["Queue", "#Ready", "#Unacknowledged", "#Delayed", "#Dead", "#Consumers", "#In/s", "#Out/s"];
    let body = html! { div.card { (table(&heads, "No queues found.", rows)) (pager) } };
    Ok(Page::live("queues", "Queues", html! { (filter(request)) (button("create-queue", "Create queue")) }, body))
}

pub async fn one(request: &Request) -> Result<Page> {
    let queue = request.queue()?;
    let from = request.number("from")?.unwrap_or(0);
    let (report, cursor, consumers, charts) = tokio::join!(
        request.queues.queue_report(&queue),
        request.queues.cursor(&queue, from, MESSAGES + 1),
        request.queues.consumers(&queue),
        history(request, Subject::Queue(queue.partition_group), "Backlog"),
    );
    let deaths = deaths(request, &queue, &report).await;

    let body = html! {
        (figures(&counts(report.stats.as_ref())))
        @match &cursor {
            Ok(cursor) => {
                (card("Cursor", strip(request, cursor)))
                (messages(request, &report.topic, cursor, &consumers))
            }
            Err(error) => { (problem(&error.to_string())) }
        }
        (charts)
        div.pair { (consumer_table(request, cursor.as_ref().ok(), &consumers)) (deaths) }
        div.pair { (sources(request, &queue)) (settings(&report)) }
    };
    let mut records = cursor.iter().flat_map(|cursor| &cursor.messages).flat_map(|message| &message.record);
    let controls = html! {
        @if records.any(|record| record.death.as_ref().is_some_and(|death| death.queue != queue.name)) {
            a.button.primary href={ (queue_url("redrive", &queue)) "&step=plan" } { "Send back" }
        } @else { (button(&queue_url("redrive", &queue), "Redrive")) }
        (button(&url("publish", &[("vhost", &queue.vhost), ("key", &queue.name)]), "Publish"))
        (button(&url("records", &[("topic", &report.topic)]), "Browse"))
        @for (page, label) in [("seek", "Seek"), ("purge", "Purge"), ("delete-queue", "Delete")] {
            (button(&queue_url(page, &queue), label))
        }
    };
    Ok(Page::live("queues", &queue.name, controls, body))
}

fn counts(stats: Option<&QueueStats>) -> [(&'static str, String); 5] {
    let figure = |of: fn(&QueueStats) -> u64| known(stats.map(of).map(count));
    [
        ("Ready", figure(|stats| stats.counts.ready)),
        ("Unacknowledged", figure(|stats| stats.counts.unacked)),
        ("Delayed", figure(|stats| stats.counts.delayed)),
        ("Dead", figure(|stats| stats.dead.all())),
        ("Consumers", figure(|stats| stats.counts.consumers)),
    ]
}

fn messages(request: &Request, topic: &str, cursor: &CursorView, consumers: &[QueueConsumer]) -> Markup {
    let rows = html! {
        @for MessageView { peeked, holder, record } in cursor.messages.iter().take(MESSAGES) {
            @let state = STATES[peeked.state as usize];
            tr {
                td.number { a href=(record_url(topic, 0, peeked.offset)) { (peeked.offset) } }
                td { (badge(state, state)) }
                td.notes {
                    @if let Some(it) = consumers.iter().find(|it| Some(it.key) == *holder) { p { "held by " (it.tag) } }
                    @if let (PeekState::Delayed, Some(at)) = (peeked.state, peeked.not_before) { p { "due " (time(at)) } }
                    @if let Some(at) = peeked.expires_at { p { "expires " (time(at)) } }
                    @if let Some(last) = record.as_ref().and_then(|it| it.death.as_ref()) { p.slow { (death(last)) } }
                }
                (numbers(&[count(peeked.failures)]))
                @if let Some(record) = record {
                    td.time { (time(record.timestamp_ms)) }
                    td.value { (nullable(record.value.as_deref())) }
                } @else { td.faint colspan="2" { "Open the offset to read this message." } }
            }
        }
    };
    let body = html! {
        (table(&["#Offset", "State", "", "#Failures", "Published", "Body"], "No messages wait here.", rows))
        p.pager {
            @if request.given("from").is_some() { (button(&request.with(&[("from", "")]), "First")) }
            @if let Some(next) = cursor.messages.get(MESSAGES) {
                (button(&request.with(&[("from", &next.peeked.offset.to_string())]), "Next"))
            }
        }
    };
    card("Messages", body)
}

fn consumer_table(request: &Request, cursor: Option<&CursorView>, consumers: &[QueueConsumer]) -> Markup {
    let held = |key| cursor?.held_by(key).map(count);
    let (shown, pager) = paged(request, "consumers", consumers.len());
    let rows = html! {
        @for QueueConsumer { key, tag, client, .. } in &consumers[shown] {
            tr {
                td.name { (tag) }
                td { (client) }
                (numbers(&[known(held(*key))]))
            }
        }
    };
    card("Consumers", html! { (table(&["Tag", "Client", "#Holds"], "No consumers found.", rows)) (pager) })
}

async fn deaths(request: &Request, queue: &Queue, report: &QueueReport) -> Markup {
    let dead = report.stats.unwrap_or_default().dead;
    let targets = if dead.all() > 0 { request.queues.dead_letter_targets(queue).await } else { Vec::new() };
    let rows = html! {
        @for (word, number) in dead.by_reason() {
            @if number > 0 { tr { td { (reason(word)) } (numbers(&[count(number)])) } }
        }
    };
    let body = html! {
        (table(&["Reason", "#Messages"], "No deaths are known.", rows))
        @for target in &targets { p.note { "Dead letters went to " (queue_link(target)) "." } }
        @if request.queues.rules(queue).arguments.dead_letter_exchange.is_none() {
            p.note { "The queue has no dead-letter exchange, so dead messages are dropped." }
        }
    };
    card("Deaths", body)
}

fn sources(request: &Request, queue: &Queue) -> Markup {
    let image = request.image();
    let destination = Destination::Queue(queue.name.clone());
    let vhost = image.topology.vhost(&queue.vhost).into_iter();
    let all: Vec<_> = vhost.flat_map(|vhost| vhost.bindings_to(&destination)).map(|binding| &**binding).collect();
    let (shown, pager) = paged(request, "bindings", all.len());
    let body = html! {
        @if all.is_empty() { p.empty { "Only the default exchange leads here." } }
        (bindings(&queue.vhost, &all[shown]))
        (pager)
    };
    card("Bindings", body)
}

fn settings(report: &QueueReport) -> Markup {
    let mut all = vec![
        ("virtual host".to_owned(), report.vhost.clone()),
        ("topic".to_owned(), report.topic.clone()),
        ("leader".to_owned(), optional(report.leader.map(|node| format!("node {node}")))),
        ("policy".to_owned(), optional(report.policy.clone())),
    ];
    for (name, value) in report.policy_definition.iter().chain(&report.arguments) {
        all.push((name.clone(), value.to_string()));
    }
    card("Settings", fields(&all))
}

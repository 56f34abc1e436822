//! Queues: counts by state, the cursor over the log, single messages, consumers and dead letters.

use std::sync::Arc;

use futures::future::join_all;
use maud::{Html, html};
use model::controller::topology::{LogKind, Queue};
use model::exchange::Destination;
use node_cluster::access::Read;
use node_queues::{
    ArgumentsOf, MessageView, PeekState, QueueConsumer, QueueCursorView, QueueReport, QueueStats, STREAM_IN_NAME_ONLY,
    config_in_words,
};
use node_services::monitor::ChartTarget;

use super::transactions;
use crate::decoding::{Previews, RecordDecoder, binary_position};
use crate::failure::Result;
use crate::frame::{Page, section_of};
use crate::listing::{Key, Listing};
use crate::names::in_vhost;
use crate::pictures::{STATES, bindings, history, strip};
use crate::records::{death, nullable};
use crate::request::Request;
use crate::settings::argument;
use crate::text::{count, counted, known, optional, queue_url, rate, reason, record_url, time, url};
use crate::widgets::{
    ROWS, badge, button, card, fields, figures, filter, narrowed, numbers, paged, problem, queue_link, spaced, table,
};

/// The messages of one page.
const MESSAGES: usize = 15;
const DEAD: &str = "Dead";

pub async fn list(request: &Request) -> Result<Page> {
    let all_stats = request.handles.queues.delivery().reports().all_queue_stats().await;
    let stats = |queue: &Queue| all_stats.get(&queue.partition_group);
    let image = request.handles.image();
    let matches = request.filter();
    let queues = image.topology.vhosts.values().flat_map(|vhost| vhost.queues.values());
    let queues = queues.filter(|it| (matches(&it.name) || matches(&it.vhost)) && request.shows_vhost(&it.vhost));
    let (others, queues): (Vec<_>, Vec<_>) = queues.partition(|queue| queue.is_stream());

    let heads = ["Queue", "#Ready", "#Unacknowledged", "#Delayed", "#Dead", "#Consumers", "#In/s", "#Out/s"];
    let mut listing = Listing::new(request, "page", heads);
    let queues = listing.page(queues, |queue| {
        let [ready, unacked, delayed, dead, consumers] = counts(stats(queue)).map(|(_, count)| Key::known(count));
        let [published, delivered] = rates(stats(queue)).map(Key::rate);
        [Key::text(&queue.name), ready, unacked, delayed, dead, consumers, published, delivered]
    });

    let has_deaths = queues.iter().any(|queue| stats(queue).is_some_and(|stats| stats.dead.all() > 0));
    let mut routes =
        if has_deaths { request.handles.queues.inspection().dead_letter_routes().await } else { Vec::new() };
    routes.retain(|route| all_stats.get(&route.target).is_some_and(|stats| stats.counts.ready > 0));

    let rows = html! {
        @for queue in queues {
            @let has_dead_letters = routes.iter().any(|route| route.source == queue.partition_group);
            tr {
                td {
                    (queue_link(queue))
                    @if stats(queue).is_none() { " " (badge("bad", "leader not responding")) }
                }
                @for (label, number) in counts(stats(queue)) {
                    @let number = known(number.map(count));
                    @if label == DEAD && has_dead_letters {
                        td.number { a.badge.dead href=(queue_url("queue", queue)) title="Dead letters" { (number) } }
                    } @else { (numbers(&[number])) }
                }
                (numbers(&rates(stats(queue)).map(|figure| known(figure.map(rate)))))
            }
        }
    };
    let body = html! {
        (narrowed(request, "in", "Showing only virtual host"))
        div.card { (listing.table("No queues found.", rows)) }
        (elsewhere(request, &others))
    };
    let create = button(&url("create-queue", &[("vhost", request.text("in"))]), "Create queue");
    Ok(Page::live("queues", "Queues", html! { (filter(request)) (create) }, body))
}

/// Leads to the streams and buckets that the same filter finds, which AMQP's clients know as queues.
fn elsewhere(request: &Request, others: &[&Arc<Queue>]) -> Html {
    html! {
        @for (page, noun) in [("streams", "stream"), ("buckets", "bucket")] {
            @let number = others.iter().filter(|it| section_of(it.kind()) == page).count() as u64;
            @let address = url(page, &[("in", request.text("in")), ("q", request.text("q"))]);
            @if number > 0 { p.note { "See also " a href=(address) { (counted(number, noun)) } "." } }
        }
    }
}

pub async fn one(request: &Request) -> Result<Page> {
    let queue = request.queue()?;
    if queue.is_stream() {
        return Ok(stream(request, &queue).await);
    }

    let from = request.number("from")?.unwrap_or(0);
    let permit = request.handles.access.authorize_quietly(&request.caller, Read, queue.clone());
    let reports = request.handles.queues.delivery().reports();
    let cursor = async {
        match &permit {
            Some(queue) => reports.cursor_with_records(queue, from, MESSAGES + 1).await,
            None => reports.cursor(&queue, from, 0).await,
        }
    };
    let (report, cursor, consumers, charts) = tokio::join!(
        request.handles.queues.reports().queue(&queue),
        cursor,
        reports.consumers(&queue),
        history(request, ChartTarget::Queue(queue.partition_group), "Backlog"),
    );
    let mut targets = Vec::new();
    if report.stats.is_some_and(|stats| stats.dead.all() > 0) {
        targets = request.handles.queues.inspection().dead_letter_targets(&queue).await;
        targets.truncate(ROWS);
    }
    let dead_letters = dead_letters(request, &targets).await;
    let deaths = deaths(request, &queue, &report, &targets);
    let topic = request.handles.image().topic_by_id(queue.topic).cloned();
    let held = if let Some(topic) = topic {
        transactions::notice(request, &topic).await
    } else {
        html! {}
    };
    let previews = previews(request, &report.topic, cursor.as_ref().ok()).await;

    let body = html! {
        @if queue.is_stream_in_name_only() {
            p.notice.plain { "This queue is not a stream: " (STREAM_IN_NAME_ONLY) "." }
        }
        (dead_letters)
        (held)
        (figures(&counts(report.stats.as_ref()).map(|(label, number)| (label, known(number.map(count))))))
        @match &cursor {
            Ok(cursor) => {
                (card("Message states", strip(request, cursor)))
                @if permit.is_some() { (messages(request, &report.topic, cursor, &consumers, &previews)) }
                @else { p.notice.plain { "You do not have permission to read the messages of this queue." } }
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
            (redrive(&queue))
        }
        (button(&url("publish", &[("vhost", &queue.vhost), ("key", &queue.name)]), "Publish"))
        (button(&url("records", &[("topic", &report.topic)]), "Browse"))
        (button(&url("cursors", &[("topic", &report.topic)]), "Cursors"))
        @for (page, label) in [("move", "Move"), ("seek", "Seek"), ("purge", "Purge"), ("delete-queue", "Delete")] {
            (button(&queue_url(page, &queue), label))
        }
    };
    Ok(Page::live("queues", &in_vhost(&queue.name, &queue.vhost), controls, body))
}

/// A stream has no cursor, so its messages are shown as the records of its topic.
async fn stream(request: &Request, queue: &Queue) -> Page {
    let (report, consumers, charts) = tokio::join!(
        request.handles.queues.reports().queue(queue),
        request.handles.queues.delivery().reports().consumers(queue),
        history(request, ChartTarget::Queue(queue.partition_group), "Backlog"),
    );
    let figure = |of: fn(QueueStats) -> u64| known(report.stats.map(of).map(count));
    let body = html! {
        (figures(&[("Retained", figure(|stats| stats.counts.ready)), ("Consumers", figure(|stats| stats.counts.consumers))]))
        p.notice.plain {
            "This is a RabbitMQ stream: each consumer reads from its own offset, and reading does not delete messages."
        }
        (charts)
        (consumer_table(request, None, &consumers))
        div.pair { (sources(request, queue)) (settings(&report)) }
    };
    let controls = html! {
        (button(&url("publish", &[("vhost", &queue.vhost), ("key", &queue.name)]), "Publish"))
        (button(&url("records", &[("topic", &report.topic)]), "Browse"))
        (button(&queue_url("delete-queue", queue), "Delete"))
    };
    Page::live("streams", &in_vhost(&queue.name, &queue.vhost), controls, body)
}

fn counts(stats: Option<&QueueStats>) -> [(&'static str, Option<u64>); 5] {
    [
        ("Ready", stats.map(|stats| stats.counts.ready)),
        ("Unacknowledged", stats.map(|stats| stats.counts.unacked)),
        ("Delayed", stats.map(|stats| stats.counts.delayed)),
        (DEAD, stats.map(|stats| stats.dead.all())),
        ("Consumers", stats.map(|stats| stats.counts.consumers)),
    ]
}

fn rates(stats: Option<&QueueStats>) -> [Option<f64>; 2] {
    [stats.map(|stats| stats.traffic.publish_rate), stats.map(|stats| stats.traffic.deliver_rate)]
}

/// A notice for each of the dead-letter queues in which messages are ready.
async fn dead_letters(request: &Request, targets: &[Arc<Queue>]) -> Html {
    let stats =
        join_all(targets.iter().map(|target| request.handles.queues.delivery().reports().queue_stats(target))).await;
    html! {
        @for (target, stats) in targets.iter().zip(stats) {
            @if let Some(ready @ 1..) = stats.filter(|_| !target.is_stream()).map(|stats| stats.counts.ready) {
                div.notice.bad.letters {
                    p { b { (counted(ready, "message")) } " in the dead-letter queue " (queue_link(target)) }
                    div.controls { (button(&queue_url("queue", target), "See why")) (redrive(target)) }
                }
            }
        }
    }
}

fn redrive(queue: &Queue) -> Html {
    html! { a.button.primary href={ (queue_url("redrive", queue)) "&step=plan" } { "Redrive" } }
}

async fn previews(request: &Request, topic: &str, cursor: Option<&QueueCursorView>) -> Previews {
    let Some(cursor) = cursor else { return Previews::default() };
    let binary = cursor.messages.iter().filter_map(|message| binary_position(0, message.record.as_ref()?)).collect();
    RecordDecoder::default().previews(request, topic, binary).await
}

fn messages(
    request: &Request,
    topic: &str,
    cursor: &QueueCursorView,
    consumers: &[QueueConsumer],
    previews: &Previews,
) -> Html {
    let rows = html! {
        @for MessageView { peeked, holder, record } in cursor.messages.iter().take(MESSAGES) {
            @let state = STATES[peeked.state as usize];
            tr {
                td.number { a href=(record_url(topic, 0, peeked.offset)) { (peeked.offset) } }
                td { (badge(state, state)) }
                td.notes {
                    @if let Some(it) = consumers.iter().find(|it| Some(it.key) == *holder) {
                        p { "delivered to " (it.tag) }
                    }
                    @if let (PeekState::Delayed, Some(at)) = (peeked.state, peeked.not_before) { p { "due " (time(at)) } }
                    @if let Some(at) = peeked.expires_at { p { "expires " (time(at)) } }
                    @if let Some(last) = record.as_ref().and_then(|it| it.death.as_ref()) { p.slow { (death(last)) } }
                }
                (numbers(&[count(peeked.failures)]))
                @if let Some(record) = record {
                    td.time { (time(record.timestamp_ms)) }
                    td.value { (previews.value(0, record.offset).unwrap_or_else(|| nullable(record.value.as_deref()))) }
                } @else { td.faint colspan="2" { "Click the offset to read this message." } }
            }
        }
    };
    let body = html! {
        (table(&["#Offset", "State", "", "#Failures", "Published", "Body"], "No messages to show.", rows))
        p.pager {
            @if request.given("from").is_some() { (button(&request.with(&[("from", "")]), "First")) }
            @if let Some(next) = cursor.messages.get(MESSAGES) {
                (button(&request.with(&[("from", &next.peeked.offset.to_string())]), "Next"))
            }
        }
    };
    card("Messages", body)
}

fn consumer_table(request: &Request, cursor: Option<&QueueCursorView>, consumers: &[QueueConsumer]) -> Html {
    let held = |key| cursor?.held_by(key);
    let mut listing = Listing::new(request, "consumers", ["Tag", "Client", "#Unacknowledged"]);
    let consumers = listing.page(consumers, |it| [Key::text(&it.tag), Key::text(&it.client), Key::known(held(it.key))]);
    let rows = html! {
        @for QueueConsumer { key, tag, client, connection } in consumers {
            tr {
                td.name { (spaced(&tag)) }
                td { a href=(url("connection", &[("connection", connection)])) { (client) } }
                (numbers(&[known(held(*key).map(count))]))
            }
        }
    };
    card("Consumers", listing.table("No consumers found.", rows))
}

fn deaths(request: &Request, queue: &Queue, report: &QueueReport, targets: &[Arc<Queue>]) -> Html {
    let dead = report.stats.unwrap_or_default().dead;
    let rows = html! {
        @for (word, number) in dead.by_reason() {
            @if number > 0 { tr { td { (reason(word)) } (numbers(&[count(number)])) } }
        }
    };
    let body = html! {
        (table(&["Reason", "#Messages"], "No dead messages have been recorded.", rows))
        @for target in targets { p.note { "Dead letters were sent to " (queue_link(target)) "." } }
        @if request.handles.queues.topology().rules(queue).arguments.dead_letter_exchange.is_none() {
            p.note { "The queue has no dead-letter exchange, so dead messages are dropped." }
        }
    };
    card("Dead messages", body)
}

pub fn sources(request: &Request, queue: &Queue) -> Html {
    let image = request.handles.image();
    let destination = Destination::Queue(queue.name.clone());
    let vhost = image.topology.vhost(&queue.vhost).into_iter();
    let all: Vec<_> = vhost.flat_map(|vhost| vhost.bindings_to(&destination)).map(|binding| &**binding).collect();
    let (shown, pager) = paged(request, "bindings", all.len());
    let body = html! {
        @if all.is_empty() { p.empty { "The queue is bound only to the default exchange." } }
        (bindings(request, &queue.vhost, &all[shown], true))
        (pager)
    };
    card("Bindings", body)
}

pub fn settings(report: &QueueReport) -> Html {
    let mut all = vec![
        ("virtual host".to_owned(), report.vhost.clone()),
        ("topic".to_owned(), report.topic.clone()),
        ("leader".to_owned(), optional(report.leader.map(|node| format!("node {node}")))),
    ];
    if let Some(config) = &report.details.config {
        all.splice(..0, config_in_words(config).into_iter().map(|(name, value)| (name.to_owned(), value)));
        return card("Config", fields(&all));
    }

    all.push(("policy".to_owned(), optional(report.policy.clone())));
    let mut given = vec![(ArgumentsOf::Policy, &report.policy_definition)];
    // Redis' clients give no arguments.
    if report.known_kind() != Some(LogKind::RedisStream) {
        given.push((ArgumentsOf::Queue, &report.arguments));
    }
    for (owner, values) in given {
        all.extend(values.iter().map(|(name, value)| (name.clone(), argument(owner, name, value))));
    }
    all.extend(report.details.delivery_limit_note.clone().map(|text| ("note".to_owned(), text)));
    card("Settings", fields(&all))
}

//! The consumers of all protocols in one list, and the cells with which other pages show some of them.

use maud::{Html, html};
use model::controller::topology::{DEFAULT_VHOST, LogKind};
use node_services::monitor::{ConsumedLog, ConsumerKind, ConsumerList, ConsumerStatus};

use crate::failure::Result;
use crate::frame::Page;
use crate::listing::{Key, Listing};
use crate::request::Request;
use crate::text::{ABSENT, at_least, count, known, url};
use crate::widgets::{badge, filter, incomplete, lag_cells, narrowed, numbers, spaced};

/// The addresses `groups` and `cursors` show a part of the list.
pub async fn list(request: &Request) -> Result<Page> {
    let topic = request.given("topic").map(|_| request.topic()).transpose()?;
    let ConsumerList { rows: mut consumers, lacks } =
        request.handles.monitor.consumers(&request.caller, topic.as_deref()).await;
    let matches = request.filter();
    consumers.retain(|it| matches(&it.name) || it.log.as_ref().is_some_and(|log| matches(&log.name)));
    let is_part = request.page != "consumers";
    if is_part {
        consumers.retain(|consumer| part_of(consumer.kind) == request.page);
    }

    // The lag stands beside the name, where a narrow window shows it.
    let heads =
        ["Consumer", "#Lag", "#Behind", "Kind", "Reads from", "#Members", "#Waiting", "#In flight", "#Dead", "#Lost"];
    let mut listing = Listing::new(request, "page", heads);
    let consumers = listing.page(&consumers, |it| {
        let [records, age] = Key::lag(it.lag());
        let log = it.log.as_ref().map_or(Key::Unknown, |log| Key::text(&log.name));
        let [members, waiting, in_flight, dead, lost] =
            [it.members, it.waiting, it.in_flight, it.dead, it.lost].map(Key::known);
        [Key::text(&it.name), records, age, Key::text(it.kind.key()), log, members, waiting, in_flight, dead, lost]
    });

    let rows =
        html! { @for consumer in consumers { tr { (cells(consumer)) (log_cell(consumer)) (counts(consumer)) } } };
    let body = html! {
        @if is_part {
            p.notice.plain {
                "Showing only " (request.page) ". "
                a href=(url("consumers", &[("topic", request.text("topic"))])) { "Show all kinds" }
            }
        }
        (narrowed(request, "topic", "Showing only the consumers of"))
        (notices(&lacks))
        div.card { (listing.table("No consumers found.", rows)) }
    };
    Ok(Page::live("consumers", "Consumers", filter(request), body))
}

fn part_of(kind: ConsumerKind) -> &'static str {
    match kind {
        ConsumerKind::KafkaGroup | ConsumerKind::ShareGroup => "groups",
        ConsumerKind::Queue => "queues",
        ConsumerKind::RedisGroup | ConsumerKind::JetstreamConsumer | ConsumerKind::Cursor => "cursors",
    }
}

/// Says what a list of consumers lacks.
pub fn notices(lacks: &[String]) -> Html {
    html! { @for lack in lacks { (incomplete(Some(lack.as_str()))) } }
}

/// The address of a consumer's own page.
pub fn address(name: &str, kind: ConsumerKind, log: Option<&ConsumedLog>) -> String {
    let vhost = log.map_or(DEFAULT_VHOST, |log| log.vhost.as_str());
    match kind {
        ConsumerKind::KafkaGroup | ConsumerKind::ShareGroup => url("group", &[("group", name)]),
        ConsumerKind::Queue => url("queue", &[("vhost", vhost), ("queue", name)]),
        ConsumerKind::RedisGroup | ConsumerKind::JetstreamConsumer | ConsumerKind::Cursor => {
            let stream = log.map_or("", |log| log.name.as_str());
            let partition = log.and_then(|log| log.partition).unwrap_or(0).to_string();
            url("cursor", &[("vhost", vhost), ("stream", stream), ("partition", &partition), ("cursor", name)])
        }
    }
}

/// The cells under the heads Consumer, Lag, Behind and Kind.
pub fn cells(consumer: &ConsumerStatus) -> Html {
    html! {
        td { a.name href=(address(&consumer.name, consumer.kind, consumer.log.as_ref())) { (spaced(&consumer.name)) } }
        (lag_cells(consumer.lag()))
        td {
            (consumer.kind.to_string())
            @if consumer.ephemeral { " " (badge("plain", "ephemeral")) }
            @if consumer.paused_until_ms.is_some() { " " (badge("warn", "paused")) }
        }
    }
}

/// The cell under the head Reads.
pub fn log_cell(consumer: &ConsumerStatus) -> Html {
    let Some(log) = &consumer.log else { return html! { td.faint { (ABSENT) } } };
    let kind = LogKind::of_key(&log.kind).unwrap_or(LogKind::Topic);
    let address = if kind == LogKind::Topic {
        url("topic", &[("topic", &log.topic)])
    } else {
        url("queue", &[("vhost", &log.vhost), ("queue", &log.name)])
    };
    html! {
        td {
            span.faint { (kind.to_string()) " " }
            a.name href=(address) { (spaced(&log)) }
            @if log.vhost != DEFAULT_VHOST { span.faint { " in " (log.vhost) } }
        }
    }
}

fn counts(consumer: &ConsumerStatus) -> Html {
    let waiting = consumer.waiting.map(count).map(|figure| if consumer.partial { at_least(figure) } else { figure });
    let in_flight = if consumer.kind == ConsumerKind::KafkaGroup {
        ABSENT.to_owned()
    } else {
        known(consumer.in_flight.map(count))
    };
    let dead = if consumer.kind.counts_dead() { known(consumer.dead.map(count)) } else { ABSENT.to_owned() };
    let lost = if consumer.kind == ConsumerKind::Queue { ABSENT.to_owned() } else { known(consumer.lost.map(count)) };
    numbers(&[known(consumer.members.map(count)), known(waiting), in_flight, dead, lost])
}

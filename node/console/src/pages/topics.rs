//! Topics with their partitions, readers and configs.

use std::collections::BTreeMap;

use maud::{Html, html};
use model::GroupId;
use model::controller::{Image, Partition, Source, Topic};
use node_base::config::units::{SeekTo, StartPosition};
use node_cluster::log::LogState;
use node_groups::ConsumerGroup;
use node_services::monitor::{ChartTarget, ConsumerStatus, Lag};

use super::{consumers, transactions};
use crate::failure::Result;
use crate::frame::Page;
use crate::listing::{Key, Listing};
use crate::names::{listed_name, queue_behind, topic_in_words};
use crate::pictures::history;
use crate::request::Request;
use crate::settings;
use crate::text::{bytes, count, known, lag_records, optional, url};
use crate::widgets::{
    badge, button, card, fields, filter, incomplete, leader, link, numbers, queue_link, queue_link_to,
};

/// The groups named beside a topic in the list.
const READERS_MAX: usize = 3;

type States = BTreeMap<GroupId, LogState>;

pub async fn list(request: &Request) -> Result<Page> {
    let image = request.handles.image();
    let matches = request.filter();
    let mut topics: Vec<&Topic> = image.visible_topics().map(|topic| &**topic).collect();
    topics.retain(|it| !it.is_internal() && (matches(&it.name) || matches(listed_name(&image, &it.name))));
    topics.sort_by_cached_key(|&topic| listed_name(&image, &topic.name));
    let heads = ["Topic", "=Read by", "#Partitions", "#Replicas", "#Offsets", "#Size"];
    let mut listing = Listing::new(request, "page", heads);

    // The leaders are asked about all topics only if their figures decide the order.
    let needs_all = matches!(listing.sorted_by(), "Offsets" | "Size");
    if !needs_all {
        topics = listing.page(topics, |topic| keys(&image, topic, &States::new()));
    }
    let logs = topics.iter().flat_map(|topic| &topic.partitions).map(|placed| placed.group).collect();
    let (states, groups) = tokio::join!(
        request.handles.log.states(logs, StartPosition::At(SeekTo::End)),
        request.handles.groups.gather_groups()
    );
    if needs_all {
        topics = listing.page(topics, |topic| keys(&image, topic, &states));
    }

    let rows = html! {
        @for topic in topics {
            @let readers = readers(&groups.rows, topic);
            tr {
                td { @match queue_behind(&image, &topic.name) {
                    Some(queue) => { (queue_link_to(&url("topic", &[("topic", &topic.name)]), queue)) }
                    None => { (link("topic", &topic.name)) }
                } }
                td {
                    @if let Some(queue) = image.queue_of_topic(topic.id) {
                        div { (queue.kind().to_string()) " " (queue_link(queue)) }
                    }
                    @for (group, lag) in readers.iter().take(READERS_MAX) {
                        div { "group " (link("group", group)) span.faint { " lag " (lag_records(*lag)) } }
                    }
                    @if readers.len() > READERS_MAX { "and " (readers.len() - READERS_MAX) " more" }
                }
                (numbers(&[
                    count(topic.partitions.len()),
                    known(replication(topic).map(count)),
                    known(sum(topic, &states, LogState::records).map(count)),
                    known(sum(topic, &states, |state| state.bytes).map(bytes)),
                ]))
            }
        }
    };
    let body = html! {
        (incomplete(groups.lacks.as_deref()))
        div.card { (listing.table("No topics found.", rows)) }
    };
    Ok(Page::live("topics", "Topics", html! { (filter(request)) (button("create-topic", "Create topic")) }, body))
}

fn keys(image: &Image, topic: &Topic, states: &States) -> [Key; 6] {
    [
        Key::text(listed_name(image, &topic.name)),
        Key::Unknown,
        Key::number(topic.partitions.len()),
        Key::known(replication(topic)),
        Key::known(sum(topic, states, LogState::records)),
        Key::known(sum(topic, states, |state| state.bytes)),
    ]
}

fn replication(topic: &Topic) -> Option<usize> {
    topic.partitions.first().map(|placed| placed.wanted().count())
}

/// `None` unless all leaders have answered.
fn sum(topic: &Topic, states: &States, figure: fn(&LogState) -> u64) -> Option<u64> {
    topic.partitions.iter().map(|placed| states.get(&placed.group).map(figure)).sum()
}

pub async fn one(request: &Request) -> Result<Page> {
    let topic = request.topic()?;
    let image = request.handles.image();
    let (held, charts, partitions, all) = tokio::join!(
        Box::pin(transactions::notice(request, &topic)),
        history(request, ChartTarget::of_topic(&image, topic.id), "Backlog"),
        partitions(request, &topic),
        request.handles.monitor.consumers(&request.caller, Some(&topic)),
    );
    let mut listing = Listing::new(request, "readers", ["Consumer", "#Lag", "#Behind", "Kind", "#Partition"]);
    let partition = |reader: &ConsumerStatus| reader.log.as_ref().and_then(|log| log.partition);
    let readers = listing.page(&all.rows, |reader| {
        let [records, age] = Key::lag(reader.lag());
        [Key::text(&reader.name), records, age, Key::text(reader.kind.key()), Key::known(partition(reader))]
    });
    let rows = html! {
        @for reader in readers {
            tr { (consumers::cells(reader)) (numbers(&[optional(partition(reader).map(count))])) }
        }
    };
    let empty = if all.lacks.is_empty() {
        "No group, cursor or queue reads this topic."
    } else {
        "No consumers found, but the list is incomplete."
    };
    let body = html! {
        (consumers::notices(&all.lacks))
        (held)
        (charts)
        div.pair { (card("Read by", listing.table(empty, rows))) (configs(request, &topic)) }
        (partitions)
    };
    let mut pages = vec![
        ("records", "Browse"),
        ("tail", "Live tail"),
        ("cursors", "Cursors"),
        ("produce", "Produce"),
        ("configure-topic", "Configure"),
        ("delete-topic", "Delete"),
    ];
    let stream = image.queue_of_topic(topic.id).filter(|queue| queue.is_stream());
    if topic.is_internal() {
        pages.retain(|(page, _)| !matches!(*page, "produce" | "delete-topic"));
    } else if stream.and_then(|queue| image.streams().subject_stream(queue)).is_some_and(|rules| rules.limits.is_sealed)
    {
        pages.retain(|(page, _)| *page != "produce");
    }
    let controls = html! { @for (page, label) in pages { (button(&url(page, &[("topic", &topic.name)]), label)) } };
    let is_generated = queue_behind(&image, &topic.name).is_some();
    let body = html! {
        @if let Some(queue) = image.queue_of_topic(topic.id) {
            p.notice.plain {
                "This topic stores the " (queue.kind().to_string()) " " (queue_link(queue)) "."
                @if is_generated { " Kafka clients know the topic as " code.whole { (topic.name) } "." }
            }
        }
        (body)
    };
    let name = topic_in_words(&image, &topic.name);
    let title = if is_generated { format!("Topic of {name}") } else { name };
    Ok(Page::live("topics", &title, controls, body))
}

fn readers<'a>(groups: &'a [ConsumerGroup], topic: &Topic) -> Vec<(&'a str, Lag)> {
    let reader = |group: &'a ConsumerGroup| {
        let mut by_topic = group.partitions.chunk_by(|one, other| one.topic == other.topic);
        Some((group.group.as_str(), Lag::of(by_topic.find(|rows| rows[0].topic == topic.name)?)))
    };
    groups.iter().filter_map(reader).collect()
}

async fn partitions(request: &Request, topic: &Topic) -> Html {
    let logs = topic.partitions.iter().map(|placed| placed.group).collect();
    let states = request.handles.log.states(logs, StartPosition::At(SeekTo::End)).await;
    let mut listing = Listing::new(request, "page", ["Partition", "Leader", "=Replicas", "#Start", "#End", "#Size"]);
    let partitions = listing.page(topic.partitions.iter().enumerate(), |(index, placed)| {
        let state = states.get(&placed.group);
        [
            Key::number(*index),
            Key::known(request.handles.leader(placed.group).node.map(|node| node.0)),
            Key::Unknown,
            Key::known(state.map(|state| state.start)),
            Key::known(state.map(|state| state.end)),
            Key::known(state.map(|state| state.bytes)),
        ]
    });

    let rows = html! {
        @for (index, placed) in partitions {
            @let state = states.get(&placed.group);
            tr {
                td { a href=(url("records", &[("topic", &topic.name), ("partition", &index.to_string())])) { (index) } }
                td { (leader(request.handles.leader(placed.group).node)) }
                td { (replicas(request, placed)) }
                (numbers(&[
                    known(state.map(|state| count(state.start))),
                    known(state.map(|state| count(state.end))),
                    known(state.map(|state| bytes(state.bytes))),
                ]))
            }
        }
    };
    card("Partitions", listing.table("", rows))
}

fn replicas(request: &Request, placed: &Partition) -> Html {
    let behind = request.handles.cluster.replicas().behind(placed.group);
    html! {
        span.badges { @for node in placed.nodes() {
            @if !request.handles.is_alive(node) { (badge("bad", &format!("{node} down"))) }
            @else if behind.contains(&node) { (badge("warn", &format!("{node} behind"))) }
            @else { (badge("good", &node.to_string())) }
        } }
    }
}

fn configs(request: &Request, topic: &Topic) -> Html {
    let mut main = Vec::new();
    let mut others = Vec::new();
    for config in
        request.handles.image().configs().describe_topic(topic, Some(request.handles.node_id()), &Default::default())
    {
        let is_main = config.source == Source::Topic || ["cleanup.policy", "retention.ms"].contains(&config.name);
        let list = if is_main { &mut main } else { &mut others };
        list.push((config.name.to_owned(), optional(config.value.map(|value| settings::config(config.name, &value)))));
    }
    card("Configs", html! { (fields(&main)) details { summary { "Other defaults" } (fields(&others)) } })
}

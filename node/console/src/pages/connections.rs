//! The AMQP connections of all nodes, with their channels and consumers.

use std::collections::BTreeSet;

use maud::{Markup, html};
use node_core::cluster::{ChannelReport, Channels, ConnectionReport};

use crate::failure::Result;
use crate::frame::Page;
use crate::listing::{Key, Listing};
use crate::request::Request;
use crate::text::{ABSENT, count, node_url, optional, time, url};
use crate::widgets::{badge, button, card, fields, filter, incomplete, narrowed, numbers, queue_link};

pub async fn list(request: &Request) -> Result<Page> {
    let node = request.number::<u32>("node")?;
    let (all, blocked) =
        tokio::join!(request.rooms.cluster.gather_connections(), request.rooms.cluster.blocked_connections());
    let is_wanted = wanted(request);
    let connections = all.rows.iter().filter(|it| is_wanted(it) && node.is_none_or(|node| node == it.node.0));

    let heads = ["Client", "State", "User", "Virtual host", "Node", "#Channels", "Since"];
    let mut listing = Listing::new(request, "page", heads);
    let connections = listing.page(connections, |it| {
        [
            Key::text(&client(it)),
            Key::text(state(it, blocked.as_ref()).1),
            Key::text(&it.user),
            Key::text(&it.vhost),
            Key::number(it.node.0),
            Key::number(it.channels),
            Key::number(it.connected_ms),
        ]
    });
    let rows = html! {
        @for connection in connections {
            @let (tone, state) = state(connection, blocked.as_ref());
            tr {
                td { (link(connection)) }
                td { (badge(tone, state)) }
                td { (connection.user) }
                td { (connection.vhost) }
                td.time { a href=(node_url("node", connection.node)) { "node " (connection.node) } }
                (numbers(&[count(connection.channels)]))
                td.time { (time(connection.connected_ms)) }
            }
        }
    };

    let body = html! {
        (incomplete(all.lacks.as_deref()))
        (narrowed(request, "node", "Only the connections to node"))
        div.card { (listing.table("No AMQP connections found.", rows)) }
        p.faint { "These are AMQP clients. Kafka consumers appear in their " a href="groups" { "groups" } "." }
    };
    Ok(Page::live("connections", "Connections", html! { (filter(request)) (button("channels", "Channels")) }, body))
}

pub async fn channels(request: &Request) -> Result<Page> {
    let mut all = request.rooms.queues.cursors().channels(None).await;
    let is_wanted = wanted(request);
    all.by_connection.retain(|(connection, _)| is_wanted(connection));

    let body = html! {
        (incomplete(request.rooms.cluster.lacking_clients(|node| request.rooms.is_alive(node)).as_deref()))
        div.card { (channel_table(request, &all)) }
    };
    Ok(Page::live("connections", "Channels", html! { (filter(request)) (button("connections", "Connections")) }, body))
}

pub async fn one(request: &Request) -> Result<Page> {
    let (connection, mut channels, blocked) = tokio::join!(
        request.connection(),
        request.rooms.queues.cursors().channels(None),
        request.rooms.cluster.blocked_connections()
    );
    let connection = connection?;
    channels.by_connection.retain(|(other, _)| other.name == connection.name);

    let details = [
        ("state", state(&connection, blocked.as_ref()).1.to_owned()),
        ("addresses", connection.name.clone()),
        ("node", connection.node.to_string()),
        ("user", connection.user.clone()),
        ("virtual host", connection.vhost.clone()),
        ("since", time(connection.connected_ms)),
    ];
    let properties: Vec<_> = connection.client.clone().into_iter().collect();
    let body = html! {
        div.pair { (card("Connection", fields(&details))) (card("Client properties", fields(&properties))) }
        (card("Channels", channel_table(request, &channels)))
        (card("Consumers", consumer_table(request, &channels)))
    };
    let close = button(&url("close-connection", &[("connection", &connection.name)]), "Close");
    Ok(Page::live("connections", &client(&connection), close, body))
}

fn channel_table(request: &Request, all: &Channels) -> Markup {
    let heads = ["Client", "#Channel", "#Unacknowledged", "#Prefetch", "#Consumers", "#Unconfirmed", "Mode"];
    let mut listing = Listing::new(request, "page", heads);
    let channels = listing.page(each(all), |(connection, channel)| {
        [
            Key::text(&client(connection)),
            Key::number(channel.number),
            Key::number(channel.state.unacked),
            Key::number(channel.state.prefetch),
            Key::number(channel.consumers.len()),
            Key::number(channel.state.unconfirmed),
            Key::text(mode(channel)),
        ]
    });

    let rows = html! {
        @for (connection, channel) in channels {
            @let state = channel.state;
            tr {
                td { (link(connection)) }
                (numbers(&[count(channel.number), count(state.unacked)]))
                td.number {
                    @if state.prefetch > 0 { (count(state.prefetch)) } @else { span.faint { "no limit" } }
                    @if state.global_prefetch > 0 { ", " (count(state.global_prefetch)) " in all" }
                }
                (numbers(&[channel.consumers.len(), state.unconfirmed].map(count)))
                td { (mode(channel)) }
            }
        }
    };
    listing.table("No channels found.", rows)
}

fn consumer_table(request: &Request, all: &Channels) -> Markup {
    let image = request.rooms.image();
    let mut consumers = Vec::new();
    for (_, channel) in each(all) {
        for (tag, consumer) in &channel.consumers {
            let queue = image.partition_of_group(consumer.queue).and_then(|(topic, _)| image.queue_of_topic(topic.id));
            consumers.extend(queue.map(|queue| (tag, queue, channel.number, consumer)));
        }
    }

    let mut listing = Listing::new(request, "consumers", ["Tag", "Queue", "#Channel", "#Priority", "#Rate limit", ""]);
    let consumers = listing.page(consumers, |(tag, queue, channel, consumer)| {
        let priority = Key::number(consumer.priority);
        [
            Key::text(tag),
            Key::text(&queue.name),
            Key::number(*channel),
            priority,
            Key::known(consumer.max_rate),
            Key::Unknown,
        ]
    });
    let rows = html! {
        @for (tag, queue, channel, consumer) in consumers {
            tr {
                td.name { (tag) }
                td { (queue_link(queue)) }
                (numbers(&[count(channel), consumer.priority.to_string(), optional(consumer.max_rate.map(count))]))
                td { span.badges {
                    (badge("plain", if consumer.no_ack { "automatic acks" } else { "manual acks" }))
                    @if consumer.exclusive { (badge("plain", "exclusive")) }
                } }
            }
        }
    };
    listing.table("The connection has no consumers.", rows)
}

fn each(all: &Channels) -> impl Iterator<Item = (&ConnectionReport, &ChannelReport)> {
    all.by_connection.iter().flat_map(|(connection, channels)| channels.iter().map(move |one| (connection, one)))
}

fn wanted(request: &Request) -> impl Fn(&ConnectionReport) -> bool + use<> {
    let matches = request.filter();
    move |it| matches(&client(it)) || matches(&it.name) || matches(&it.user) || matches(&it.vhost)
}

/// The name that the client gave its connection, or else its address.
fn client(connection: &ConnectionReport) -> String {
    let given = connection.client.get("connection_name").filter(|name| !name.trim().is_empty());
    given.cloned().unwrap_or_else(|| format!("{}:{}", connection.peer_host, connection.peer_port))
}

fn link(connection: &ConnectionReport) -> Markup {
    html! {
        a.name href=(url("connection", &[("connection", &connection.name)])) { (client(connection)) }
        @if let Some(product) = connection.client.get("product") { " " span.faint.name { (product) } }
    }
}

/// Tone and word. `blocked` holds the publishers during a disk alarm.
fn state(connection: &ConnectionReport, blocked: Option<&BTreeSet<String>>) -> (&'static str, &'static str) {
    match blocked {
        None => ("good", "running"),
        Some(blocked) if blocked.contains(&connection.name) => ("bad", "blocked"),
        Some(_) => ("warn", "blocking"),
    }
}

fn mode(channel: &ChannelReport) -> &'static str {
    match (channel.state.confirms, channel.state.transactional) {
        (true, _) => "confirms",
        (_, true) => "transactions",
        _ => ABSENT,
    }
}

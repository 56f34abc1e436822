//! The client connections of all nodes and protocols, and AMQP's channels and consumers.

use maud::{Html, html};
use model::controller::quotas::{Quotas, quota_value};
use node_base::config::units::show_quota;
use node_cluster::{
    BlockedConnections, ChannelReport, Channels, ClientReport, ClientScope, ClientTraffic, ConnectionReport,
    UserTraffic,
};

use crate::failure::Result;
use crate::frame::Page;
use crate::listing::{Key, Listing};
use crate::request::Request;
use crate::text::{ABSENT, at_least, bytes, count, duration, known, node_url, optional, time, url};
use crate::widgets::{badge, button, card, fields, filter, incomplete, narrowed, numbers, queue_link, spaced, table};

/// The users that stand above the list.
const BUSIEST: usize = 5;

pub async fn list(request: &Request) -> Result<Page> {
    let node = request.number::<u32>("node")?;
    let cluster = &request.handles.cluster;
    let (all, blocked) =
        tokio::join!(cluster.connections().gather_clients(ClientScope::All), cluster.connections().blocked());
    let is_wanted = wanted(request);
    let matches = request.filter();
    let clients = all.rows.iter().filter(|it| is_wanted(&it.connection) || matches(&it.protocol));
    let clients = clients.filter(|it| node.is_none_or(|node| node == it.connection.node.0));
    let users = busiest_users(&UserTraffic::of(clients.clone()));

    let heads =
        ["Client", "Protocol", "State", "User", "Virtual host", "Node", "#In/s", "#Out/s", "#Throttled", "Since"];
    let mut listing = Listing::new(request, "page", heads);
    let clients = listing.page(clients, |it| {
        [
            Key::text(&client(&it.connection)),
            Key::text(&it.protocol),
            Key::text(state(it, blocked.as_ref()).1),
            Key::text(&it.connection.user),
            Key::text(&it.connection.vhost),
            Key::number(it.connection.node.0),
            Key::known(it.traffic.map(|traffic| traffic.rate_in)),
            Key::known(it.traffic.map(|traffic| traffic.rate_out)),
            Key::known(it.traffic.map(|traffic| traffic.throttled_ms)),
            Key::number(it.connection.connected_ms),
        ]
    });
    let rows = html! {
        @for it in clients {
            @let connection = &it.connection;
            @let (tone, state) = state(it, blocked.as_ref());
            tr {
                td { (link(connection)) }
                td { (it.protocol) }
                td { (badge(tone, state)) }
                td { (spaced(&or_absent(&connection.user))) }
                td { (spaced(&or_absent(&connection.vhost))) }
                td.time { a href=(node_url("node", connection.node)) { "node " (connection.node) } }
                (numbers(&[size(it, |traffic| traffic.rate_in), size(it, |traffic| traffic.rate_out), throttled(it)]))
                td.time { (time(connection.connected_ms)) }
            }
        }
    };

    let body = html! {
        (incomplete(all.lacks.as_deref()))
        (narrowed(request, "node", "Showing only connections to node"))
        (users)
        (card("Open connections", listing.table("No connections found.", rows)))
        @if let Some(quotas) = cluster.settings().quotas(&request.caller).ok().filter(|quotas| !quotas.is_empty()) {
            (card("Quotas", quota_table(request, &quotas)))
        }
    };
    Ok(Page::live("connections", "Connections", html! { (filter(request)) (button("channels", "Channels")) }, body))
}

fn busiest_users(users: &[UserTraffic<'_>]) -> Html {
    let rows = html! {
        @for sum in users.iter().take(BUSIEST) {
            @let rate = |rate: u64| if sum.partial { at_least(bytes(rate)) } else { bytes(rate) };
            tr {
                td.name { (spaced(&or_absent(sum.user))) }
                (numbers(&[count(sum.connections), rate(sum.traffic.rate_in), rate(sum.traffic.rate_out)]))
                (numbers(&[duration(sum.traffic.throttled_ms)]))
                td { (link(&sum.busiest.connection)) }
            }
        }
    };
    let heads = ["User", "#Connections", "#In/s", "#Out/s", "#Throttled", "Busiest connection"];
    html! { @if !users.is_empty() { (card("Busiest users", table(&heads, "", rows))) } }
}

fn quota_table(request: &Request, quotas: &Quotas) -> Html {
    let mut all = Vec::new();
    for (entity, values) in quotas.iter() {
        all.extend(values.iter().map(|(key, value)| (entity.to_string(), key.name(), *value)));
    }

    let mut listing = Listing::new(request, "quotas", ["Entity", "Quota", "#Value"]);
    let all = listing.page(all, |(entity, key, value)| [Key::text(entity), Key::text(key), Key::number(*value)]);
    let rows = html! {
        @for (entity, key, value) in all {
            tr { td.name { (entity) } td { (key) } (numbers(&[show_quota(key, quota_value(value))])) }
        }
    };
    listing.table("", rows)
}

pub async fn channels(request: &Request) -> Result<Page> {
    let mut all = request.handles.queues.delivery().reports().channels(None).await;
    let is_wanted = wanted(request);
    all.by_connection.retain(|(connection, _)| is_wanted(connection));

    let body = html! {
        (incomplete(request.handles.cluster.connections().missing_nodes_warning(|node| request.handles.is_alive(node)).as_deref()))
        div.card { (channel_table(request, &all)) }
    };
    Ok(Page::live("connections", "Channels", html! { (filter(request)) (button("connections", "Connections")) }, body))
}

pub async fn one(request: &Request) -> Result<Page> {
    let (found, mut channels, blocked) = tokio::join!(
        request.connection(),
        request.handles.queues.delivery().reports().channels(None),
        request.handles.cluster.connections().blocked()
    );
    let found = found?;
    let connection = &found.connection;
    channels.by_connection.retain(|(other, _)| other.name == connection.name);

    let details = [
        ("protocol", found.protocol.clone()),
        ("state", state(&found, blocked.as_ref()).1.to_owned()),
        ("addresses", connection.name.clone()),
        ("node", connection.node.to_string()),
        ("user", or_absent(&connection.user)),
        ("virtual host", or_absent(&connection.vhost)),
        ("since", time(connection.connected_ms)),
        ("bytes in", size(&found, |traffic| traffic.bytes_in)),
        ("bytes out", size(&found, |traffic| traffic.bytes_out)),
        ("bytes in per second", size(&found, |traffic| traffic.rate_in)),
        ("bytes out per second", size(&found, |traffic| traffic.rate_out)),
        ("throttled", throttled(&found)),
    ];
    let properties: Vec<_> = connection.client.clone().into_iter().collect();
    let body = html! {
        div.pair { (card("Connection", fields(&details))) (card("Client properties", fields(&properties))) }
        @if found.is_open_amqp() {
            (card("Channels", channel_table(request, &channels)))
            (card("Consumers", consumer_table(request, &channels)))
        }
    };
    let close = button(&url("close-connection", &[("connection", &connection.name)]), "Close");
    Ok(Page::live("connections", &client(connection), close, body))
}

fn channel_table(request: &Request, all: &Channels) -> Html {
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
                    @if state.global_prefetch > 0 { ", " (count(state.global_prefetch)) " per channel" }
                }
                (numbers(&[channel.consumers.len(), state.unconfirmed].map(count)))
                td { (mode(channel)) }
            }
        }
    };
    listing.table("No channels found.", rows)
}

fn consumer_table(request: &Request, all: &Channels) -> Html {
    let image = request.handles.image();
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
                td.name { (spaced(&tag)) }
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
    given.cloned().unwrap_or_else(|| address(connection))
}

fn address(connection: &ConnectionReport) -> String {
    format!("{}:{}", connection.peer_host, connection.peer_port)
}

fn link(connection: &ConnectionReport) -> Html {
    html! {
        a.name href=(url("connection", &[("connection", &connection.name)])) { (spaced(&client(connection))) }
        @if let Some(product) = connection.client.get("product") { " " span.faint.name { (product) } }
        @if client(connection) != address(connection) { " " span.faint.name { (address(connection)) } }
    }
}

fn or_absent(text: &str) -> String {
    if text.is_empty() { ABSENT } else { text }.to_owned()
}

fn size(client: &ClientReport, figure: fn(ClientTraffic) -> u64) -> String {
    known(client.traffic.map(figure).map(bytes))
}

fn throttled(client: &ClientReport) -> String {
    known(client.traffic.map(|traffic| duration(traffic.throttled_ms)))
}

/// Tone and word. `blocked` holds the AMQP publishers during a disk alarm.
fn state(client: &ClientReport, blocked: Option<&BlockedConnections>) -> (&'static str, &'static str) {
    match blocked.filter(|_| client.is_open_amqp()) {
        None if client.connection.user.is_empty() => ("plain", "opening"),
        Some(blocked) if blocked.names.contains(&client.connection.name) => ("bad", "blocked"),
        Some(blocked) if blocked.is_alarm => ("warn", "blocking"),
        _ => ("good", "running"),
    }
}

fn mode(channel: &ChannelReport) -> &'static str {
    match (channel.state.confirms, channel.state.transactional) {
        (true, _) => "confirms",
        (_, true) => "transactions",
        _ => ABSENT,
    }
}

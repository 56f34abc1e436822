//! The table of the nodes, and the page of one node.

use maud::{Html, html};
use node_cluster::{ListenerKind, NodeReport};

use super::findings;
use crate::failure::Result;
use crate::frame::Page;
use crate::listing::{Key, Listing};
use crate::request::Request;
use crate::text::{bytes, count, duration, known, node_url, nodes, optional};
use crate::widgets::{badge, button, card, fields, figures, numbers};

pub fn table(request: &Request, nodes: &[NodeReport]) -> Html {
    let heads =
        ["Node", "State", "=Kafka", "Version", "#Leaders", "#Disk used", "#Disk free", "#Memory", "#Uptime", ""];
    let mut listing = Listing::new(request, "nodes", heads);
    let nodes = listing.page(nodes, |node| {
        let state = node.state.as_ref();
        [
            Key::number(node.id.0),
            Key::text(duty(node)),
            Key::Unknown,
            state.map_or(Key::Unknown, |state| Key::text(&state.version)),
            Key::number(node.leads),
            Key::known(state.and_then(|state| state.disk_used_bytes)),
            Key::known(state.and_then(|state| state.disk_free_bytes)),
            Key::known(state.and_then(|state| state.memory_bytes)),
            Key::known(state.map(|state| state.uptime_ms)),
            Key::Unknown,
        ]
    });

    let rows = html! {
        @for node in nodes {
            @let state = node.state.as_ref();
            tr {
                td.time {
                    a href=(node_url("node", node.id)) { "Node " (node.id) }
                    @if node.controller { span.faint { " controller" } }
                }
                td { (duty_badge(node)) }
                td.time { (known(request.address(node.id, ListenerKind::Kafka))) }
                td { (known(state.map(|state| state.version.clone()))) }
                (numbers(&[
                    count(node.leads),
                    size(state.and_then(|state| state.disk_used_bytes)),
                    size(state.and_then(|state| state.disk_free_bytes)),
                    size(state.and_then(|state| state.memory_bytes)),
                    known(state.map(|state| duration(state.uptime_ms))),
                ]))
                td.number { @if duty(node) == "serving" { a href=(node_url("drain", node.id)) { "Drain" } } }
            }
        }
    };
    card("Nodes", listing.table("This node has not joined a cluster yet.", rows))
}

pub async fn one(request: &Request) -> Result<Page> {
    let node = request.node()?;
    let (all, mut found) =
        tokio::join!(request.handles.cluster.nodes().list_with_state(), request.handles.monitor.health());
    let node = all.into_iter().find(|other| other.id == node.id).unwrap_or(node);
    found.retain(|finding| finding.node() == Some(node.id.0));

    let image = request.handles.image();
    let partitions = image.topics.values().flat_map(|topic| &topic.partitions);
    let replicas = partitions.filter(|placed| placed.nodes().contains(&node.id)).count();
    let state = node.state.as_ref();
    let body = html! {
        (findings::list(request, &found, &[]))
        (figures(&[
            ("State", duty(&node).to_owned()),
            ("Leaders", count(node.leads)),
            ("Replicas", count(replicas)),
            ("Disk free", size(state.and_then(|state| state.disk_free_bytes))),
            ("Uptime", known(state.map(|state| duration(state.uptime_ms)))),
        ]))
        div.pair { (machine(&node)) (membership(request, &node)) }
    };

    let controls = html! {
        @for (page, label) in [("rafts", "Partitions"), ("connections", "Connections"), ("configs", "Configs")] {
            (button(&node_url(page, node.id), label))
        }
        @if duty(&node) == "serving" { (button(&node_url("drain", node.id), "Drain")) }
        @if node.duty == "drained" { (button(&node_url("undrain", node.id), "Undrain")) }
    };
    Ok(Page::live("", &format!("Node {}", node.id), controls, body))
}

fn machine(node: &NodeReport) -> Html {
    let Some(state) = &node.state else { return card("Machine", html! { p.empty { "The node is not responding." } }) };
    let rows = [
        ("ready", state.not_ready.as_ref().map_or("yes".to_owned(), |why| format!("no: {why}"))),
        ("version", state.version.clone()),
        ("disk used", size(state.disk_used_bytes)),
        ("disk live", size(node.disk.map(|disk| disk.live_bytes))),
        ("reclaimable", size(node.disk.map(|disk| disk.reclaimable_bytes))),
        ("disk free", size(state.disk_free_bytes)),
        ("minimum free disk for writes", bytes(state.disk_free_bytes_min)),
        ("memory", format!("{} of {}", size(state.memory_bytes), size(state.memory_total_bytes))),
        ("open files", format!("{} of {}", known(state.files_open.map(count)), count(state.files_max))),
    ];
    card("Machine", fields(&rows))
}

fn membership(request: &Request, node: &NodeReport) -> Html {
    let address = |kind| optional(request.address(node.id, kind));
    let formats = node.formats.map(|it| format!("peer {} to {}, storage up to {}", it.oldest, it.newest, it.storage));
    let mut rows = vec![
        ("role", node.role().to_owned()),
        ("rack", optional(node.rack.clone())),
        ("Kafka", address(ListenerKind::Kafka)),
    ];
    for (name, address) in request.extra_addresses(node.id) {
        rows.push(("Kafka extra", format!("{name}://{address}")));
    }
    rows.extend([
        ("AMQP", address(ListenerKind::Amqp)),
        ("Redis", address(ListenerKind::Redis)),
        ("NATS", address(ListenerKind::Nats)),
        ("admin", address(ListenerKind::Admin)),
        ("peer", address(ListenerKind::Peer)),
        ("formats", known(formats)),
    ]);
    if !node.cut_from.is_empty() {
        rows.push(("cannot reach nodes", nodes(&node.cut_from)));
    }
    card("Cluster membership", fields(&rows))
}

fn duty(node: &NodeReport) -> &str {
    if node.alive { &node.duty } else { "down" }
}

fn duty_badge(node: &NodeReport) -> Html {
    match duty(node) {
        "serving" => badge("good", "serving"),
        "down" => badge("bad", "down"),
        other => badge("warn", other),
    }
}

fn size(count: Option<u64>) -> String {
    known(count.map(bytes))
}

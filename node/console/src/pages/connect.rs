//! How to connect, in five languages, with this cluster's addresses.

use std::collections::BTreeMap;

use maud::{Markup, html};
use node_core::cluster::ListenerKind;

use crate::frame::Page;
use crate::request::Request;
use crate::widgets::card;

/// For each language: `=== NAME`, then the examples for Kafka, AMQP, Redis and NATS, with `---` between them.
/// `$KAFKA`, `$AMQP`, `$REDIS` and `$NATS` stand for addresses.
const EXAMPLES: &str = include_str!("connect.txt");

pub fn page(request: &Request) -> Page {
    Page::still("connect", "Connect", html! {}, examples(request))
}

pub fn examples(request: &Request) -> Markup {
    let image = request.rooms.image();
    let addresses = |kind| image.nodes.keys().filter_map(|node| request.address(*node, kind)).collect::<Vec<_>>();
    let kafka = addresses(ListenerKind::Kafka).join(",");
    let mut extra: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (name, address) in image.nodes.keys().flat_map(|node| request.extra_addresses(*node)) {
        extra.entry(name).or_default().push(address);
    }
    let nearest = |kind| request.address(request.rooms.node_id(), kind).or_else(|| addresses(kind).pop());
    let languages: Vec<_> = EXAMPLES.split("=== ").filter_map(|section| section.split_once('\n')).collect();
    let (chosen, code) = *languages.iter().find(|(name, _)| *name == request.text("language")).unwrap_or(&languages[0]);
    let example = |title: &str, placeholder: &str, address: &str| {
        let code = code.split("---\n").find(|code| code.contains(placeholder)).unwrap_or_default();
        let code = code.replace(placeholder, address);
        html! { div.example { h3 { (title) } button.copy hx-morph-skip { "Copy" } pre { code { (code) } } } }
    };
    let body = html! {
        p.tabs { @for (name, _) in &languages {
            a href=(request.with(&[("language", name)])) aria-current=(*name == chosen) { (name) }
        } }
        (example("With a Kafka client", "$KAFKA", &kafka))
        @for (name, servers) in &extra {
            p.note { "Kafka clients of the listener " (name) " connect to " code { (servers.join(",")) } "." }
        }
        @if let Some(amqp) = nearest(ListenerKind::Amqp) {
            (example("With a RabbitMQ client", "$AMQP", &amqp))
            p.note {
                "The user guest can connect only from localhost. On other hosts, use a user that you have created."
            }
        }
        @if let Some(redis) = nearest(ListenerKind::Redis) {
            (example("With a Redis client", "$REDIS", &redis))
        } @else {
            p.note { "To accept Redis clients, set listeners.redis on the nodes." }
        }
        @if let Some(nats) = nearest(ListenerKind::Nats) {
            (example("With a NATS client", "$NATS", &nats))
        } @else {
            p.note { "To accept NATS and JetStream clients, set listeners.nats on the nodes." }
        }
    };
    card("Send your first message", body)
}

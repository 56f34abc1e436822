//! How to connect, in five languages, with this cluster's addresses.

use maud::{Markup, html};
use node_core::cluster::ListenerKind;

use crate::frame::Page;
use crate::request::Request;
use crate::widgets::card;

/// For each language: `=== NAME`, the Kafka example, `---`, the AMQP example. `$KAFKA` and `$AMQP` stand for addresses.
const EXAMPLES: &str = include_str!("connect.txt");

pub fn page(request: &Request) -> Page {
    Page::still("connect", "Connect", html! {}, examples(request))
}

pub fn examples(request: &Request) -> Markup {
    let image = request.rooms.image();
    let addresses = |kind| image.nodes.keys().filter_map(|node| request.address(*node, kind)).collect::<Vec<_>>();
    let kafka = addresses(ListenerKind::Kafka).join(",");
    let amqp =
        request.address(request.rooms.node_id(), ListenerKind::Amqp).or_else(|| addresses(ListenerKind::Amqp).pop());
    let languages: Vec<_> = EXAMPLES.split("=== ").filter_map(|section| section.split_once('\n')).collect();
    let (chosen, code) = *languages.iter().find(|(name, _)| *name == request.text("language")).unwrap_or(&languages[0]);
    let (kafka_code, amqp_code) = code.split_once("---\n").unwrap_or_default();
    let example = |title: &str, code: String| {
        html! { div.example { h3 { (title) } button.copy hx-morph-skip { "Copy" } pre { code { (code) } } } }
    };
    let body = html! {
        p.tabs { @for (name, _) in &languages {
            a href=(request.with(&[("language", name)])) aria-current=(*name == chosen) { (name) }
        } }
        (example("With a Kafka client", kafka_code.replace("$KAFKA", &kafka)))
        @if let Some(amqp) = amqp {
            (example("With a RabbitMQ client", amqp_code.replace("$AMQP", &amqp)))
            p.note { "The user guest works only from the node's own machine. From elsewhere, use a configured user." }
        }
    };
    card("Send your first message", body)
}

//! Turns the references in a service's message into links. The services write plain text, because the command line
//! and the admin API show the same messages.

use std::sync::LazyLock;

use maud::{Html, html};
use model::controller::Image;
use regex::{Captures, Regex};

use super::names::{in_vhost, queue_behind};
use super::text::{manual_url, queue_url};

static REFERENCE: LazyLock<Regex> = LazyLock::new(|| {
    let manual = r"\b(?<page>docs/[a-z0-9/-]+\.md)(#(?<anchor>[a-z0-9_-]+))?";
    let generated_topic = r"\b(?<topic>queue-[A-Za-z0-9-]*-[0-9a-f]{16})(-0)?\b";
    // A command needs the real name of a topic, so it is matched as a whole and left unchanged.
    let command = "`flotilla [^`]*`";
    Regex::new(&[manual, generated_topic, command].join("|")).expect("the expression is valid")
});

/// Links each reference to the manual.
pub fn with_manual_links(message: &str) -> Html {
    replace(message, manual_link)
}

/// Also replaces each generated name of a topic by a link to its queue or stream.
pub fn with_all_links(image: &Image, message: &str) -> Html {
    replace(message, |found| manual_link(found).or_else(|| link_to_queue(image, found)))
}

fn link_to_queue(image: &Image, found: &Captures<'_>) -> Option<Html> {
    let topic = found.name("topic")?.as_str();
    let queue = queue_behind(image, topic)?;
    Some(html! {
        a href=(queue_url("queue", queue)) title={ "Kafka topic " (topic) } { (in_vhost(&queue.name, &queue.vhost)) }
    })
}

fn manual_link(found: &Captures<'_>) -> Option<Html> {
    let page = found.name("page")?.as_str();
    let anchor = found.name("anchor").map_or("", |anchor| anchor.as_str());
    Some(html! { a href=(manual_url(page, anchor)) { (&found[0]) } })
}

/// Replaces each reference for which `link` returns something, and escapes the rest of the message.
fn replace(message: &str, link: impl Fn(&Captures<'_>) -> Option<Html>) -> Html {
    let mut pieces = Vec::new();
    let mut position = 0;
    for found in REFERENCE.captures_iter(message) {
        let (Some(whole), Some(link)) = (found.get(0), link(&found)) else { continue };
        pieces.push(html! { (&message[position..whole.start()]) (link) });
        position = whole.end();
    }
    html! { @for piece in &pieces { (piece) } (&message[position..]) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_to_the_manual_become_links_and_the_rest_stays_text() {
        for (message, expected) in [
            (
                "<b> See docs/runbook.md#a-node-is-down.",
                r#"&lt;b&gt; See <a href="manual?page=docs%2Frunbook.md#a-node-is-down">docs/runbook.md#a-node-is-down</a>."#,
            ),
            (
                "docs/nats.md (or docs/redis.md)",
                r#"<a href="manual?page=docs%2Fnats.md">docs/nats.md</a> (or <a href="manual?page=docs%2Fredis.md">docs/redis.md</a>)"#,
            ),
            ("mydocs/nats.md, docs/ü", "mydocs/nats.md, docs/ü"),
        ] {
            assert_eq!(with_manual_links(message).into_string(), expected);
        }
    }

    #[test]
    fn a_generated_name_is_found_with_its_partition_but_not_in_a_command() {
        let name = model::controller::topology::topic_name("shop", "a:b");
        let message = format!("{name}, {name}-0 or queue-1: run `flotilla topic describe {name}`");
        let replaced = replace(&message, |found| found.name("topic").map(|topic| html! { b { (topic.as_str()) } }));
        assert_eq!(
            replaced.into_string(),
            format!("<b>{name}</b>, <b>{name}</b> or queue-1: run `flotilla topic describe {name}`")
        );
    }
}

//! How to connect, in five languages, with this cluster's addresses and the security that it requires.

use std::collections::BTreeMap;

use maud::{Html, html};
use node_cluster::ListenerKind;

use crate::frame::Page;
use crate::request::Request;
use crate::widgets::card;

/// For each language: `=== NAME`, then the examples for Kafka, AMQP, Redis and NATS, with `---` between them.
/// `$KAFKA`, `$AMQP`, `$REDIS` and `$NATS` stand for addresses, `$AMQP_URL` and the like for URLs, and `$PROTOCOL`
/// for Kafka's `security.protocol`. A line may start with a condition: see [`Required::line`].
const EXAMPLES: &str = include_str!("connect.txt");

/// What the cluster requires of its clients.
#[derive(Clone, Copy)]
struct Required {
    tls: bool,
    login: bool,
}

impl Required {
    /// The line without its condition, or `None` if the condition does not hold.
    fn line(self, line: &str) -> Option<&str> {
        let Self { tls, login } = self;
        for (condition, holds) in [("[tls]", tls), ("[plain]", !tls), ("[login]", login), ("[either]", tls || login)] {
            if let Some(rest) = line.strip_prefix(condition) {
                return holds.then_some(rest.strip_prefix(' ').unwrap_or(rest));
            }
        }
        Some(line)
    }

    /// Fills in everything but the addresses.
    fn code(self, template: &str) -> String {
        let protocol = match (self.tls, self.login) {
            (true, true) => "SASL_SSL",
            (true, false) => "SSL",
            (false, true) => "SASL_PLAINTEXT",
            (false, false) => "PLAINTEXT",
        };
        let [amqp, redis, nats] = if self.tls { ["amqps", "rediss", "tls"] } else { ["amqp", "redis", "nats"] };
        let user = if self.login { "NAME:PASSWORD@" } else { "" };
        let amqp_user = if self.login { user } else { "guest:guest@" };

        let code: String = template.split_inclusive('\n').filter_map(|line| self.line(line)).collect();
        code.replace("$PROTOCOL", protocol)
            .replace("$AMQP_URL", &format!("{amqp}://{amqp_user}$AMQP"))
            .replace("$REDIS_URL", &format!("{redis}://{user}$REDIS"))
            .replace("$NATS_URL", &format!("{nats}://{user}$NATS"))
    }

    fn instructions(self) -> Html {
        html! {
            @if self.tls {
                p.note {
                    "This cluster requires TLS. Save the certificate of its CA as ca.pem. For the built-in CA, "
                    code { "flotilla tls ca" } " prints the certificate."
                }
            }
            @if self.login {
                p.note {
                    "This cluster requires authentication. Replace NAME and PASSWORD, and percent-encode them in a "
                    "URL. If authorization is enabled, use topics, queues and streams that the user may access. "
                    code { "flotilla user add NAME --app PREFIX --out DIR" }
                    " creates a user with permissions and client configurations. For such a user, start topics and "
                    "Redis keys with the prefix, and take the AMQP URL and the NATS user from DIR/app.env."
                }
            }
        }
    }
}

pub fn page(request: &Request) -> Page {
    Page::still("connect", "Connect", html! {}, examples(request))
}

pub fn examples(request: &Request) -> Html {
    let switches = request.handles.access.switches();
    let required = Required { tls: switches.tls_required, login: switches.requires_login() };
    let image = request.handles.image();
    let addresses = |kind| image.nodes.keys().filter_map(|node| request.address(*node, kind)).collect::<Vec<_>>();
    let kafka = addresses(ListenerKind::Kafka).join(",");
    let mut extra: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (name, address) in image.nodes.keys().flat_map(|node| request.extra_addresses(*node)) {
        extra.entry(name).or_default().push(address);
    }
    let nearest = |kind| request.address(request.handles.node_id(), kind).or_else(|| addresses(kind).pop());
    let languages: Vec<_> = EXAMPLES.split("=== ").filter_map(|section| section.split_once('\n')).collect();
    let (chosen, code) = *languages.iter().find(|(name, _)| *name == request.text("language")).unwrap_or(&languages[0]);
    let example = |title: &str, placeholder: &str, address: &str| {
        let code = code.split("---\n").find(|code| code.contains(placeholder)).unwrap_or_default();
        let code = required.code(code).replace(placeholder, address);
        html! { div.example { h3 { (title) } button.copy hx-morph-skip { "Copy" } pre { code { (code) } } } }
    };
    let body = html! {
        p.tabs { @for (name, _) in &languages {
            a href=(request.with(&[("language", name)])) aria-current=(*name == chosen) { (name) }
        } }
        (required.instructions())
        (example("With a Kafka client", "$KAFKA", &kafka))
        @for (name, servers) in &extra {
            p.note { "Kafka clients of the listener " (name) " connect to " code { (servers.join(",")) } "." }
        }
        @if let Some(amqp) = nearest(ListenerKind::Amqp) {
            (example("With a RabbitMQ client", "$AMQP", &amqp))
            @if !required.login {
                p.note {
                    "The user guest can connect only from localhost. On other hosts, use a user that you have created."
                }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_example_uses_exactly_the_required_security() {
        let templates: Vec<&str> = EXAMPLES.split("=== ").skip(1).flat_map(|code| code.split("---\n")).collect();
        assert_eq!(templates.len(), 20);
        for template in templates {
            for (tls, login) in [(false, false), (false, true), (true, false), (true, true)] {
                let code = Required { tls, login }.code(template);
                assert_eq!(code.contains("ca.pem"), tls, "{code}");
                assert_eq!(code.contains("PASSWORD"), login, "{code}");
                assert_eq!(code.contains("guest"), !login && code.contains("$AMQP"), "{code}");
                assert!(!code.contains("\n["), "{code}");
            }
        }
    }
}

//! The probes of `nats trace`. The node traces nothing, and says so where the probe asks for its trace.
//! Invariant: a probe that asks only for a trace reaches no subscriber, stream or queue, and is no request.
use node_queues::subjects::server_name;
use serde_json::json;
use wire::nats::Message;

use super::client::Client;
use super::json;

/// Answers a message that asks for a trace. Returns whether the message asks for nothing else.
pub fn ends_here(client: &Client, message: Message<'_>) -> bool {
    let Some(destination) = message.header("Nats-Trace-Dest") else { return false };
    if let Ok(inbox) = client.session.inbox(&String::from_utf8_lossy(destination)) {
        let ingress = json!({
            "type": "in", "ts": json::time(Some(client.shared.clock().wall_ms())), "acc": client.session.vhost,
            "subj": message.subject, "error": "message tracing is not supported",
        });
        let server = json!({"name": server_name(client.shared.node_id())});
        client.answer_json(&inbox, &json!({"server": server, "request": {}, "events": [ingress]}));
    }

    let only = message.header("Nats-Trace-Only").unwrap_or_default();
    ["1", "true", "on"].iter().any(|yes| only.eq_ignore_ascii_case(yes.as_bytes()))
}

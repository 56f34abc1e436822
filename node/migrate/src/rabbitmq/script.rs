//! Fills `shovels.sh` with the addresses and the queues of a migration.
//! Invariants: the script contains no password, and the shell reads every name as one literal word.

use std::path::{Path, absolute};

use model::controller::topology::topic_name;
use node_tools::{credentials, http};
use serde_json::{Value, json};

use super::inventory::{Inventory, OWN_PREFIX, is_movable, text};
use super::placement::Placement;
use crate::Context;
use crate::web::SourceApi;

const TEMPLATE: &str = include_str!("shovels.sh");
/// The template's line that the settings replace.
const PLACEHOLDER: &str = "declare rabbitmq_url rabbitmq_user has_default_limit flotilla_urls flotilla_amqp \
    flotilla_ca\ndeclare scope only known skipped queues";
const NAME_BYTES_MAX: usize = 255 - OWN_PREFIX.len();

/// A selected queue that gets no shovel, because of a clash.
pub struct LeftOut {
    pub queue: Value,
    pub sentence: String,
}

pub async fn write(
    context: &Context,
    api: &SourceApi,
    inventory: &Inventory,
    placement: &Placement,
    left_out: &[LeftOut],
    only: &[String],
) -> anyhow::Result<String> {
    let ca = credentials::trusted_ca_file().map(absolute).transpose()?;
    let scheme = if ca.is_some() { "https" } else { "http" };
    let admins = http::parse(&context.admin)?;
    let urls: Vec<String> = admins.iter().map(|admin| quoted(&format!("{scheme}://{}", admin.host_port))).collect();
    let patterns = Vec::from_iter(only.iter().map(|pattern| quoted(pattern)));
    let known = inventory.queues.iter().chain(left_out.iter().map(|it| &it.queue)).filter(|queue| is_movable(queue));
    let known = Vec::from_iter(known.map(|queue| [&queue["vhost"], &queue["name"]]));
    let skipped = Vec::from_iter(left_out.iter().map(|it| it.sentence.as_str())).join("\n");
    let mut lines = vec![
        format!("rabbitmq_url={}", quoted(&api.url)),
        format!("rabbitmq_user={}", quoted(api.user())),
        format!("has_default_limit={}", inventory.has_default_delivery_limit()),
        format!("flotilla_urls=({})", urls.join(" ")),
        format!("flotilla_amqp={}", quoted(&context.target_addresses().await?.join(","))),
        format!("flotilla_ca={}", quoted(&ca.as_deref().map(Path::to_string_lossy).unwrap_or_default())),
        format!("scope={}", quoted(&context.source.path)),
        format!("only=({})", if patterns.is_empty() { quoted("*") } else { patterns.join(" ") }),
        format!("known={}", quoted(&json!(known).to_string())),
        format!("skipped={}", quoted(&skipped)),
        "queues=( # virtual host and queue in RabbitMQ, the same in Flotilla, shovel".to_owned(),
    ];

    for queue in inventory.queues.iter().filter(|queue| is_movable(queue)) {
        // The shovel's exchange has the same name, which must be unique in Flotilla too.
        let name = placement.name_of(queue);
        // Outside the default virtual host, a topic's name is the start of the queue's name and a hash.
        let short = if name.len() > NAME_BYTES_MAX { topic_name("", name) } else { name.to_owned() };
        let shovel = format!("{OWN_PREFIX}{short}");
        let vhost = text(queue, "vhost");
        let words = [vhost, text(queue, "name"), placement.vhost_of(vhost), name, shovel.as_str()];
        lines.push(format!("  {}", words.map(quoted).join(" ")));
    }
    lines.push(")".to_owned());
    Ok(TEMPLATE.replacen(PLACEHOLDER, &lines.join("\n"), 1))
}

/// Quotes a word for bash, in printable ASCII.
fn quoted(word: &str) -> String {
    let escaped = word.as_bytes().escape_ascii().to_string();
    if escaped == word { format!("'{word}'") } else { format!("$'{escaped}'") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_one_literal_word() {
        assert!(TEMPLATE.contains(PLACEHOLDER));
        assert_eq!(quoted("a $b"), "'a $b'");
        assert_eq!(quoted("it's\\\nü"), r"$'it\'s\\\n\xc3\xbc'");
    }
}

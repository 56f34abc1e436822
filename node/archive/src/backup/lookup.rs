//! Finds the topic that `--topic` and `--vhost` select in the metadata of a backup.
//! Invariant: a name that fits several topics or streams selects none of them without `--vhost`.

use std::sync::Arc;

use model::controller::topology::DEFAULT_VHOST;
use model::controller::{Image, Topic};

#[derive(Debug, thiserror::Error)]
pub enum LookupError {
    #[error("the name {name} is ambiguous in the backup; choose one of:\n  {}", .choices.join("\n  "))]
    Ambiguous { name: String, choices: Vec<String> },
    #[error("the backup has no {name} in virtual host {vhost}; choose one of:\n  {}", .choices.join("\n  "))]
    OtherVhost { name: String, vhost: String, choices: Vec<String> },
}

/// Finds the topic with this name, or the topic of the stream or queue with this name. A topic without a stream or
/// queue belongs to the default virtual host. Within `vhost`, the name of a topic takes precedence.
pub fn find_topic<'a>(
    image: &'a Image,
    name: &str,
    vhost: Option<&str>,
) -> Result<Option<&'a Arc<Topic>>, LookupError> {
    let named = image.any_topic(name);
    let mut candidates = Vec::from_iter(named);
    for queue in image.topology.vhosts.values().filter_map(|vhost| vhost.queue(name)) {
        if named.is_none_or(|topic| topic.id != queue.topic) {
            candidates.extend(image.topic_by_id(queue.topic));
        }
    }

    let selected_by = |vhost: &str| candidates.iter().copied().find(|topic| vhost_of(image, topic) == vhost);
    let selected = match vhost {
        Some(vhost) => selected_by(vhost),
        None => candidates.first().copied().filter(|_| candidates.len() == 1),
    };
    if selected.is_some() || candidates.is_empty() {
        return Ok(selected);
    }

    let mut choices = Vec::new();
    for topic in &candidates {
        let vhost = vhost_of(image, topic);
        let is_shadowed = selected_by(vhost).is_some_and(|other| other.id != topic.id);
        let name = if is_shadowed { topic.name.as_str() } else { name };
        choices.push(format!("--topic {name} --vhost {vhost} ({})", image.kind_of(topic)));
    }
    let name = name.to_owned();
    Err(match vhost {
        Some(vhost) => LookupError::OtherVhost { name, vhost: vhost.to_owned(), choices },
        None => LookupError::Ambiguous { name, choices },
    })
}

fn vhost_of<'a>(image: &'a Image, topic: &Topic) -> &'a str {
    image.queue_of_topic(topic.id).map_or(DEFAULT_VHOST, |queue| queue.vhost.as_str())
}

//! Validates the names of queues and exchanges, and derives the name of the topic that stores a queue.

use super::{DEFAULT_VHOST, EntityKind, RESERVED, TopologyError};
use crate::controller::internal::is_internal;
use crate::controller::topics::check_topic_name;
use crate::exchange::spread_hash;
use crate::limits;

/// How many characters of a queue's name appear in a derived topic name.
const SHOWN: usize = 128;

pub(super) fn check_name(name: &str) -> Result<(), TopologyError> {
    if name.len() > limits::NAME_BYTES_MAX {
        let why = format!("a name of {} bytes is longer than {}", name.len(), limits::NAME_BYTES_MAX);
        return Err(TopologyError::Precondition(why));
    }
    Ok(())
}

pub(super) fn check_reserved(kind: EntityKind, name: &str, vhost: &str) -> Result<(), TopologyError> {
    if name.starts_with(RESERVED) {
        let why = format!("{kind} name '{name}' in vhost '{vhost}' contains reserved prefix 'amq.*'");
        return Err(TopologyError::AccessRefused(why));
    }
    Ok(())
}

/// Whether the queue's topic can have the same name as the queue.
pub fn is_topic_name(vhost: &str, queue: &str) -> bool {
    vhost == DEFAULT_VHOST && check_topic_name(queue).is_ok() && !is_internal(queue)
}

/// The name that the topic of a new queue gets, unless another topic's name collides with it.
pub fn topic_name(vhost: &str, queue: &str) -> String {
    if is_topic_name(vhost, queue) { queue.to_owned() } else { derived_topic_name(vhost, queue) }
}

/// The topic name for a queue whose own name cannot be used: `queue-`, the queue's name with `-` for each character
/// that is not alphanumeric, and a hash of virtual host and name in 16 hex digits. It has neither `.` nor `_`, so it
/// collides with no other topic name.
pub(super) fn derived_topic_name(vhost: &str, queue: &str) -> String {
    let legal = |c: char| if c.is_ascii_alphanumeric() { c } else { '-' };
    let shown: String = queue.chars().take(SHOWN).map(legal).collect();
    format!("queue-{shown}-{:016x}", spread_hash([vhost.as_bytes(), &[0], queue.as_bytes()]))
}

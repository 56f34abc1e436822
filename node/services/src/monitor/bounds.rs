//! The words of the finding about a queue or a named cursor whose work a bound stops.

use model::limits::{CONSUMER_HELD_SHARE, QUEUE_HELD_MAX, STRINGS_PERCENT_WARNED};
use node_delivery::{CursorBound, ReachedBound};

pub(super) fn what(reached: &ReachedBound) -> String {
    let subject = subject(reached);
    match reached.bound {
        CursorBound::LookAhead => {
            let keys: Vec<String> =
                reached.keys.iter().map(|hot| format!("{:?} with {} messages", hot.key, hot.messages)).collect();
            let named = if keys.is_empty() { String::new() } else { format!("; hot keys: {}", keys.join(", ")) };
            format!("the look-ahead of {subject} is full, so later messages with other ordering keys must wait{named}")
        }
        CursorBound::Unacknowledged => {
            format!(
                "{subject} has reached the limit of {QUEUE_HELD_MAX} unacknowledged messages, so a consumer with \
                 {CONSUMER_HELD_SHARE} of them receives no more"
            )
        }
        CursorBound::Times => format!("{subject} has reached the limit on messages with a delay, a TTL or a priority"),
        CursorBound::Pending => {
            format!("{subject} has reached the limit on pending messages, so it delivers no new messages")
        }
        CursorBound::Strings => {
            format!(
                "Redis strings use at least {STRINGS_PERCENT_WARNED}% of their size limit; at 100%, SET rejects \
                 new keys"
            )
        }
        CursorBound::Name => {
            format!(
                "{subject} belongs to another protocol, so the share group with the same name receives no records \
                 from the partition"
            )
        }
        CursorBound::Letters => {
            format!(
                "the dead letters of {subject} cannot be written to the dead-letter topic; the share group stops \
                 receiving records when too many are waiting"
            )
        }
    }
}

pub(super) fn advice(reached: &ReachedBound) -> &'static str {
    match reached.bound {
        CursorBound::LookAhead if reached.keys.is_empty() => {
            "Make the consumers acknowledge their messages, or spread ordered queues and their delayed messages over \
             more nodes."
        }
        CursorBound::LookAhead => {
            "Check the consumers that are processing these keys, or order by a key with more distinct values."
        }
        CursorBound::Unacknowledged => "Make the consumers acknowledge their messages, and set a prefetch count.",
        CursorBound::Times => "Consume or purge the messages, or spread them over more queues.",
        CursorBound::Pending => {
            "Make the consumers acknowledge their messages, or delete unused cursors with `flotilla cursor rm`."
        }
        CursorBound::Strings => "Delete keys, or give them a shorter TTL. Keys are never evicted.",
        CursorBound::Name => "Use another name for the share group, or delete the cursor with `flotilla cursor rm`.",
        CursorBound::Letters => {
            "Check the dead-letter topic that `flotilla cursor ls` shows. The topic must exist with \
             errors.deadletterqueue.group.enable=true, and have free space and a leader. It must not be compacted or \
             be the topic that the group reads. To choose another topic, use `flotilla group alter`."
        }
    }
}

fn subject(reached: &ReachedBound) -> String {
    let ReachedBound { vhost, name, partition, cursor, .. } = reached;
    let subject = match (cursor, partition) {
        (None, _) => format!("queue {name}"),
        (Some(cursor), None) => format!("cursor {cursor} of {name}"),
        (Some(cursor), Some(partition)) => format!("cursor {cursor} of partition {partition} of {name}"),
    };
    if vhost == "/" { subject } else { format!("{subject} in the virtual host {vhost}") }
}

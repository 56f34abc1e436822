//! The words of the finding about a queue or a named cursor whose work a bound stops.

use model::limits::{CONSUMER_HELD_SHARE, QUEUE_HELD_MAX, STRINGS_PERCENT_WARNED};

use crate::cursors::{CursorBound, ReachedBound};

pub(super) fn what(reached: &ReachedBound) -> String {
    let subject = subject(reached);
    match reached.bound {
        CursorBound::LookAhead => {
            let keys: Vec<String> =
                reached.keys.iter().map(|hot| format!("{:?} with {} messages", hot.key, hot.messages)).collect();
            let named = if keys.is_empty() { String::new() } else { format!("; its hot keys: {}", keys.join(", ")) };
            format!("the look-ahead of {subject} is full, so later messages of other keys wait{named}")
        }
        CursorBound::Unacknowledged => format!(
            "{subject} has {QUEUE_HELD_MAX} unacknowledged messages, so consumers that hold {CONSUMER_HELD_SHARE} get \
             no more"
        ),
        CursorBound::Times => format!("{subject} has no room for further messages with a delay, a TTL or a priority"),
        CursorBound::Pending => {
            format!("{subject} has no room for further pending messages, so it hands out no new one")
        }
        CursorBound::Strings => format!(
            "Redis' strings use {STRINGS_PERCENT_WARNED}% of their bound or more, at which SET refuses new keys"
        ),
        CursorBound::Name => {
            format!("{subject} belongs to another protocol, so the share group of that name gets nothing there")
        }
        CursorBound::Letters => {
            format!("the dead letters of {subject} cannot leave, and will stop its share group once they fill it")
        }
    }
}

pub(super) fn advice(reached: &ReachedBound) -> &'static str {
    match reached.bound {
        CursorBound::LookAhead if reached.keys.is_empty() => {
            "Have the consumers acknowledge, or spread ordered queues and their delayed messages over more nodes."
        }
        CursorBound::LookAhead => "Check the consumers that hold these keys, or order by a key with more values.",
        CursorBound::Unacknowledged => "Have the consumers acknowledge, and give them a prefetch count.",
        CursorBound::Times => "Consume or purge its messages, or spread them over more queues.",
        CursorBound::Pending => "Have its consumers acknowledge, or remove unused cursors with `flotilla cursor rm`.",
        CursorBound::Strings => "Delete keys, or give them a shorter TTL. No key is ever evicted.",
        CursorBound::Name => "Give the share group another name, or remove that cursor with `flotilla cursor rm`.",
        CursorBound::Letters => {
            "`flotilla cursor ls` names their topic. It must exist with errors.deadletterqueue.group.enable=true, have \
             room and a leader, and be neither compacted nor the one that is read. `flotilla group alter` sets another."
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

//! Finds the changes of existing objects that no later manifest can undo. `deletions` finds those that delete messages.
//!
//! A change needs confirmation if it puts a stream on a topic, ends a log's use, or loses data (ADR 055). Other
//! changes are only reported.

use std::sync::Arc;

use model::controller::internal::CONSUMER_OFFSETS;
use model::controller::topology::Queue;
use model::controller::{Image, Topic};
use node_queues::stream_config;
use serde_json::Value;

use super::entry::Entry;
use super::format::EntryKind;
use super::report::IrreversibleChange;
use super::topics::was_never_written;
use crate::handles::NodeHandles;

const OFFSETS_RETENTION: &str = "offsets.retention.minutes";
/// The options of a stream that an update can enable, but not disable.
const ONE_WAY_OPTIONS: [&str; 3] = ["deny_delete", "deny_purge", "allow_msg_ttl"];

pub async fn find(handles: &NodeHandles, old: &Image, new: &Image, entries: &[Entry<'_>]) -> Vec<IrreversibleChange> {
    let mut changes = Vec::new();
    let topics: Vec<Arc<Topic>> = old.visible_topics().cloned().collect();
    for topic in &topics {
        let partitions = new.topic_by_id(topic.id).map_or(0, |changed| changed.partitions.len());
        if partitions > topic.partitions.len() {
            let message = format!(
                "topic '{}' grows to {partitions} partitions, so producers send some keys to other partitions",
                topic.name
            );
            changes.push(IrreversibleChange { message, needs_confirmation: false });
        }

        match (old.queue_of_topic(topic.id), new.queue_of_topic(topic.id)) {
            (Some(stream), _) => changes.extend(of_stream(old, new, stream)),
            (None, Some(queue)) => {
                // A queue takes only an unused or a marked topic, but a stream takes any. A run can stop between a
                // topic and the stream that the same manifest declares on it.
                let is_intended = !queue.is_stream()
                    || (lists_topic(entries, topic) && Box::pin(was_never_written(handles, topic)).await);
                let kind = queue.kind();
                let message = format!(
                    "topic '{}' becomes a {kind}: the {kind}'s consumers receive all of the topic's records, and the \
                     topic cannot get more partitions",
                    topic.name
                );
                changes.push(IrreversibleChange { message, needs_confirmation: !is_intended });
            }
            (None, None) => {}
        }
    }

    let minutes = |image: &Image| image.configs().broker_value(OFFSETS_RETENTION, None).parse::<i64>().ok();
    if old.topic(CONSUMER_OFFSETS).is_some() && minutes(new) < minutes(old) {
        let message = format!("a lower {OFFSETS_RETENTION} can delete the committed offsets of empty consumer groups");
        changes.push(IrreversibleChange { message, needs_confirmation: true });
    }
    changes
}

fn lists_topic(entries: &[Entry<'_>], topic: &Topic) -> bool {
    let mut topics = entries.iter().filter(|entry| entry.kind == EntryKind::Topic);
    topics.any(|entry| entry.given.get("name").and_then(Value::as_str) == Some(topic.name.as_str()))
}

fn of_stream(old: &Image, new: &Image, stream: &Queue) -> Vec<IrreversibleChange> {
    let both = old.streams().subject_stream(stream).zip(new.streams().subject_stream(stream));
    let Some((before, after)) = both.filter(|(before, after)| before != after) else { return Vec::new() };
    let before = stream_config(&stream.name, before);
    let after = stream_config(&stream.name, after);
    let on = Value::Bool(true);
    let is_enabled = |option: &str| after.get(option) == Some(&on) && before.get(option) != Some(&on);

    let label = format!("{} '{}' in vhost '{}'", stream.kind(), stream.name, stream.vhost);
    if is_enabled("sealed") {
        let message = format!("{label} is sealed, and never accepts a message again");
        return vec![IrreversibleChange { message, needs_confirmation: true }];
    }
    let mut changes = Vec::new();
    for option in ONE_WAY_OPTIONS.into_iter().filter(|option| is_enabled(option)) {
        let message = format!("{label} gets the option {option}, which cannot be disabled again");
        changes.push(IrreversibleChange { message, needs_confirmation: false });
    }
    changes
}

//! The findings about dead and lost messages, and their descriptions.

use model::controller::topology::DEFAULT_VHOST;
use serde::Serialize;
use utoipa::ToSchema;

use super::consumer::{ConsumedLog, ConsumerKind, ConsumerStatus};

/// Messages that a consumer has not processed, and that are not redelivered automatically.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct Unprocessed {
    /// The name of the group, the queue or the cursor.
    pub consumer: String,
    /// How the consumer reads its log.
    pub consumer_kind: ConsumerKind,
    /// The log that the consumer reads.
    pub log: ConsumedLog,
    /// The number of messages since the finding appeared.
    pub messages: u64,
}

impl Unprocessed {
    pub(super) fn of(consumer: &ConsumerStatus, messages: u64) -> Option<Self> {
        let log = consumer.log.as_ref().filter(|_| messages > 0)?.clone();
        Some(Self { consumer: consumer.name.clone(), consumer_kind: consumer.kind, log, messages })
    }

    /// Returns the description and the advice for dead messages.
    pub(super) fn as_dead(&self) -> (String, &'static str) {
        if self.consumer_kind == ConsumerKind::Queue {
            let advice = "Fix the consumers, and give the queue a dead-letter exchange to keep such messages.";
            return (self.describe("has discarded", "failed message"), advice);
        }
        let advice = "Fix the cause of the failures, and then run `flotilla cursor redrive`.";
        (self.describe("has", "dead message"), advice)
    }

    /// Returns the description and the advice for lost messages.
    pub(super) fn as_lost(&self) -> (String, &'static str) {
        let advice =
            "Retention deleted the messages before they were processed. Add consumers, or increase the retention.";
        (self.describe("has lost", "message"), advice)
    }

    fn describe(&self, verb: &str, noun: &str) -> String {
        let Self { consumer, consumer_kind, log, messages } = self;
        let of_log = if *consumer_kind == ConsumerKind::Queue { String::new() } else { format!(" of {log}") };
        format!("{consumer_kind} {consumer}{of_log}{} {verb} {}", in_vhost(&log.vhost), counted(*messages, noun))
    }
}

/// Returns the description and the advice for a dead-letter queue without consumers.
pub(super) fn dead_letters(vhost: &str, queue: &str, messages: u64) -> (String, &'static str) {
    let what = format!("queue {queue}{} contains {}", in_vhost(vhost), counted(messages, "dead letter"));
    (what, "Check why the messages were dead-lettered, fix the cause, and redrive them.")
}

fn in_vhost(vhost: &str) -> String {
    if vhost == DEFAULT_VHOST { String::new() } else { format!(" in the virtual host {vhost}") }
}

fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

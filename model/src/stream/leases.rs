//! The rules of a cursor with leases, the lease of a pending message, and the receipts that settle it.

use serde::{Deserialize, Serialize};

use crate::named::is_default;
use crate::subject;

/// The rules of a cursor with leases.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Leases {
    /// How long the first delivery lasts, the second, and so on. The last time holds for all further ones.
    #[serde(rename = "times_ms")]
    pub ack_wait_ms: Vec<i64>,
    /// No unread message is handed out while so many are pending.
    pub pending_max: u64,
    /// The cursor passes over the records whose subject matches none of these patterns, unless there are none.
    pub subjects: Vec<String>,
    /// An acknowledgement counts for all earlier messages too.
    pub is_cumulative: bool,
    /// The leader closes the cursor when nobody has used it for this long.
    pub expires_ms: Option<i64>,
    /// The subject whose subscribers take the messages.
    pub pushes_to: Option<String>,
    /// The consumer's configuration in its protocol's own form. Apply never reads it.
    #[serde(rename = "note")]
    pub protocol_config: String,
    /// The cursor is opened only while its log has fewer cursors with leases than this.
    #[serde(skip_serializing_if = "is_default")]
    pub consumers_max: Option<u64>,
    /// The leader hands out nothing before this time, in ms since 1970. New rules keep the cursor's own, so that an
    /// update races with no pause.
    #[serde(skip_serializing_if = "is_default")]
    pub paused_until_ms: Option<i64>,
    /// In `Change::Configure`: the new `ack_wait_ms` also applies to running leases. Needs storage level 6.
    #[serde(skip_serializing_if = "is_default")]
    pub adjusts_pending: bool,
}

/// Why the other cursors with leases leave no place for a cursor. The words are JetStream's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ConsumerConflict {
    #[error("maximum consumers limit reached")]
    ConsumersMax,
    #[error("multiple non-filtered consumers not allowed on workqueue stream")]
    Unfiltered,
    #[error("filtered consumer not unique on workqueue stream")]
    Overlap,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// From this time on the message is handed out again, in ms since 1970.
    pub due_ms: i64,
    /// The numbers of the message's first and last delivery, among all of its cursor.
    pub first_sequence: u64,
    pub sequence: u64,
}

/// Pending messages with the offsets `from..to`, which share an owner and a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeasedRange {
    pub from: i64,
    pub to: i64,
    pub(super) consumer: u64,
    /// The token of the take that delivered the messages.
    pub token: u64,
    pub deliveries: u64,
    pub due_ms: i64,
}

/// How far the deliveries of a cursor with leases have come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivered {
    /// The number of deliveries.
    pub sequence: u64,
    /// The offset after the newest delivered message.
    pub next: i64,
}

/// A verdict on one delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    pub offset: i64,
    /// Which delivery of the message is meant. Only a verdict that ends the message counts for later ones too.
    pub deliveries: u64,
    pub verdict: LeaseVerdict,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseVerdict {
    Accept,
    /// The message dies. A stream that removes settled records does so, unless a dead letter needs the record.
    Reject,
    /// The message is due after this delay.
    Release {
        delay_ms: i64,
    },
    /// The lease begins anew. In an upgraded log a due message stays due.
    Renew,
    /// For the leader: a due message ends if its record is gone, and dies if it has had all its deliveries.
    Retire,
}

impl LeasedRange {
    pub fn count(&self) -> u64 {
        self.to.abs_diff(self.from)
    }
}

impl Leases {
    /// A stream may bound its consumers, and a work queue gives each message to one of them.
    pub fn check_among(&self, others: &[&Leases], is_work_queue: bool) -> Result<(), ConsumerConflict> {
        if self.consumers_max.is_some_and(|max| others.len() as u64 >= max) {
            return Err(ConsumerConflict::ConsumersMax);
        }
        if !is_work_queue || others.is_empty() {
            return Ok(());
        }
        if self.subjects.is_empty() {
            return Err(ConsumerConflict::Unfiltered);
        }

        let is_shared = |pattern: &String| self.subjects.iter().any(|own| subject::overlap(own, pattern));
        if others.iter().any(|other| other.subjects.is_empty() || other.subjects.iter().any(is_shared)) {
            return Err(ConsumerConflict::Overlap);
        }
        Ok(())
    }

    /// Whether the cursor goes with its client, as a watcher of a bucket does. A durable consumer may expire too, and
    /// only its configuration tells it apart.
    pub fn is_ephemeral(&self) -> bool {
        let is_durable = |note: serde_json::Value| note.pointer("/config/durable_name").is_some();
        self.expires_ms.is_some() && !serde_json::from_str(&self.protocol_config).is_ok_and(is_durable)
    }

    /// Whether the cursor is opened in several steps, and is no consumer yet.
    pub fn is_unfinished(&self) -> bool {
        self.protocol_config.is_empty() && self.expires_ms.is_some()
    }

    /// The end of the pause that lasts at `now_ms`.
    pub fn pause_at(&self, now_ms: i64) -> Option<i64> {
        self.paused_until_ms.filter(|until_ms| now_ms < *until_ms)
    }

    /// Whether the consumer's deliveries leave out the payload. Apply never asks.
    pub fn is_headers_only(&self) -> bool {
        let note: serde_json::Value = serde_json::from_str(&self.protocol_config).unwrap_or_default();
        note.pointer("/config/headers_only").is_some()
    }

    /// When the lease of a message's delivery with this count ends, if it begins at `now_ms`.
    pub fn due_ms(&self, deliveries: u64, now_ms: i64) -> i64 {
        let own = self.ack_wait_ms.get(deliveries.saturating_sub(1) as usize).or(self.ack_wait_ms.last());
        now_ms.saturating_add(own.copied().unwrap_or(i64::MAX))
    }

    pub(super) fn bytes(&self) -> usize {
        let texts = self.subjects.iter().chain(&self.pushes_to).chain([&self.protocol_config]);
        // In JSON a byte may need an escape.
        2 * texts.map(String::len).sum::<usize>() + 20 * self.ack_wait_ms.len()
    }
}

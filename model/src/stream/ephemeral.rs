//! What the rules of a cursor say of an ephemeral consumer, as far as its rights and its name depend on it.
//! Never: read by apply.

use serde_json::Value;

use super::{RetentionPolicy, Rules};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ephemeral {
    pub has_acks: bool,
    /// The user that has made the consumer, if its client had logged in.
    pub maker: Option<String>,
}

impl Ephemeral {
    /// `None` for a durable consumer, and for a cursor that is no consumer.
    pub fn of(rules: &Rules) -> Option<Self> {
        let leases = rules.leases.as_ref().filter(|leases| leases.is_ephemeral())?;
        let note: Value = serde_json::from_str(&leases.protocol_config).ok()?;
        let has_acks = note.pointer("/config/ack_policy")?.as_str()? != "none";
        Some(Self { has_acks, maker: note["maker"].as_str().map(str::to_owned) })
    }

    /// Whether the consumer only reads, as an ordered consumer or a watcher does: it neither keeps a message in the
    /// stream nor removes one.
    pub fn is_reader(&self, retention: RetentionPolicy) -> bool {
        !self.has_acks && retention == RetentionPolicy::Limits
    }

    /// Whether a durable consumer or a group of the same name replaces the consumer. A user needs no right to the name
    /// of a reader, and so has no claim to it.
    pub fn yields_name(&self, retention: RetentionPolicy) -> bool {
        self.is_reader(retention) && self.maker.is_some()
    }
}

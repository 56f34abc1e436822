//! What the rules of a cursor say of an ephemeral consumer, as far as its permissions and its name depend on it.
//! Never: read by apply.

use serde_json::Value;

use super::{RetentionPolicy, Rules};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ephemeral {
    pub has_acks: bool,
    /// The user that has made the consumer, if its client had logged in.
    pub maker: Option<String>,
    /// The maker had no permission for the name, so a durable consumer or a group of that name replaces the consumer.
    pub yields_name: bool,
}

impl Ephemeral {
    /// `None` for a durable consumer, and for a cursor that is no consumer.
    pub fn of(rules: &Rules) -> Option<Self> {
        let leases = rules.leases.as_ref().filter(|leases| leases.is_ephemeral())?;
        let note: Value = serde_json::from_str(&leases.protocol_config).ok()?;
        let has_acks = note.pointer("/config/ack_policy")?.as_str()? != "none";
        let maker = note["maker"].as_str().map(str::to_owned);
        Some(Self { has_acks, maker, yields_name: note["yields_name"] == true })
    }

    /// Whether the consumer only reads, as an ordered consumer or a watcher does: it neither keeps a message in the
    /// stream nor removes one.
    pub fn is_reader(&self, retention: RetentionPolicy) -> bool {
        !self.has_acks && retention == RetentionPolicy::Limits
    }
}

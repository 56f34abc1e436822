//! The errors of topology changes. Their texts follow RabbitMQ's, because the tests of client libraries match them.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntityKind {
    Vhost,
    Exchange,
    Queue,
    Policy,
}

impl std::fmt::Display for EntityKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            EntityKind::Vhost => "vhost",
            EntityKind::Exchange => "exchange",
            EntityKind::Queue => "queue",
            EntityKind::Policy => "policy",
        })
    }
}

/// A rejection, with its AMQP reply code in parentheses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum TopologyError {
    /// The named resource does not exist (404; 530 for a virtual host).
    #[error("{}", not_found(*kind, name, vhost))]
    NotFound { kind: EntityKind, name: String, vhost: String },
    /// The declaration differs from the existing one (406).
    #[error("inequivalent arg {what}: received {wants} but current is {has}")]
    NotEqual {
        /// The argument and its resource, such as `'durable' for queue 'q' in vhost '/'`.
        what: String,
        has: String,
        wants: String,
    },
    /// The resource is in use (406).
    #[error("{kind} '{name}' in vhost '{vhost}' in use")]
    InUse { kind: EntityKind, name: String, vhost: String },
    /// The queue is exclusive to another connection (405).
    #[error("cannot obtain exclusive access to locked queue '{name}' in vhost '{vhost}'")]
    Locked { name: String, vhost: String },
    /// The operation is forbidden for every client (403).
    #[error("{0}")]
    AccessRefused(String),
    /// An argument is invalid, or conflicts with the existing topology (406).
    #[error("{0}")]
    Precondition(String),
    /// Flotilla does not implement the requested feature (540).
    #[error("{0}")]
    NotImplemented(String),
    /// A limit of the cluster is reached, or too few of its nodes are available (506).
    #[error("{0}")]
    Limit(String),
}

fn not_found(kind: EntityKind, name: &str, vhost: &str) -> String {
    match kind {
        EntityKind::Vhost => format!("vhost '{name}' not found"),
        EntityKind::Exchange | EntityKind::Queue | EntityKind::Policy => {
            format!("no {kind} '{name}' in vhost '{vhost}'")
        }
    }
}

impl TopologyError {
    pub(super) fn none(kind: EntityKind, name: &str, vhost: &str) -> Self {
        TopologyError::NotFound { kind, name: name.to_owned(), vhost: vhost.to_owned() }
    }

    pub(super) fn not_equal(kind: EntityKind, name: &str, vhost: &str, arg: &str, has: String, wants: String) -> Self {
        TopologyError::NotEqual { what: format!("'{arg}' for {kind} '{name}' in vhost '{vhost}'"), has, wants }
    }
}

/// Formats a value as RabbitMQ does in an "inequivalent arg" error.
pub(super) fn quoted(value: Option<impl std::fmt::Display>) -> String {
    value.map_or_else(|| "none".to_owned(), |value| format!("the value '{value}'"))
}

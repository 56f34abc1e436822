//! The errors for requests that declare, bind or delete queues, exchanges, policies and virtual hosts. Their texts
//! follow RabbitMQ's, because the tests of client libraries match them.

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

/// Why a change to a queue, exchange, binding, policy or virtual host is rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum TopologyError {
    /// The queue, exchange or policy does not exist (AMQP reply code 404), or the virtual host does not (530).
    #[error("{}", not_found(*kind, name, vhost))]
    NotFound { kind: EntityKind, name: String, vhost: String },
    /// A queue or an exchange was declared again with different settings (AMQP reply code 406).
    #[error("inequivalent arg {what}: received {wants} but current is {has}")]
    NotEqual {
        /// The setting that differs and its queue or exchange, such as `'durable' for queue 'q' in vhost '/'`.
        what: String,
        has: String,
        wants: String,
    },
    /// A deletion with `if-unused` failed, for example because the exchange still has bindings (AMQP reply code 406).
    #[error("{kind} '{name}' in vhost '{vhost}' in use")]
    InUse { kind: EntityKind, name: String, vhost: String },
    /// The queue is exclusive to another connection (AMQP reply code 405).
    #[error("cannot obtain exclusive access to locked queue '{name}' in vhost '{vhost}'")]
    Locked { name: String, vhost: String },
    /// No client may do this, whatever its permissions: for example, delete `amq.direct` (AMQP reply code 403).
    #[error("{0}")]
    AccessRefused(String),
    /// An argument is invalid, such as a negative TTL, or conflicts with an existing object (AMQP reply code 406).
    #[error("{0}")]
    Precondition(String),
    /// Flotilla does not implement the requested feature (AMQP reply code 540).
    #[error("{0}")]
    NotImplemented(String),
    /// A limit is reached, such as the maximum number of exchanges, or too few nodes are available for a new queue's
    /// replicas (AMQP reply code 506).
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
    /// The rejection of a declaration that must not take over the existing topic `name`.
    pub fn topic_exists(name: &str) -> Self {
        TopologyError::AccessRefused(format!("topic '{name}' exists already"))
    }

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

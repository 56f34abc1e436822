//! The client connections of all protocols, as a node reports them. Plain data, with field names (ADR 019).
use serde::{Deserialize, Serialize};

use super::questions::ConnectionReport;

const AMQP: &str = "amqp";

/// A client's connection, of any protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ClientReport {
    #[serde(flatten)]
    pub connection: ConnectionReport,
    /// `kafka`, `amqp`, `redis` or `nats`.
    #[serde(default = "amqp")]
    #[schema(required = true)]
    pub protocol: String,
    /// Null if the connection's node runs 0.2.0, which does not count it.
    pub traffic: Option<ClientTraffic>,
}

/// The bytes on a connection's socket, those of TLS included.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ClientTraffic {
    /// The bytes that the node has received from the client.
    pub bytes_in: u64,
    /// The bytes that the node has sent to the client.
    pub bytes_out: u64,
    /// Bytes received per second, over the last 5 to 10 s.
    pub rate_in: u64,
    /// Bytes sent per second, over the last 5 to 10 s.
    pub rate_out: u64,
}

fn amqp() -> String {
    AMQP.to_owned()
}

impl ClientReport {
    /// A connection of a node that reports only those of AMQP.
    pub(crate) fn of_older_node(connection: ConnectionReport) -> Self {
        Self { connection, protocol: amqp(), traffic: None }
    }

    /// Whether this is an AMQP connection past its handshake, the only kind that RabbitMQ's tools know.
    pub fn is_open_amqp(&self) -> bool {
        self.protocol == AMQP && !self.connection.user.is_empty()
    }
}

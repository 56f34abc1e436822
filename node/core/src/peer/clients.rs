//! The client connections of all protocols, as a node reports them. Plain data.
use std::collections::BTreeMap;

use model::NodeId;
use serde::{Deserialize, Serialize};

const AMQP: &str = "amqp";

/// A client's connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ConnectionReport {
    /// The name of the connection, made of the client's and the node's address.
    pub name: String,
    /// The node that the client is connected to.
    #[schema(value_type = u32)]
    pub node: NodeId,
    /// The user that logged in; empty until then.
    pub user: String,
    /// The virtual host of the connection; empty in a protocol that has none.
    pub vhost: String,
    /// The client's IP address.
    pub peer_host: String,
    /// The client's port.
    pub peer_port: u16,
    /// The IP address that the client connected to.
    pub host: String,
    /// The port that the client connected to.
    pub port: u16,
    /// When the client connected, in milliseconds since 1970.
    pub connected_ms: i64,
    /// The client's properties, such as product, version and platform; `tls` if it is encrypted. In every protocol,
    /// `connection_name` is the name that the client has given itself.
    pub client: BTreeMap<String, String>,
    /// The number of open AMQP channels.
    pub channels: usize,
}

/// A client's connection, with its protocol and its traffic.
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

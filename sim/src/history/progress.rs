//! What the clients of a run with a lasting fault have achieved so far.

use std::collections::BTreeSet;
use std::time::Duration;

#[derive(Default)]
pub struct Progress {
    pub clients: Vec<ClientProgress>,
    /// The labels of the confirmed messages. A message begins with its label in angle brackets.
    pub confirmed: BTreeSet<String>,
    /// While the world sets this, Kafka producers send very large records.
    pub builds_backlog: bool,
}

#[derive(Default)]
pub struct ClientProgress {
    pub name: String,
    /// The node that the client uses now.
    pub node: u32,
    /// When the client last got a confirmation or a delivery.
    pub succeeded_at: Option<Duration>,
    /// The last error since then.
    pub error: Option<String>,
}

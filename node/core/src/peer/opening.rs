//! The first message of each side of a connection between nodes. Plain data; `hello` runs the handshake.
use model::{NodeId, StoreId};
use serde::{Deserialize, Serialize};

use crate::seams::formats::{Formats, V19};

/// What a connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Lane {
    /// Ordered appends, and snapshots of nodes of peer format 14; the receiver may pause it.
    Append,
    /// Votes, heartbeats, forwarded commands; never paused.
    Control,
    /// Founding and joining; the caller need not be a member.
    Bootstrap,
    /// Queue messages between gateways and leaders; the receiver may pause it.
    Queue,
    /// Snapshots, which may take minutes. Since peer format 15.
    Snapshot,
    /// Interests in subjects and their messages, one request at a time. Since peer format 17.
    Subjects,
    /// Probes, which test whether large packets reach the node. Since peer format 19.
    Probe,
    /// The large frames of `Append`. Since peer format 19.
    AppendBulk,
    /// The large frames of `Queue`. Since peer format 19.
    QueueBulk,
}

impl Lane {
    /// The second connection that carries this lane's large frames, if the lane has one in peer format `format`.
    pub(super) fn bulk(self, format: u16) -> Option<Self> {
        match self {
            Self::Append if format >= V19 => Some(Self::AppendBulk),
            Self::Queue if format >= V19 => Some(Self::QueueBulk),
            _ => None,
        }
    }
}

/// The identity of one side of a connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The sender's cluster, if it has one.
    pub cluster: Option<String>,
    pub node: NodeId,
    pub store: StoreId,
    /// The boot id, which changes with every start of the node's process.
    pub boot: u64,
    pub lane: Lane,
    /// `host:port` of the sender's peer listener; empty while the sender does not know it.
    pub address: String,
    /// The sync position of the sender's disk ([`storage::Engine::synced`]).
    pub synced: u64,
    /// The peer and storage formats of the sender's build.
    pub formats: Formats,
}

/// A hello and a random number, so that no two connections begin alike.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Opening {
    pub(super) hello: Hello,
    pub(super) nonce: [u8; 32],
}

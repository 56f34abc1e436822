//! The node's memory budget: every byte that waits for a client, a peer or a log is charged here (ADR 083).
//!
//! The budget has one [`Share`] for each step of a message's way through the node. A later step never waits for memory
//! that an earlier step holds, so the steps cannot deadlock, and no flood of clients takes the memory of replication.
//! Each connection, log and peer has an [`Account`] in the shares that it uses, and holds bytes as [`Charge`]s.
//!
//! All shares admit by the same rules (`pool`). Half of a share is kept for the holders that have nothing in flight,
//! small requests pass large ones, and one charge at a time may exceed the share. Memory is never taken away from a
//! holder. A holder that makes no progress only gets no more, and may give up its place ([`Account::displaced`]).
mod account;
mod pool;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use crate::config::Limits;

pub use account::{Account, Charge, STUCK_TIMEOUT};
pub use pool::{Holder, HolderUsage, ShareUsage};
use pool::{Pool, ReadAhead};

/// A connection reads ahead into this fraction of the free memory, which is small because there are many connections.
const CONNECTION_PARTS: ReadAhead = ReadAhead::Fraction(8);
const LOG_PARTS: ReadAhead = ReadAhead::Fraction(2);
/// One log can have three times `limits.append_bytes` in flight, and then leaves the rest to the other logs.
const APPENDS_FACTOR: usize = 4;
/// Raft alone sends a follower 16 MiB at once, however small the settings are.
const OUTGOING_BYTES_MIN: usize = 64 << 20;

/// What the bytes wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Share {
    /// The requests of clients, from their first byte until they are answered.
    Requests,
    /// The responses and deliveries that clients have not read.
    Responses,
    /// The routed copies of messages, until their queue has committed them.
    Publishes,
    /// The messages that are read from a log for consumers or for another log, until the receiving node has them.
    Pushes,
    /// The requests that other nodes have forwarded.
    Forwarded,
    /// The writes that this node has accepted for the logs that it leads, until they are committed.
    Appends,
    /// The entries from leaders on other nodes, until they are synced.
    Replication,
    /// The parts of snapshots from other nodes, until they are stored.
    Snapshots,
    /// The frames for other nodes, until they are written. Each lane may hold the size of the share, so that a slow
    /// node takes nothing from the nodes that form the quorum.
    Outgoing,
}

impl Share {
    pub const ALL: [Self; 9] = [
        Self::Requests,
        Self::Responses,
        Self::Publishes,
        Self::Pushes,
        Self::Forwarded,
        Self::Appends,
        Self::Replication,
        Self::Snapshots,
        Self::Outgoing,
    ];

    /// The share's name in metrics and findings.
    pub fn name(self) -> &'static str {
        match self {
            Self::Requests => "requests",
            Self::Responses => "responses",
            Self::Publishes => "publishes",
            Self::Pushes => "pushes",
            Self::Forwarded => "forwarded",
            Self::Appends => "appends",
            Self::Replication => "replication",
            Self::Snapshots => "snapshots",
            Self::Outgoing => "outgoing",
        }
    }

    fn pool(self, limits: &Limits) -> Pool {
        match self {
            Self::Requests | Self::Responses => Pool::new(limits.request_memory_bytes, CONNECTION_PARTS),
            Self::Publishes | Self::Pushes => Pool::new(limits.request_memory_bytes / 2, LOG_PARTS),
            Self::Appends => Pool::new(limits.append_bytes * APPENDS_FACTOR, LOG_PARTS),
            Self::Forwarded | Self::Replication | Self::Snapshots => {
                Pool::new(limits.peer_append_bytes, ReadAhead::Most)
            }
            Self::Outgoing => {
                // A follower must be able to lag by all the writes that wait for their commit.
                let writes = limits.request_memory_bytes + limits.peer_append_bytes;
                Pool::new(writes.max(OUTGOING_BYTES_MIN), ReadAhead::Most)
            }
        }
    }
}

/// A node's budget. Cheap to clone.
#[derive(Clone)]
pub struct Memory {
    pools: Arc<[Arc<Pool>; Share::ALL.len()]>,
}

impl Memory {
    pub fn new(limits: &Limits) -> Self {
        Self { pools: Arc::new(Share::ALL.map(|share| Arc::new(share.pool(limits)))) }
    }

    /// Opens an account, which lasts as long as one of its clones or charges.
    pub fn account(&self, share: Share, holder: Holder) -> Account {
        Account::open(self.pools[share as usize].clone(), holder)
    }

    /// How much of a share is in use, and by whom. Visits every account of the share.
    pub fn usage(&self, share: Share) -> ShareUsage {
        self.pools[share as usize].usage()
    }
}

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

pub use account::{Account, Charge};
use pool::Pool;
pub use pool::{Holder, HolderUsage, ShareUsage};

/// A connection reads ahead into this fraction of the free memory, which is small because there are many connections.
const CONNECTION_PARTS: usize = 8;
const LOG_PARTS: usize = 2;
const PEER_PARTS: usize = 1;

/// What the bytes wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Share {
    /// The requests of clients, from their first byte until they are answered.
    Requests,
    /// The responses and deliveries that clients have not read.
    Responses,
    /// The routed copies of messages, until their queue has committed them.
    Publishes,
    /// The requests that other nodes have forwarded.
    Forwarded,
    /// The entries that this node has proposed, until they are committed.
    Appends,
    /// The entries from leaders on other nodes, until they are synced.
    Replication,
    /// The parts of snapshots from other nodes, until they are stored.
    Snapshots,
}

impl Share {
    pub const ALL: [Self; 7] = [
        Self::Requests,
        Self::Responses,
        Self::Publishes,
        Self::Forwarded,
        Self::Appends,
        Self::Replication,
        Self::Snapshots,
    ];

    fn pool(self, limits: &Limits) -> Pool {
        match self {
            Self::Requests | Self::Responses => Pool::new(limits.request_memory_bytes, CONNECTION_PARTS),
            Self::Publishes => Pool::new(limits.request_memory_bytes / 2, LOG_PARTS),
            Self::Appends => Pool::new(limits.append_bytes, LOG_PARTS),
            Self::Forwarded | Self::Replication | Self::Snapshots => Pool::new(limits.peer_append_bytes, PEER_PARTS),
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

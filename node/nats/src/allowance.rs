//! A connection's part of the node's memory for requests. Reading waits for it, through elections too.
//! Invariant: publishes that wait for a stream whose majority is gone never keep the connection from being read.
use std::time::Duration;

use node_cluster::listening::{ConnectionBudget, RequestPermit};
use tokio::time::sleep;

use super::client::Client;

/// How often a connection whose allowance is full looks at the majorities of its streams.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

pub struct Allowance<'a> {
    client: &'a Client,
    own: ConnectionBudget,
    /// Takes over while `own` is full and one of the client's streams has lost its majority.
    spare: ConnectionBudget,
}

/// The memory of one operation, given back on drop.
pub struct Held {
    _permit: RequestPermit,
    /// The operation must not wait for a stream whose majority is gone, or it would fill the spare allowance too.
    pub is_spare: bool,
}

impl<'a> Allowance<'a> {
    pub fn new(client: &'a Client) -> Self {
        let budget = &client.shared.budget;
        Self { client, own: budget.unscaled_connection(), spare: budget.unscaled_connection() }
    }

    pub async fn take(&self, bytes: usize) -> Held {
        let majority_gone = async {
            while !self.client.has_stream_without_majority() {
                sleep(CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            permit = self.own.frame(bytes) => Held { _permit: permit, is_spare: false },
            () = majority_gone => Held { _permit: self.spare.frame(bytes).await, is_spare: true },
        }
    }
}

//! A connection's part of the node's memory for requests. Reading waits for it, through elections too.
//! Invariant: publishes that wait for a stream whose majority is gone never keep the connection from being read.
use std::time::Duration;

use node_base::memory::{Charge, Share};
use node_cluster::RegisteredConnection;
use node_cluster::listening::Intake;
use tokio::time::sleep;

use super::client::Client;

/// How often a connection whose allowance is full looks at the majorities of its streams.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

pub struct Allowance<'a> {
    client: &'a Client,
    own: Intake,
    /// Takes over while `own` is full and one of the client's streams has lost its majority.
    spare: Intake,
}

/// The memory of one operation, given back on drop.
pub struct Held {
    pub charge: Charge,
    is_spare: bool,
}

impl Held {
    /// Whether the operation may wait for a stream whose majority is gone. It may not if it would fill the spare
    /// allowance too, or if other clients are short of its memory.
    pub fn may_wait(&self) -> bool {
        !self.is_spare && !self.charge.account().is_crowded_by(self.charge.bytes())
    }
}

impl<'a> Allowance<'a> {
    pub fn new(client: &'a Client, registered: &RegisteredConnection) -> Self {
        let intake = || Intake::new(registered.account(Share::Requests), client.shared.fairness.clone());
        Self { client, own: intake(), spare: intake() }
    }

    /// Admits an operation as [`Intake::admit`] does, so a long one is charged only in part.
    pub async fn take(&self, bytes: usize) -> Held {
        let majority_gone = async {
            while !self.client.has_stream_without_majority() {
                sleep(CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            charge = self.own.admit(bytes) => Held { charge, is_spare: false },
            () = majority_gone => Held { charge: self.spare.admit(bytes).await, is_spare: true },
        }
    }
}

//! A connection under its quotas: publishes wait unread in the socket, and a consumer's messages wait in their stream.
//! Never delays or counts what a plain subscriber gets, which would be closed as a slow consumer.
use std::time::Duration;

use node_cluster::access::{Rate, Throttle};
use node_cluster::listening::WriteBuffer;
use node_delivery::{ConsumerGateway, HeldLeases};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// How often a pause looks for its client.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

pub struct Quota {
    pub throttle: Throttle,
    /// Noted only while the client's writes have a quota.
    pub leases: HeldLeases,
    /// Whether the connection is not read.
    is_paused: watch::Sender<bool>,
}

impl Quota {
    pub fn new(throttle: Throttle) -> Self {
        Self { throttle, leases: HeldLeases::default(), is_paused: watch::Sender::new(false) }
    }

    pub fn limits_writes(&self) -> bool {
        self.throttle.rate(Rate::Produce).is_some()
    }

    pub fn is_in_debt(&self, rate: Rate) -> bool {
        !self.throttle.debt(rate).is_zero()
    }

    /// Whether nothing may be taken for the client: it has read too much, or its acknowledgements would not be read.
    pub fn holds_takes_back(&self) -> bool {
        self.is_in_debt(Rate::Consume) || *self.is_paused.borrow()
    }

    /// Waits for the end of the present pause, and not of later ones, or a busy publisher would never get a message.
    pub async fn wait_to_take(&self) {
        let mut pauses = self.is_paused.subscribe();
        if *pauses.borrow_and_update() {
            let _the_quota_has_the_sender = pauses.changed().await;
        }
        self.throttle.wait(Rate::Consume).await;
    }

    /// Waits until the client may publish, and keeps its leases meanwhile. Returns false if the client has gone.
    /// The pause also lasts while `is_blocked` reports that a disk quota is reached.
    pub async fn pause(
        &self,
        consumers: &ConsumerGateway,
        output: &WriteBuffer,
        is_blocked: &(dyn Fn() -> bool + Sync),
    ) -> bool {
        let Self { throttle, leases, is_paused } = self;
        is_paused.send_replace(true);
        let began = Instant::now();
        let mut probe_at = began + PROBE_INTERVAL;
        let is_here = loop {
            tokio::select! {
                biased;
                () = leases.due() => leases.renew(consumers).await,
                () = throttle.wait(Rate::Produce), if !is_blocked() => break true,
                () = sleep_until(probe_at) => {
                    let wait = began.elapsed() + throttle.debt(Rate::Produce);
                    if !output.probe(wait, |bytes| bytes.extend_from_slice(b"PING\r\n")) {
                        break false;
                    }
                    probe_at = Instant::now() + PROBE_INTERVAL;
                }
            }
        };
        is_paused.send_replace(false);
        is_here
    }
}

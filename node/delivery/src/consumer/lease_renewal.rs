//! Renews the leases of the JetStream messages that one connection has received and not acknowledged. While a quota
//! stops the gateway from reading the connection, the client's acknowledgements wait in the socket, and the messages
//! would otherwise be redelivered.
//!
//! Invariant: tracking is best effort. A message that is missing here is redelivered when its lease ends.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use model::stream::{LeaseVerdict, Leases, Receipt};
use node_cluster::access::{Permit, Read};
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use super::gateway::ConsumerGateway;
use crate::{Leased, NamedCursor, Page};

/// The maximum number of leases that are tracked and renewed for one connection.
const HELD_MAX: usize = 16_384;
const RENEW_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// Limits how long a log without a leader can delay the connection and the renewals in other logs.
const RENEW_TIMEOUT: Duration = Duration::from_secs(1);

/// The leases of one connection's unacknowledged messages, which the gateway renews while it throttles the connection.
#[derive(Default)]
pub struct HeldLeases(watch::Sender<State>);

#[derive(Default)]
struct State {
    /// The leases, keyed by the cursor's name as it appears in the client's acknowledgements, and by offset.
    held: BTreeMap<(Arc<str>, i64), Held>,
    renew_at: Option<Instant>,
}

struct Held {
    cursor: Arc<Permit<Read, NamedCursor>>,
    deliveries: u64,
    is_cumulative: bool,
    since: Instant,
    lasts: Duration,
}

impl State {
    fn forget_ended(&mut self) {
        self.held.retain(|_, held| held.since.elapsed() < held.lasts);
    }

    /// Schedules a renewal after a third of the lease duration `lasts`, unless an earlier renewal is scheduled.
    fn plan(&mut self, lasts: Duration) {
        let at = Instant::now() + (lasts / 3).max(RENEW_INTERVAL_MIN);
        self.renew_at = Some(self.renew_at.map_or(at, |planned| planned.min(at)));
    }
}

impl HeldLeases {
    /// Starts tracking the messages that a pull has returned. `leases` holds the cursor's lease settings, and `name`
    /// must be the name that `note_receipts` will get for this cursor.
    pub fn note(&self, name: &str, cursor: &Permit<Read, NamedCursor>, leases: &Leases, page: &Page, leased: &Leased) {
        let name: Arc<str> = name.into();
        let cursor = Arc::new(cursor.clone());
        let is_cumulative = leases.is_cumulative;
        let since = Instant::now();
        self.0.send_modify(|state| {
            if state.held.len() + page.entries.len() > HELD_MAX {
                state.forget_ended();
            }
            for (entry, delivery) in page.entries.iter().zip(&leased.deliveries).take(HELD_MAX - state.held.len()) {
                let lasts = Duration::from_millis(leases.due_ms(delivery.count, 0).unsigned_abs());
                let held = Held { cursor: cursor.clone(), deliveries: delivery.count, is_cumulative, since, lasts };
                state.held.insert((name.clone(), entry.position.offset), held);
                state.plan(lasts);
            }
        });
    }

    /// Applies the client's own acknowledgements to the tracked leases. A released message (`-NAK`) is forgotten too,
    /// because a renewal would overwrite the redelivery delay that the client asked for.
    pub fn note_receipts(&self, name: &str, receipts: &[Receipt]) {
        let name: Arc<str> = name.into();
        self.0.send_modify(|state| {
            for receipt in receipts {
                let key = (name.clone(), receipt.offset);
                let Some(held) = state.held.get_mut(&key) else { continue };
                match receipt.verdict {
                    LeaseVerdict::Renew => held.since = Instant::now(),
                    LeaseVerdict::Accept if held.is_cumulative => {
                        state.held.extract_if((name.clone(), 0)..=key, |_, _| true).for_each(drop);
                    }
                    _ => drop(state.held.remove(&key)),
                }
            }
        });
    }

    /// Waits until the caller should call `renew`. Cancel safe.
    pub async fn due(&self) {
        let mut changes = self.0.subscribe();
        loop {
            let renew_at = changes.borrow_and_update().renew_at;
            match renew_at {
                Some(at) if at <= Instant::now() => return,
                Some(at) => drop(timeout_at(at, changes.changed()).await),
                None => drop(changes.changed().await),
            }
        }
    }

    /// Asks the leaders to restart all tracked leases that have not ended, and schedules the next renewal.
    pub async fn renew(&self, gateway: &ConsumerGateway) {
        let mut renewals = BTreeMap::new();
        self.0.send_modify(|state| {
            state.forget_ended();
            for ((name, offset), held) in &mut state.held {
                held.since = Instant::now();
                let (_, receipts) = renewals.entry(name.clone()).or_insert_with(|| (held.cursor.clone(), Vec::new()));
                receipts.push(Receipt { offset: *offset, deliveries: held.deliveries, verdict: LeaseVerdict::Renew });
            }
        });

        let calls: Vec<_> =
            renewals.values().map(|(cursor, receipts)| gateway.settle_leases(cursor, receipts)).collect();
        let _or_next_time = timeout(RENEW_TIMEOUT, join_all(calls)).await;

        self.0.send_modify(|state| {
            state.renew_at = None;
            if let Some(shortest) = state.held.values().map(|held| held.lasts).min() {
                state.plan(shortest);
            }
        });
    }
}

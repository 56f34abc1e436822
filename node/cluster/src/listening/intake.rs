//! Decides when a connection may read its next request: once the node's memory budget has room for it, and once a
//! connection with bulk has given way to quiet logs (ADR 035).
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use node_base::memory::{Account, Charge};
use raft::Fairness;
use tokio::time::{Instant, sleep_until, timeout};

/// A long request is charged in steps of this size, as its bytes arrive, so that a slow client holds little.
pub const STEP_BYTES: usize = 1 << 20;
/// The least that a request is charged, for the state that it needs beside its bytes.
const REQUEST_BYTES_MIN: usize = 1 << 10;
/// A connection with more in flight sends bulk. Beside quiet logs it is read in turns of this size, or of one request.
const TURN_BYTES: usize = 512 << 10;
/// The longest wait for a turn. Requests that take longer wait for something else, such as a quorum.
const TURN_WAIT_MAX: Duration = Duration::from_millis(250);

/// The requests of one connection that are in flight.
pub struct Intake {
    account: Account,
    fairness: Arc<Fairness>,
    /// The bytes of this turn that were in flight when the last request was admitted.
    turn: AtomicUsize,
}

impl Intake {
    /// `account` is the connection's account in `Share::Requests`.
    pub fn new(account: Account, fairness: Arc<Fairness>) -> Self {
        Self { account, fairness, turn: AtomicUsize::new(0) }
    }

    pub fn account(&self) -> &Account {
        &self.account
    }

    /// Waits until a request of `bytes` may be read, and charges at most its first `STEP_BYTES`. The caller grows the
    /// charge before it reads more. Cancel safe.
    pub async fn admit(&self, bytes: usize) -> Charge {
        let bytes = bytes.max(REQUEST_BYTES_MIN);
        if self.turn.load(Relaxed).saturating_add(bytes) > TURN_BYTES {
            if self.fairness.rest_until().is_some() {
                let _continues_anyway = timeout(TURN_WAIT_MAX, self.give_way()).await;
            }
            self.turn.store(0, Relaxed);
        }

        let charge = self.account.take(bytes.min(STEP_BYTES)).await;
        let before = self.account.held() - charge.bytes();
        self.turn.store(self.turn.load(Relaxed).min(before).saturating_add(bytes), Relaxed);
        charge
    }

    /// Waits until most of the turn is answered. A request that was larger than a turn is also followed by a rest.
    async fn give_way(&self) {
        self.account.until_at_most(TURN_BYTES / 8).await;
        if self.turn.load(Relaxed) > TURN_BYTES
            && let Some(until) = self.fairness.rest_until().filter(|until| *until > Instant::now())
        {
            sleep_until(until).await;
        }
    }
}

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

    /// Grows the charge of a request whose length was unknown when it was admitted. Cancel safe.
    pub async fn grow(&self, charge: &mut Charge, bytes: usize) {
        charge.grow(bytes).await;
        self.turn.fetch_add(bytes, Relaxed);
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

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use futures::FutureExt;
    use model::GroupId;
    use node_base::config::Limits;
    use node_base::memory::{Holder, Memory, Share};
    use tokio::task::unconstrained;

    use super::*;

    /// Admits a request without waiting. `unconstrained` keeps tokio from forcing a yield.
    fn at_once(intake: &Intake, bytes: usize) -> Option<Charge> {
        unconstrained(intake.admit(bytes)).now_or_never()
    }

    fn connection(fairness: Arc<Fairness>) -> Intake {
        Intake::new(Memory::new(&Limits::default()).account(Share::Requests, Holder::Connection(1)), fairness)
    }

    /// A connection of a node that has just taken 10 ms for a large write, beside a quiet log.
    fn beside_a_quiet_log() -> (Intake, Instant) {
        let fairness = Arc::new(Fairness::default());
        fairness.note_quiet(GroupId(1));
        fairness.note_large(GroupId(2), Instant::now() - Duration::from_millis(10));
        let rest_until = fairness.rest_until().expect("a rest");
        (connection(fairness), rest_until)
    }

    #[tokio::test(start_paused = true)]
    async fn bulk_takes_turns_only_beside_a_quiet_log() {
        let turn = |intake: &Intake| std::iter::from_fn(|| at_once(intake, 16 << 10)).collect::<Vec<_>>();
        assert!(turn(&connection(Arc::default())).len() > 100);

        let flood = beside_a_quiet_log().0;
        for _ in 0..3 {
            assert_eq!(turn(&flood).len(), 32);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_is_larger_than_a_turn_is_followed_by_a_rest() {
        let (flood, rest_until) = beside_a_quiet_log();
        drop(at_once(&flood, 1 << 20).expect("the first request"));
        assert!(at_once(&flood, 1 << 20).is_none());
        let _next = flood.admit(1 << 20).await;
        assert_eq!(Instant::now(), rest_until, "the wait that was given up has not skipped the rest");
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_grows_beyond_a_turn_is_followed_by_a_rest() {
        let (flood, rest_until) = beside_a_quiet_log();
        let mut charge = flood.admit(64 << 10).await;
        flood.grow(&mut charge, 1 << 20).await;
        drop(charge);
        let _next = flood.admit(64 << 10).await;
        assert_eq!(Instant::now(), rest_until);
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_with_little_in_flight_never_gives_way() {
        let intake = beside_a_quiet_log().0;
        let mut held = VecDeque::new();
        for _ in 0..1_000 {
            held.push_front(at_once(&intake, 16 << 10).expect("no wait"));
            held.truncate(30);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn requests_without_answers_delay_each_turn_and_not_each_request() {
        let intake = beside_a_quiet_log().0;
        let began = Instant::now();
        let mut held = Vec::new();
        for _ in 0..3 * 32 {
            held.push(intake.admit(16 << 10).await);
        }
        assert_eq!(began.elapsed(), 2 * TURN_WAIT_MAX);
    }
}

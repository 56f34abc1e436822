//! A connection's handle on the rates that hold for it. It follows the connection's user and name, and the table.
//! Invariant: while the table is empty, a request costs one atomic load. Never rejects or drops anything.
mod meter;
mod meters;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use model::controller::quotas::QuotaKey;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use meter::Account;
pub use meter::Meter;
pub(crate) use meters::Meters;

/// What a connection spends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rate {
    /// Bytes that the client writes.
    Produce,
    /// Bytes that the client reads.
    Consume,
    /// Partitions, queues and streams that are made or deleted.
    Mutate,
}

/// The key of each [`Rate`], in its order.
const KEYS: [QuotaKey; 3] = [QuotaKey::ProducerByteRate, QuotaKey::ConsumerByteRate, QuotaKey::ControllerMutationRate];

/// Cheap to clone. The default belongs to no connection, and never waits.
#[derive(Clone, Default)]
pub struct Throttle(Arc<Inner>);

#[derive(Default)]
struct Inner {
    meters: Arc<Meters>,
    state: Mutex<State>,
    /// Keeps the order among the tasks of the connection that wait for one rate.
    waiting: [tokio::sync::Mutex<()>; KEYS.len()],
}

#[derive(Default)]
struct State {
    /// `None` before the login, and for the node token.
    user: Option<String>,
    client_id: String,
    /// The table that the accounts are from; 0 if they must be looked up.
    version: u64,
    accounts: [Option<Account>; KEYS.len()],
    waiters: usize,
    waiting_since: Option<Instant>,
    waited: Duration,
}

impl Throttle {
    pub(crate) fn new(meters: Arc<Meters>) -> Self {
        Self(Arc::new(Inner { meters, ..Inner::default() }))
    }

    /// The quota that holds now, at least 1; `None` if there is none.
    pub fn rate(&self, rate: Rate) -> Option<u64> {
        self.with_account(rate, |account| account.per_second())
    }

    /// Counts `amount`, however large, and returns how long its meter is in debt.
    pub fn spend(&self, rate: Rate, amount: usize) -> Duration {
        self.with_account(rate, |account| account.spend(amount as u64)).unwrap_or_default()
    }

    /// Takes back what was spent on a request that was then dropped, and wakes the connections that wait.
    pub fn refund(&self, rate: Rate, amount: usize) {
        self.with_account(rate, |account| account.refund(amount as u64));
        self.0.meters.changed.notify_waiters();
    }

    /// Zero if the connection may go on. Otherwise the least time to wait, and the connection has a place in line.
    pub fn debt(&self, rate: Rate) -> Duration {
        self.with_account(rate, Account::delay).unwrap_or_default()
    }

    /// Waits for the connection's turn. Then [`Self::debt`] is zero until it spends, for a second at least.
    /// A changed quota holds at once. Cancel-safe: the connection keeps its place in line.
    pub async fn wait(&self, rate: Rate) {
        if !self.debt(rate).is_zero() {
            Box::pin(self.wait_in_line(rate)).await;
        }
    }

    /// Waits until the connection may make or delete a log, and counts that.
    pub async fn mutate(&self) {
        self.wait(Rate::Mutate).await;
        self.spend(Rate::Mutate, 1);
    }

    /// How long the connection has been in [`Self::wait`], the present wait included.
    pub fn throttled(&self) -> Duration {
        let state = self.0.state.lock();
        state.waited + state.waiting_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Whether any client has a quota. If none has, a protocol can skip its own preparations.
    pub fn has_quotas(&self) -> bool {
        self.0.meters.version() != 0
    }

    async fn wait_in_line(&self, rate: Rate) {
        let _counted = Waiter::new(self);
        let _first = self.0.waiting[rate as usize].lock().await;
        loop {
            let changed = self.0.meters.changed.notified();
            let debt = self.debt(rate);
            if debt.is_zero() {
                return;
            }
            let _paid_or_changed = timeout(debt, changed).await;
        }
    }

    fn with_account<T>(&self, rate: Rate, work: impl FnOnce(&mut Account) -> T) -> Option<T> {
        let version = self.0.meters.version();
        if version == 0 {
            return None;
        }

        let mut state = self.0.state.lock();
        if state.version != version {
            let meter = |key| self.0.meters.of_client(state.user.as_deref()?, &state.client_id, key);
            let accounts = KEYS.map(|key| meter(key).map(Account::new));
            state.accounts = accounts;
            state.version = version;
        }
        state.accounts[rate as usize].as_mut().map(work)
    }

    /// `None` exempts the connection.
    pub(crate) fn set_user(&self, user: Option<&str>) {
        self.rename(|state| state.user = user.map(str::to_owned));
    }

    pub(crate) fn set_client_id(&self, client_id: &str) {
        self.rename(|state| client_id.clone_into(&mut state.client_id));
    }

    fn rename(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.0.state.lock();
        change(&mut state);
        state.version = 0;
        if state.waiters > 0 {
            self.0.meters.changed.notify_waiters();
        }
    }
}

impl fmt::Debug for Throttle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Throttle").finish_non_exhaustive()
    }
}

/// Counts the time in which any task of a connection waits.
struct Waiter<'a>(&'a Mutex<State>);

impl<'a> Waiter<'a> {
    fn new(throttle: &'a Throttle) -> Self {
        let mut state = throttle.0.state.lock();
        state.waiters += 1;
        state.waiting_since.get_or_insert_with(Instant::now);
        Self(&throttle.0.state)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.waiters -= 1;
        if state.waiters == 0
            && let Some(since) = state.waiting_since.take()
        {
            state.waited += since.elapsed();
        }
    }
}

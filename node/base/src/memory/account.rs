//! The handles through which a connection, a log or a peer takes memory, and holds it.
//!
//! Invariant: a holder that waits for its first bytes, or for the rest of a charge, gets them once the others have
//! released theirs, however many bytes it asks for. All waits are cancel safe.
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::pool::{Balance, Bytes, Holder, Need, Pool, SMALL_BYTES};

/// A holder is stalled if its client moves no byte for this long, or if one of its charges grows for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// A stalled holder is displaced when another has waited for this long. It also checks at this interval.
const STARVATION_TIMEOUT: Duration = Duration::from_millis(250);
/// [`Account::take_some`] gets at least this fraction of the account's part, so that concurrent reads stay efficient.
const SOME_PARTS: usize = 16;
/// The least that [`Account::take_some`] gets. It fits into the part of a share that is kept for small holders.
const SOME_BYTES_MIN: usize = SMALL_BYTES / 2;
/// A holder that has released nothing for this long is stuck, like a log without a quorum. A slow disk is faster.
pub const STUCK_TIMEOUT: Duration = Duration::from_secs(5);

/// What one holder has of one share. Clones count together.
///
/// | The bytes | Method |
/// | --- | --- |
/// | can wait | [`Self::take`], and [`Charge::grow`] for the rest of a message |
/// | can wait, and fewer are enough | [`Self::take_some`], and [`Charge::try_cover`] once the size is known |
/// | are rejected if they do not fit | [`Self::admit`] |
/// | exist already | [`Self::charge`] and [`Charge::add`] |
#[derive(Clone)]
pub struct Account(Arc<Registered>);

struct Registered {
    pool: Arc<Pool>,
    id: u64,
    balance: Arc<Balance>,
}

/// Bytes that an account holds, until the charge is dropped.
pub struct Charge {
    account: Account,
    bytes: Bytes,
    growing_since: Option<Instant>,
}

impl Account {
    pub(super) fn open(pool: Arc<Pool>, holder: Holder) -> Self {
        let balance = Arc::new(Balance::new(holder));
        Self(Arc::new(Registered { id: pool.register(balance.clone()), pool, balance }))
    }

    /// Opens another account of the same holder and share, whose charges never wait for those of this account.
    pub fn sibling(&self) -> Self {
        Self::open(self.0.pool.clone(), self.0.balance.holder.clone())
    }

    /// The size of the whole share.
    pub fn capacity(&self) -> usize {
        self.0.pool.capacity
    }

    pub fn held(&self) -> usize {
        self.0.balance.held.load(Relaxed)
    }

    /// The most that this account may hold in order to read ahead. It shrinks as the share fills.
    pub fn part(&self) -> usize {
        self.0.pool.part(self.held())
    }

    /// How many more bytes fit into this account's [`Self::part`].
    pub fn room(&self) -> usize {
        self.part().saturating_sub(self.held())
    }

    /// The bytes of the share that nobody holds.
    pub fn free(&self) -> usize {
        self.0.pool.free_bytes()
    }

    /// Whether the half of the share that serves reading ahead is used up.
    pub fn is_crowded(&self) -> bool {
        self.free() < self.capacity() / 2
    }

    /// Whether a message of `bytes` is in the way of others, so that it should not wait for an offline log.
    pub fn is_crowded_by(&self, bytes: usize) -> bool {
        bytes > SMALL_BYTES && self.is_crowded()
    }

    /// Waits for memory for the next message. An account that holds bytes reads ahead: it gets more only within its
    /// [`Self::part`], and otherwise waits for its own charges to end. If these depend on the message, use
    /// [`Charge::grow`].
    pub async fn take(&self, bytes: usize) -> Charge {
        self.take_as(bytes, || self.need()).await
    }

    /// Like [`Self::take`], but does not wait, and never uses the overdraft.
    pub fn try_take(&self, bytes: usize) -> Option<Charge> {
        self.0.pool.try_take(&self.0.balance, bytes, self.need()).map(|bytes| self.hold(bytes))
    }

    /// Waits for memory for a read of up to `bytes`, which can also do with less. The charge shrinks as the share
    /// fills. Unlike [`Self::take`], it also gets memory beyond the account's part.
    pub async fn take_some(&self, bytes: usize) -> Charge {
        let part = self.part();
        let bytes = bytes.min(part.saturating_sub(self.held()).max(part / SOME_PARTS).max(SOME_BYTES_MIN));
        let mut charge = self.charge(0);
        if !charge.try_cover(bytes) {
            charge.grow(bytes.min(SOME_BYTES_MIN)).await;
        }
        charge
    }

    /// Admits bytes that cannot wait, such as an append, of any size. The account may fill three quarters of what the
    /// others leave, but only its [`Self::part`] while it is stuck ([`STUCK_TIMEOUT`]).
    pub fn admit(&self, bytes: usize) -> Option<Charge> {
        let Registered { pool, balance, .. } = &*self.0;
        // Most appends fit into the account's part, and need not read the clock.
        let granted = match pool.try_take(balance, bytes, Need::Ahead) {
            None if balance.stalled_for() < STUCK_TIMEOUT => pool.try_take(balance, bytes, Need::Immediate),
            granted => granted,
        };
        granted.map(|bytes| self.hold(bytes))
    }

    /// Waits for memory for one message that may be held for ever, such as a delivery to a consumer that cannot be
    /// displaced. It never gets the overdraft, so a message above half of the share waits only for that half. Unless
    /// the holder `is_responsive`, it leaves a quarter of the share to the others. The account's own charges do not
    /// count, so the caller bounds them.
    pub async fn take_lasting(&self, bytes: usize, is_responsive: bool) -> Charge {
        let mut charge = self.take_as(bytes.min(self.capacity() / 2), || lasting_need(is_responsive)).await;
        charge.add(bytes - charge.bytes());
        charge
    }

    /// Like [`Self::take_lasting`], but does not wait.
    pub fn try_take_lasting(&self, bytes: usize, is_responsive: bool) -> Option<Charge> {
        let asked = bytes.min(self.capacity() / 2);
        let mut charge = self.hold(self.0.pool.try_take(&self.0.balance, asked, lasting_need(is_responsive))?);
        charge.add(bytes - asked);
        Some(charge)
    }

    /// Counts bytes that exist already, without asking. The caller must bound them, usually by [`Self::room`].
    pub fn charge(&self, bytes: usize) -> Charge {
        let mut charge = self.hold(Bytes::default());
        charge.add(bytes);
        charge
    }

    /// Waits until the account holds at most `bytes`.
    pub async fn until_at_most(&self, bytes: usize) {
        loop {
            let released = self.0.balance.released.notified();
            if self.held() <= bytes {
                return;
            }
            released.await;
        }
    }

    /// Ends if the holder should give up its place, because it has been stalled since this call while others wait for
    /// the share. Race it against one read or write of a socket whose connection can end without a loss.
    pub async fn displaced(&self) {
        sleep(STALL_TIMEOUT).await;
        while self.held() <= SMALL_BYTES || self.0.pool.longest_wait() < STARVATION_TIMEOUT {
            sleep(STARVATION_TIMEOUT).await;
        }
    }

    fn need(&self) -> Need {
        if self.held() == 0 { Need::Essential } else { Need::Ahead }
    }

    async fn take_as(&self, bytes: usize, need: impl Fn() -> Need) -> Charge {
        let Registered { pool, balance, .. } = &*self.0;
        if let Some(bytes) = pool.try_take(balance, bytes, need()) {
            return self.hold(bytes);
        }

        // Each release of this account lowers what the rules ask of it.
        loop {
            let released = balance.released.notified();
            let need = need();
            tokio::select! {
                biased;
                bytes = pool.take(balance, bytes, need) => return self.hold(bytes),
                () = released, if need == Need::Ahead => {}
            }
        }
    }

    fn hold(&self, bytes: Bytes) -> Charge {
        Charge { account: self.clone(), bytes, growing_since: None }
    }
}

fn lasting_need(is_responsive: bool) -> Need {
    if is_responsive { Need::Lasting } else { Need::Doubtful }
}

impl Drop for Registered {
    fn drop(&mut self) {
        self.pool.unregister(self.id);
    }
}

impl Charge {
    pub fn bytes(&self) -> usize {
        self.bytes.total()
    }

    pub fn account(&self) -> &Account {
        &self.account
    }

    /// Grows the charge to at least `bytes`, if that needs neither a wait nor the overdraft.
    pub fn try_cover(&mut self, bytes: usize) -> bool {
        let missing = bytes.saturating_sub(self.bytes());
        if missing == 0 {
            return true;
        }
        let Registered { pool, balance, .. } = &*self.account.0;
        let Some(more) = pool.try_take(balance, missing, Need::Essential) else { return false };
        self.bytes.within += more.within;
        true
    }

    /// Gives everything back, and waits for `bytes`. For a read that did not fit, and is dropped and repeated.
    pub async fn retake(&mut self, bytes: usize) {
        self.shrink_to(0);
        self.growing_since = None;
        self.grow(bytes).await;
    }

    /// Waits for more bytes without which this charge cannot end, such as the next part of a message. A charge that
    /// grows for long, or whose account holds a quarter of the share, is confined to the first half of the share. The
    /// charge with the overdraft grows without waiting, so the caller must bound the size of one charge.
    pub async fn grow(&mut self, bytes: usize) {
        let Registered { pool, balance, .. } = &*self.account.0;
        let is_stalled = self.growing_since.get_or_insert_with(Instant::now).elapsed() > STALL_TIMEOUT;
        let need = if is_stalled { Need::Stalled } else { Need::Essential };

        let more = if self.bytes.overdrawn > 0 {
            pool.force(balance, Bytes { within: 0, overdrawn: bytes })
        } else if let Some(more) = pool.try_take(balance, bytes, need) {
            more
        } else {
            pool.take(balance, bytes, need).await
        };
        self.bytes.within += more.within;
        self.bytes.overdrawn += more.overdrawn;
    }

    /// Counts more bytes that exist already, like [`Account::charge`].
    pub fn add(&mut self, bytes: usize) {
        if bytes > 0 {
            let Registered { pool, balance, .. } = &*self.account.0;
            self.bytes.within += pool.force(balance, Bytes { within: bytes, overdrawn: 0 }).within;
        }
    }

    /// Takes over the bytes of another charge of the same account.
    pub fn merge(&mut self, mut other: Self) {
        debug_assert!(Arc::ptr_eq(&self.account.0, &other.account.0));
        let more = std::mem::take(&mut other.bytes);
        self.bytes.within += more.within;
        self.bytes.overdrawn += more.overdrawn;
    }

    /// Moves up to `bytes` into a new charge, the overdraft last.
    pub fn split(&mut self, bytes: usize) -> Self {
        let within = bytes.min(self.bytes.within);
        let moved = Bytes { within, overdrawn: (bytes - within).min(self.bytes.overdrawn) };
        self.bytes.within -= moved.within;
        self.bytes.overdrawn -= moved.overdrawn;
        self.account.hold(moved)
    }

    /// Gives back what the charge holds beyond `bytes`, the overdraft first.
    pub fn shrink_to(&mut self, bytes: usize) {
        let surplus = self.bytes().saturating_sub(bytes);
        if surplus == 0 {
            return;
        }
        let overdrawn = surplus.min(self.bytes.overdrawn);
        let released = Bytes { within: surplus - overdrawn, overdrawn };
        self.bytes.within -= released.within;
        self.bytes.overdrawn -= released.overdrawn;
        self.growing_since = None;
        self.account.0.pool.release(&self.account.0.balance, released);
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

impl fmt::Debug for Charge {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} bytes of {:?}", self.bytes(), self.account.0.balance.holder)
    }
}

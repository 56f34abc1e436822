//! The time at which a login ends, and the node's register of the logins that have such a time.
//! One task checks the register, so a connection needs no timer of its own.
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

const NEVER: i64 = i64::MAX;

/// When a login ends; by default, never. Clones share the time, so a renewal reaches all of a connection's consumers.
#[derive(Clone, Debug)]
pub struct Expiry(Arc<AtomicI64>);

impl Default for Expiry {
    fn default() -> Self {
        Self(Arc::new(AtomicI64::new(NEVER)))
    }
}

/// Two logins of one user are the same principal, whenever they end.
impl PartialEq for Expiry {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Expiry {}

impl Expiry {
    pub(super) fn ends_ms(&self) -> Option<i64> {
        Some(self.0.load(Ordering::Relaxed)).filter(|ends_ms| *ends_ms != NEVER)
    }
}

/// Keyed by the address of the shared time, so that a renewal adds no entry.
#[derive(Default)]
pub(super) struct Expiries(Mutex<BTreeMap<usize, Weak<AtomicI64>>>);

impl Expiries {
    pub(super) fn set(&self, expiry: &Expiry, ends_ms: Option<i64>) {
        let mut logins = self.0.lock();
        expiry.0.store(ends_ms.unwrap_or(NEVER), Ordering::Relaxed);
        if ends_ms.is_some() {
            logins.insert(Arc::as_ptr(&expiry.0).addr(), Arc::downgrade(&expiry.0));
        }
    }

    /// Forgets the logins that are closed or expired. Returns whether a login that is still in use has expired.
    pub(super) fn sweep(&self, now_ms: i64) -> bool {
        let mut has_expired = false;
        self.0.lock().retain(|_, login| {
            let Some(ends_ms) = login.upgrade() else { return false };
            if now_ms < ends_ms.load(Ordering::Relaxed) {
                return true;
            }
            // The connection is woken only once, so the login must stay expired if the clock goes back.
            ends_ms.store(i64::MIN, Ordering::Relaxed);
            has_expired = true;
            false
        });
        has_expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_open_login_that_was_not_renewed_expires() {
        let expiries = Expiries::default();
        let login = Expiry::default();
        let consumer = login.clone();
        expiries.set(&Expiry::default(), Some(10));
        expiries.set(&login, Some(10));
        expiries.set(&login, Some(20));

        assert_eq!(consumer.ends_ms(), Some(20));
        assert_eq!([19, 20, 21].map(|now_ms| expiries.sweep(now_ms)), [false, true, false]);
        assert_eq!(consumer.ends_ms(), Some(i64::MIN));
    }
}

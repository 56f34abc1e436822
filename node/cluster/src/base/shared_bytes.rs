//! Large messages that are kept once, however many clients have yet to read them.
//! Invariant: a pool keeps no more than half of its share of the memory budget, or else one message. The oldest go
//! first, so the slowest clients miss them. A client borrows a message only for one write, and so keeps none alive.
use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use node_base::memory::{Account, Charge};
use parking_lot::{Mutex, RwLock};

pub struct SharedBytes {
    length: usize,
    /// `None` once the pool has dropped the message.
    kept: RwLock<Option<Kept>>,
}

struct Kept {
    bytes: Vec<u8>,
    _charge: Charge,
}

pub struct SharedPool {
    account: Account,
    newest_first: Mutex<VecDeque<Weak<SharedBytes>>>,
}

impl SharedBytes {
    pub fn length(&self) -> usize {
        self.length
    }

    /// Calls `read` with the bytes; `None` if the pool has dropped them.
    pub fn with<T>(&self, read: impl FnOnce(&[u8]) -> T) -> Option<T> {
        self.kept.read().as_ref().map(|kept| read(&kept.bytes))
    }
}

impl SharedPool {
    pub fn new(account: Account) -> Self {
        Self { account, newest_first: Mutex::default() }
    }

    pub fn account(&self) -> &Account {
        &self.account
    }

    pub fn share(&self, bytes: Vec<u8>) -> Arc<SharedBytes> {
        let length = bytes.len();
        let bytes_max = self.account.capacity() / 2;
        let mut total = length;
        let mut all = self.newest_first.lock();
        all.retain(|older| {
            let Some(older) = older.upgrade() else { return false };
            total += older.length;
            if total > bytes_max {
                *older.kept.write() = None;
            }
            total <= bytes_max
        });

        let kept = Kept { bytes, _charge: self.account.charge(length) };
        let shared = Arc::new(SharedBytes { length, kept: RwLock::new(Some(kept)) });
        all.push_front(Arc::downgrade(&shared));
        shared
    }
}

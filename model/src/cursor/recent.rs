//! The deduplication keys of the messages recently published to a log. A message with a known key is not appended
//! again. Invariants: at most [`limits::RECENT_KEYS_MAX`] keys, and those that expire first are evicted first; an
//! expired key counts as unknown even while it is still stored.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::limits;
use crate::planted::{self, Bug};

/// The most keys dropped for each key added. It exceeds one, so that expired keys drain.
const FORGET_PER_TAKE: usize = 4;

/// The deduplication key of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Once {
    /// Until when a message with the same key is a duplicate, ms since 1970.
    pub until: i64,
    /// A digest of the publisher's key.
    pub key: u128,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Recent {
    keys: BTreeMap<u128, i64>,
    ends: BTreeSet<Once>,
}

impl Recent {
    /// Whether the key is stored and has not expired at `now`.
    pub(crate) fn knows(&self, key: u128, now: i64) -> bool {
        !planted::is(Bug::PublishedAgain) && self.keys.get(&key).is_some_and(|until| *until > now)
    }

    /// Adds a key at `now`. Returns the keys that expired or were evicted.
    pub(crate) fn take(&mut self, once: Once, now: i64) -> Vec<u128> {
        self.put(once);
        self.evict(now, FORGET_PER_TAKE)
    }

    /// Drops up to `count_max` keys that have expired at `now` or are too many, and returns them.
    pub(crate) fn evict(&mut self, now: i64, count_max: usize) -> Vec<u128> {
        let is_over = |this: &Self, first: &Once| first.until <= now || this.ends.len() > limits::RECENT_KEYS_MAX;
        let mut gone = Vec::new();
        while let Some(first) = self.ends.first().copied().filter(|first| is_over(self, first))
            && gone.len() < count_max
        {
            self.forget(first.key);
            gone.push(first.key);
        }
        gone
    }

    /// Adds or replaces a key, and evicts none.
    pub(crate) fn put(&mut self, once: Once) {
        self.forget(once.key);
        self.keys.insert(once.key, once.until);
        self.ends.insert(once);
    }

    /// Removes a key.
    pub(crate) fn forget(&mut self, key: u128) {
        if let Some(until) = self.keys.remove(&key) {
            self.ends.remove(&Once { until, key });
        }
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = Once> + '_ {
        self.ends.iter().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_known_until_its_time_is_over() {
        let mut recent = Recent::default();
        assert_eq!(recent.take(Once { until: 10, key: 1 }, 0), []);
        assert!(recent.knows(1, 9) && !recent.knows(1, 10) && !recent.knows(2, 0));
        assert_eq!(recent.take(Once { until: 30, key: 1 }, 10), [], "the key came again, and is kept once");
        assert!(recent.knows(1, 29));
        assert_eq!(recent.take(Once { until: 40, key: 2 }, 30), [1]);
        assert_eq!(recent.all().collect::<Vec<_>>(), [Once { until: 40, key: 2 }]);
    }

    #[test]
    fn the_keys_that_expire_first_are_evicted_first() {
        let mut recent = Recent::default();
        let count = limits::RECENT_KEYS_MAX as u128 + 10;
        let gone: Vec<u128> =
            (0..count).flat_map(|key| recent.take(Once { until: 1_000 + key as i64, key }, 0)).collect();
        assert_eq!(gone, (0..10).collect::<Vec<_>>());
        assert_eq!(recent.all().count(), limits::RECENT_KEYS_MAX);
    }
}

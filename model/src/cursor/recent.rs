//! The deduplication keys of the messages recently published to a log. A message with a known key is not appended
//! again. Invariants: at most [`limits::RECENT_KEYS_MAX`] keys, and those that expire first are evicted first; an
//! expired key counts as unknown even while it is still stored.
//!
//! A *resend key* is a random key for a message without an id, by which Flotilla recognizes its own resend. Resend keys
//! do not count toward that limit and never evict a publisher's key. They use the slots that publishers' keys leave
//! free, and [`limits::RESEND_KEYS_RESERVED`] more (ADR 068).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::limits;
use crate::planted::{self, Bug};

/// The most keys dropped for each key added. It exceeds one, so that expired keys drain.
const FORGET_PER_TAKE: usize = 4;
/// The encodings of [`Once`] have no spare flag, so a resend key stores its time as an offset from `i64::MIN`, below
/// this value. No clock yields such a time.
const RESEND_TIMES_END: i64 = i64::MIN / 2;

/// The deduplication key of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Once {
    /// Until when a message with the same key is a duplicate, ms since 1970. For resend keys, see [`Once::for_resend`].
    pub until: i64,
    /// A digest of the publisher's key.
    pub key: u128,
}

impl Once {
    /// A resend key that expires at `until_ms`. Needs storage level 6.
    pub fn for_resend(key: u128, until_ms: i64) -> Self {
        Self { until: (i64::MIN + until_ms.max(0)).min(RESEND_TIMES_END - 1), key }
    }

    pub(crate) fn is_for_resend(self) -> bool {
        self.until < RESEND_TIMES_END
    }

    pub fn has_expired(self, now: i64) -> bool {
        let until_ms = if self.is_for_resend() { self.until - i64::MIN } else { self.until };
        until_ms <= now
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Recent {
    keys: BTreeMap<u128, i64>,
    ends: BTreeSet<Once>,
    resend_ends: BTreeSet<Once>,
}

impl Recent {
    /// Whether the key is stored and has not expired at `now`.
    pub(crate) fn knows(&self, key: u128, now: i64) -> bool {
        !planted::is(Bug::PublishedAgain)
            && self.keys.get(&key).is_some_and(|&until| !Once { until, key }.has_expired(now))
    }

    /// Adds a key at `now`. Returns the keys that expired or were evicted.
    pub(crate) fn take(&mut self, once: Once, now: i64) -> Vec<u128> {
        self.put(once);
        self.evict(now, FORGET_PER_TAKE)
    }

    /// Drops up to `count_max` keys that have expired at `now` or are too many, and returns them.
    pub(crate) fn evict(&mut self, now: i64, count_max: usize) -> Vec<u128> {
        let mut gone = Vec::new();
        while let Some(first) = self.next_to_evict(now)
            && gone.len() < count_max
        {
            self.forget(first.key);
            gone.push(first.key);
        }
        gone
    }

    fn next_to_evict(&self, now: i64) -> Option<Once> {
        let first_of = |ends: &BTreeSet<Once>, is_full: bool| {
            ends.first().copied().filter(|first| is_full || first.has_expired(now))
        };
        let slots = limits::RECENT_KEYS_MAX + limits::RESEND_KEYS_RESERVED;
        first_of(&self.ends, self.ends.len() > limits::RECENT_KEYS_MAX)
            .or_else(|| first_of(&self.resend_ends, self.keys.len() > slots))
    }

    fn ends_of(&mut self, once: Once) -> &mut BTreeSet<Once> {
        if once.is_for_resend() { &mut self.resend_ends } else { &mut self.ends }
    }

    /// Adds or replaces a key, and evicts none.
    pub(crate) fn put(&mut self, once: Once) {
        self.forget(once.key);
        self.keys.insert(once.key, once.until);
        self.ends_of(once).insert(once);
    }

    /// Removes a key.
    pub(crate) fn forget(&mut self, key: u128) {
        if let Some(until) = self.keys.remove(&key) {
            let once = Once { until, key };
            self.ends_of(once).remove(&once);
        }
    }

    /// Counts the keys of publishers that have not expired at `now`.
    pub(crate) fn id_count(&self, now: i64) -> usize {
        self.ends.iter().rev().take_while(|once| !once.has_expired(now)).count()
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = Once> + '_ {
        self.resend_ends.iter().chain(&self.ends).copied()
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
    fn resend_keys_evict_no_key_of_a_publisher_and_keep_their_reserve() {
        let mut recent = Recent::default();
        let ids = limits::RECENT_KEYS_MAX as u128;
        let slots = ids + limits::RESEND_KEYS_RESERVED as u128;
        for key in 0..slots {
            let once = if key < ids { Once { until: 10, key } } else { Once::for_resend(key, 20) };
            assert_eq!(recent.take(once, 0), []);
        }
        assert_eq!(recent.take(Once::for_resend(slots, 20), 0), [ids]);
        assert_eq!(recent.take(Once { until: 30, key: slots + 1 }, 0), [0]);
        assert!(recent.knows(slots, 19) && !recent.knows(slots, 20));
        assert_eq!([9, 10, 30].map(|now| recent.id_count(now)), [limits::RECENT_KEYS_MAX, 1, 0]);
        recent.evict(20, usize::MAX);
        assert_eq!(recent.all().count(), 1);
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

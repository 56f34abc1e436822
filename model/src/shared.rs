//! Ordered maps whose versions share their entries: a clone copies one pointer, a change copies the path to its key.
//! The controller's image is made of them, since every command makes a new version of it while readers keep the old
//! ones. Invariant: they iterate in the order of `BTreeMap` and `BTreeSet`, which is the order of the stored bytes.

use std::borrow::Borrow;
use std::ops::Deref;

use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};

/// A map with the method names of `BTreeMap`. The methods that only read come from `rpds`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharedMap<K: Ord, V>(RedBlackTreeMapSync<K, V>);

impl<K: Ord + Clone, V: Clone> SharedMap<K, V> {
    /// The number of entries.
    #[expect(clippy::len_without_is_empty, reason = "`rpds` has it")]
    pub fn len(&self) -> usize {
        self.0.size()
    }

    pub(crate) fn insert(&mut self, key: K, value: V) {
        self.0.insert_mut(key, value);
    }

    pub(crate) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let value = self.0.get(key)?.clone();
        self.0.remove_mut(key);
        Some(value)
    }

    pub(crate) fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        self.0.get_mut(key)
    }

    /// The value of `key`, which is added with the default value if it is missing.
    pub(crate) fn or_default(&mut self, key: K) -> &mut V
    where
        V: Default,
    {
        if !self.0.contains_key(&key) {
            self.0.insert_mut(key.clone(), V::default());
        }
        self.0.get_mut(&key).expect("the key was just added")
    }
}

impl<K: Ord, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        Self(RedBlackTreeMapSync::default())
    }
}

impl<K: Ord, V> Deref for SharedMap<K, V> {
    type Target = RedBlackTreeMapSync<K, V>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<'a, K: Ord, V> IntoIterator for &'a SharedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = <&'a RedBlackTreeMapSync<K, V> as IntoIterator>::IntoIter;

    fn into_iter(self) -> Self::IntoIter {
        self.0.iter()
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for SharedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        Self(entries.into_iter().collect())
    }
}

/// A set of values for each key. A key goes with its last value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SharedMultiMap<K: Ord, V: Ord> {
    sets: SharedMap<K, RedBlackTreeSetSync<V>>,
    len: usize,
}

impl<K: Ord + Clone, V: Ord> SharedMultiMap<K, V> {
    /// The number of values of all keys.
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn sets(&self) -> &SharedMap<K, RedBlackTreeSetSync<V>> {
        &self.sets
    }

    /// Tells whether the value is new.
    pub fn insert(&mut self, key: K, value: V) -> bool {
        if self.sets.get(&key).is_some_and(|set| set.contains(&value)) {
            return false;
        }
        self.sets.or_default(key).insert_mut(value);
        self.len += 1;
        true
    }

    /// Tells whether the value was there.
    pub fn remove<Q: Ord + ?Sized, W: Ord>(&mut self, key: &Q, value: &W) -> bool
    where
        K: Borrow<Q>,
        V: Borrow<W>,
    {
        let Some(set) = self.sets.get_mut(key).filter(|set| set.contains(value)) else { return false };
        set.remove_mut(value);
        if set.is_empty() {
            self.sets.remove(key);
        }
        self.len -= 1;
        true
    }
}

impl<K: Ord, V: Ord> Default for SharedMultiMap<K, V> {
    fn default() -> Self {
        Self { sets: SharedMap::default(), len: 0 }
    }
}

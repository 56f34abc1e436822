//! Finds a stream's records by the digest of their key.
//! Invariant: from its first offset on, the index holds exactly the records that are present.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use super::Key;

/// What a record counts in the index.
const ENTRY_BYTES: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Indexed {
    pub key: u128,
    pub bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Index {
    pub(super) by_offset: BTreeMap<i64, Indexed>,
    /// The offsets of each key, ascending.
    pub(super) by_key: BTreeMap<u128, VecDeque<i64>>,
}

impl Index {
    pub(super) fn bytes(&self) -> usize {
        self.by_offset.len() * ENTRY_BYTES
    }

    pub(super) fn of_key(&self, key: u128) -> impl DoubleEndedIterator<Item = i64> + '_ {
        self.by_key.get(&key).into_iter().flatten().copied()
    }

    pub(super) fn count(&self, key: u128) -> usize {
        self.by_key.get(&key).map_or(0, VecDeque::len)
    }

    /// `offset` must follow all others.
    pub(super) fn push(&mut self, offset: i64, indexed: Indexed) {
        self.by_offset.insert(offset, indexed);
        self.by_key.entry(indexed.key).or_insert_with(|| VecDeque::with_capacity(1)).push_back(offset);
    }

    pub(super) fn remove(&mut self, from: i64, to: i64, touched: &mut BTreeSet<Key>) {
        for (offset, Indexed { key, .. }) in self.by_offset.extract_if(from..to, |_, _| true) {
            touched.insert(Key::Indexed(offset));
            let Some(offsets) = self.by_key.get_mut(&key) else { continue };
            if let Ok(place) = offsets.binary_search(&offset) {
                offsets.remove(place);
            }
            if offsets.is_empty() {
                self.by_key.remove(&key);
            }
        }
    }
}

//! What the cluster remembers about a migration from Redis: a note for each stream and each pattern of strings that
//! has moved. Invariant: the sides of one move change together, and only if no newer command has started.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use anyhow::Result;
use model::controller::topology::{DEFAULT_VHOST, topic_name};
use model::ids::TopicId;
use model::stream::Id;
use node_services::migrations::Migration;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::read::StreamInfo;
use super::strings::Fingerprint;
use crate::ledger::Topics;
use crate::notes;
pub use crate::notes::{REDIS_ATTEMPT as ATTEMPT, REDIS_STREAM as STREAM};
use crate::rename::Renames;
use crate::source::Side;

pub const STRINGS: &str = "redis-strings/";

#[derive(Clone, Serialize, Deserialize)]
pub struct StreamNote {
    pub side: Side,
    /// The entries of Redis up to this id have reached Flotilla.
    source: Id,
    /// The entries of Flotilla up to this id have reached Redis.
    flotilla: Id,
    /// The topic that stored the stream in Flotilla at its last move. Release 0.4.0 did not record this.
    #[serde(default)]
    pub topic: Option<TopicId>,
    /// The stream in Redis, when the clients left it. Release 0.4.0 did not record this.
    #[serde(default)]
    pub left: Option<LeftStream>,
    /// The counter `entries-added` that a rollback has set in Redis.
    #[serde(default)]
    pub added: Option<i64>,
    /// The new ids that `--late` has given to entries, on each side. These entries are copies.
    #[serde(default)]
    pub appended: BTreeMap<Side, BTreeSet<Id>>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct LeftStream {
    /// The fingerprint of the entries that have reached Flotilla.
    pub entries: u64,
    /// The last delivered id of each group, by the name of the group.
    pub positions: BTreeMap<String, Id>,
}

impl StreamNote {
    /// Both sides are equal, and end with `last`.
    pub const fn equal(side: Side, last: Id) -> Self {
        Self { side, source: last, flotilla: last, topic: None, left: None, added: None, appended: BTreeMap::new() }
    }

    /// The id up to which the entries of `side` have reached the other side.
    pub fn copied(&self, side: Side) -> Id {
        if side == Side::Source { self.source } else { self.flotilla }
    }

    /// The id up to which the active side has had the entries of the passive side. Beyond [`Self::copied`], these are
    /// the entries that an interrupted copy has written, and that the active side has removed since.
    pub fn known(&self, migration: &Migration, key: &str, active: &StreamInfo) -> Id {
        let attempted: Id = notes::get(migration, &format!("{ATTEMPT}{key}")).unwrap_or_default();
        self.copied(self.side.other()).max(attempted.min(active.last_removed()))
    }

    /// Why Flotilla no longer has the stream that has moved there.
    pub fn loss(&self, migration: &Migration, topics: &Topics, key: &str) -> Option<&'static str> {
        topics.loss(&topic_of(migration, key), self.topic.filter(|_| self.side == Side::Flotilla)?)
    }

    pub fn copied_mut(&mut self, side: Side) -> &mut Id {
        match side {
            Side::Source => &mut self.source,
            Side::Flotilla => &mut self.flotilla,
        }
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct StringsNote {
    pub side: Side,
    /// The strings of the other side, when the clients left it.
    pub left: Fingerprint,
    /// The slots whose strings have moved. Release 0.4.0 did not record this.
    #[serde(default)]
    pub slots: Option<Vec<RangeInclusive<u16>>>,
}

pub fn notes<T: DeserializeOwned>(migration: &Migration, prefix: &str) -> Result<BTreeMap<String, T>> {
    let notes = migration.notes.iter().filter(|(key, _)| *key != notes::REDIS_VERSION_GUARD);
    let notes = notes.filter_map(|(key, value)| Some((key.strip_prefix(prefix)?, value)));
    notes.map(|(name, value)| Ok((name.to_owned(), serde_json::from_str(value)?))).collect()
}

pub fn topic_of(migration: &Migration, key: &str) -> String {
    topic_name(DEFAULT_VHOST, Renames::stored(migration).name_on(Side::Flotilla, key))
}

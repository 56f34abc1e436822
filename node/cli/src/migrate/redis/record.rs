//! What the cluster remembers about a migration from Redis: a note for each stream and each pattern of strings that
//! has moved. Invariant: the sides of one move change together, and only if no newer command has started.

use std::collections::BTreeMap;

use anyhow::Result;
use model::stream::Id;
use node_core::migrations::Migration;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::strings::Fingerprint;
use crate::migrate::source::Side;

pub const STREAM: &str = "redis-stream/";
pub const STRINGS: &str = "redis-strings/";

#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct StreamNote {
    pub side: Side,
    /// The entries of Redis up to this id have reached Flotilla.
    source: Id,
    /// The entries of Flotilla up to this id have reached Redis.
    flotilla: Id,
}

impl StreamNote {
    /// Both sides are equal, and end with `last`.
    pub const fn equal(side: Side, last: Id) -> Self {
        Self { side, source: last, flotilla: last }
    }

    /// The id up to which the entries of `side` have reached the other side.
    pub fn copied(mut self, side: Side) -> Id {
        *self.copied_mut(side)
    }

    pub fn copied_mut(&mut self, side: Side) -> &mut Id {
        match side {
            Side::Source => &mut self.source,
            Side::Flotilla => &mut self.flotilla,
        }
    }
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct StringsNote {
    pub side: Side,
    /// The strings of the other side, when the clients left it.
    pub left: Fingerprint,
}

pub fn notes<T: DeserializeOwned>(migration: &Migration, prefix: &str) -> Result<BTreeMap<String, T>> {
    let notes = migration.notes.iter().filter_map(|(key, value)| Some((key.strip_prefix(prefix)?, value)));
    notes.map(|(name, value)| Ok((name.to_owned(), serde_json::from_str(value)?))).collect()
}

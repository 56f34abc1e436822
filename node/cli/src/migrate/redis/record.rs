//! What the cluster remembers about a migration from Redis: a note for each stream and each pattern of strings that
//! has moved. Invariant: the notes of one command change together, and only if no newer command has started.

use std::collections::BTreeMap;

use anyhow::Result;
use model::stream::Id;
use node_core::migrations::{Migration, NoteChange, RunReport};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::strings::Fingerprint;
use crate::migrate::Context;
use crate::migrate::ledger::Ledger;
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

pub fn note(prefix: &str, name: &str, value: impl Serialize) -> Result<NoteChange> {
    Ok(NoteChange::set(format!("{prefix}{name}"), Some(serde_json::to_string(&value)?)))
}

/// Creates the migration, or fences the commands that still work on it. An empty `only` keeps the recorded patterns.
pub async fn start(context: &Context, only: &[String]) -> Result<Ledger> {
    crate::migrate::start(context, String::new(), only).await
}

/// Health shows the `problems` until they are replaced.
pub async fn save(ledger: &Ledger, notes: Vec<NoteChange>, problems: Vec<String>) -> Result<()> {
    ledger.report(notes, Some(RunReport { problems, ..RunReport::default() })).await
}

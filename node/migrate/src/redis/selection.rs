//! Finds the streams that a pattern selects, and remembers to which side each pattern has moved.
//!
//! An application can create a stream at any time, so a scan is valid only for a moment. A move therefore scans again
//! before its decision, and `verify` looks for streams that have appeared on the side that a pattern has left.

use std::collections::BTreeMap;

use anyhow::Result;
use bytes::Bytes;
use node_services::migrations::{Migration, NoteChange};
use serde::{Deserialize, Serialize};

use super::client::Client;
use super::record::{self, STREAM, StreamNote};
use crate::args::is_selected;
use crate::notes;
use crate::rename::Renames;
use crate::source::Side;

/// A list of [`MovedPattern`], in the order of their last moves.
const PATTERNS: &str = "redis-patterns";

#[derive(Serialize, Deserialize)]
struct MovedPattern {
    pattern: String,
    side: Side,
}

impl MovedPattern {
    fn matches(&self, key: &str) -> bool {
        is_selected(std::slice::from_ref(&self.pattern), key)
    }
}

/// The origin's streams that match `patterns` and `--only`, and whose slots the destination has.
pub async fn scan(
    origin: &mut Client,
    destination: &mut Client,
    migration: &Migration,
    patterns: &[String],
) -> Result<Vec<Bytes>> {
    let keys = origin.keys("*", "stream").await?;
    let primaries = destination.primaries().await?;
    let is_wanted = |key: &Bytes| {
        let name = String::from_utf8_lossy(key);
        primaries.owner(key).is_some() && is_selected(patterns, &name) && is_selected(&migration.source.only, &name)
    };
    Ok(keys.into_iter().filter(is_wanted).collect())
}

/// The migration that has moved the stream that has this name in Flotilla.
pub fn owner<'a>(migrations: &'a [Migration], name: &str) -> Option<&'a Migration> {
    migrations.iter().find(|migration| {
        let key = Renames::stored(migration).log_on(Side::Flotilla, name).map(|key| format!("{STREAM}{key}"));
        key.is_some_and(|key| migration.note(&key).is_some())
    })
}

pub fn record_move(migration: &Migration, patterns: &[String], side: Side) -> NoteChange {
    let mut moved: Vec<MovedPattern> = notes::get(migration, PATTERNS).unwrap_or_default();
    moved.retain(|earlier| !patterns.contains(&earlier.pattern));
    moved.extend(patterns.iter().map(|pattern| MovedPattern { pattern: pattern.clone(), side }));
    notes::set(PATTERNS, &moved)
}

/// The streams on the `passive` side that match `patterns` and have never moved, each with the pattern that has moved
/// without them. The last move that matches such a stream decides where the stream belongs.
pub async fn left_behind(
    passive: &mut Client,
    active: &mut Client,
    migration: &Migration,
    patterns: &[String],
) -> Result<BTreeMap<String, String>> {
    let streams = record::notes::<StreamNote>(migration, STREAM)?;
    let mut moved: Vec<MovedPattern> = notes::get(migration, PATTERNS).unwrap_or_default();
    // An application can return with other patterns than those with which it came.
    moved.retain(|it| streams.iter().any(|(key, note)| note.side == it.side && it.matches(key)));

    let mut found = BTreeMap::new();
    if moved.iter().all(|it| it.side != active.side) {
        return Ok(found);
    }
    for key in scan(passive, active, migration, patterns).await? {
        let key = String::from_utf8_lossy(&key).into_owned();
        if !streams.contains_key(&key)
            && let Some(last) = moved.iter().rfind(|it| it.matches(&key))
            && last.side == active.side
        {
            found.insert(key, last.pattern.clone());
        }
    }
    Ok(found)
}

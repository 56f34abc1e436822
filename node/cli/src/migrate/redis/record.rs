//! What the cluster remembers about a migration from Redis: a note for each stream and each pattern of strings that
//! has moved. Invariant: the notes of one command change together, and only if no newer command has started.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use anyhow::Result;
use model::stream::Id;
use node_core::migrations::{Migration, MigrationAction, MigrationList, MigrationRequest, MigrationSource};
use node_core::migrations::{NoteChange, ProgressRequest, RunReport};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::client::Transient;
use super::strings::Fingerprint;
use crate::common::http::Response;
use crate::migrate::Context;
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

pub async fn find(context: &Context) -> Result<Option<Migration>> {
    let list: MigrationList = parse(crate::get(&context.admin, "/v1/migrations").await)?;
    Ok(list.migrations.into_iter().find(|migration| migration.source.url == context.source.url))
}

/// Creates the migration, or fences the commands that still work on it.
pub async fn start(context: &Context, only: Option<&[String]>) -> Result<Migration> {
    let url = context.source.url.clone();
    let name = format!("redis-{:08x}", BuildHasherDefault::<DefaultHasher>::new().hash_one(&url) as u32);
    let known = find(context).await?.unwrap_or(Migration { name, ..Migration::default() });
    let source = MigrationSource { url, only: only.map_or(known.source.only, <[_]>::to_vec), identity: String::new() };
    let request = serde_json::to_value(MigrationRequest::from(MigrationAction::Start(source)))?;
    parse(crate::post(&context.admin, &format!("/v1/migrations/{}", known.name), &request).await)
}

/// Health shows the `problems` until they are replaced.
pub async fn save(context: &Context, migration: &Migration, notes: &[NoteChange], problems: &[String]) -> Result<()> {
    let report = Some(RunReport { problems: problems.to_vec(), ..RunReport::default() });
    let request = ProgressRequest { epoch: Some(migration.epoch), notes: notes.to_vec(), report };
    let path = format!("/v1/migrations/{}/progress", migration.name);
    parse::<serde_json::Value>(crate::post(&context.admin, &path, &serde_json::to_value(request)?).await).map(drop)
}

fn parse<T: DeserializeOwned>(response: Result<Response>) -> Result<T> {
    let is_transient = response.as_ref().map_or(true, |response| response.status == 503);
    match response.and_then(|response| response.json()) {
        Err(error) if is_transient => Err(Transient(format!("{error:#}")).into()),
        result => result,
    }
}

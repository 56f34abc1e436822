//! Finds the streams that cannot move because their names are taken in Flotilla, and records them for `status`.

use std::collections::BTreeSet;

use anyhow::Result;
use model::controller::topology::DEFAULT_VHOST;
use model::stream::Id;
use node_services::migrations::{Migration, NoteChange};

use super::client::Client;
use super::read::describe;
use super::record::{ATTEMPT, STREAM};
use super::replies::ValueExt;
use super::server::Command;
use crate::args::is_selected;
use crate::clash::{Arrival, Clash, Clashes, Target};
use crate::endpoint::Protocol;
use crate::ledger::Ledger;
use crate::notes;
use crate::source::{Log, Side};

/// The clashes of those `keys` that have never moved. For a key in `merged`, entries in Flotilla are no clash.
pub async fn find(
    flotilla: &mut Client,
    ledger: &Ledger,
    keys: &BTreeSet<String>,
    merged: &[String],
) -> Result<Clashes> {
    let migration = ledger.record();
    let has_note = |prefix: &str, key: &str| migration.note(&format!("{prefix}{key}")).is_some();
    let unmoved = Vec::from_iter(keys.iter().map(String::as_str).filter(|key| !has_note(STREAM, key)));
    if unmoved.is_empty() {
        return Ok(Clashes::new());
    }
    let target = Box::pin(Target::read(ledger.nodes(), Protocol::Redis, &ledger.others())).await?;
    // The entries of an interrupted copy are the stream's own.
    let may_have_entries = |key: &str| has_note(ATTEMPT, key) || merged.iter().any(|name| name == key);
    Box::pin(check(flotilla, &target, &unmoved, may_have_entries)).await
}

pub async fn check(
    flotilla: &mut Client,
    target: &Target,
    keys: &[&str],
    may_have_entries: impl Fn(&str) -> bool,
) -> Result<Clashes> {
    let renames = flotilla.renames.clone();
    let types = flotilla.read(&Vec::from_iter(keys.iter().map(|key| Command::new("TYPE").arg(key)))).await?;
    let mut clashes = Clashes::new();
    for (&key, kind) in keys.iter().zip(types) {
        if kind.bytes()? == "string" {
            let reason = format!("Flotilla already has the Redis string {}", renames.name_on(Side::Flotilla, key));
            clashes.insert(key.to_owned(), Clash::new(Protocol::Redis, reason));
            continue;
        }

        let log = Log { name: key.to_owned(), partitions: 1, ..Log::default() };
        let arrival = Arrival { protocol: Protocol::Redis, vhost: DEFAULT_VHOST, log: &log, renames: &renames };
        let has_entries = async {
            let stream = describe(flotilla, key).await?;
            anyhow::Ok(!may_have_entries(key) && stream.is_some_and(|stream| stream.last != Id::ZERO))
        };
        if let Some(clash) = Box::pin(target.check(&arrival, has_entries)).await? {
            clashes.insert(key.to_owned(), clash);
        }
    }
    Ok(clashes)
}

/// Replaces the recorded clashes of the streams that match `patterns`.
pub fn to_note(migration: &Migration, patterns: &[String], clashes: &Clashes) -> NoteChange {
    let mut recorded = notes::clashes(migration);
    recorded.retain(|key, _| !is_selected(patterns, key));
    recorded.extend(clashes.iter().map(|(key, clash)| (key.clone(), clash.to_string())));
    notes::set_clashes(recorded)
}

//! Checks that both sides have the streams that have moved. Redis has no id that survives a failover and a restart, so
//! a source is identified by its data.

use anyhow::{Result, bail, ensure};
use model::stream::Id;
use node_services::migrations::Migration;
use node_tools::output::warn;

use super::client::Client;
use super::read::{describe, fingerprint};
use super::record::{self, STREAM, StreamNote};
use super::step::BothWritten;
use super::streams::StreamCopy;
use crate::ledger::{Ledger, Topics};
use crate::source::Side;

/// What a server has of the streams of a migration.
#[derive(Default)]
pub struct Evidence {
    pub has_same_stream: bool,
    /// A stream that has the name of a moved one, but other or older entries.
    pub other_stream: Option<String>,
}

pub async fn gather(
    redis: &mut Client,
    flotilla: &mut Client,
    ledger: &Ledger,
    record: &Migration,
) -> Result<Evidence> {
    let keys = redis.keys("*", "stream").await?;
    let mut evidence = Evidence::default();
    for (key, note) in record::notes::<StreamNote>(record, STREAM)? {
        if !keys.contains(key.as_bytes()) {
            continue;
        }
        let stream = describe(redis, &key).await?.unwrap_or_default();
        let copied = note.copied(Side::Source);
        let has_left_entries = match &note.left {
            Some(left) => stream.last >= copied && fingerprint(redis, &key, copied).await? == left.entries,
            None => false,
        };
        let difference = StreamCopy { origin: flotilla, destination: redis, key: &key, ledger }.compare().await?;
        let has_conflict = !has_left_entries && difference.changed.iter().any(|id| *id <= copied);
        let is_proved = (has_left_entries && stream.first.is_some_and(|first| first <= copied))
            || difference.equal > 0
            || (stream.last == copied && copied != Id::ZERO);
        // After a rollback, clients may have trimmed every common entry, and a lost copy can be repeated.
        let is_possible = match note.side {
            Side::Source => is_proved || stream.last >= copied,
            Side::Flotilla => (is_proved || has_left_entries) && stream.last >= copied,
        };
        if is_possible && !has_conflict {
            evidence.has_same_stream |= is_proved;
        } else {
            evidence.other_stream = Some(key);
        }
    }
    Ok(evidence)
}

/// Only warns, because an operator may have deleted a moved stream to free memory, and a rollback copies it again.
pub async fn warn_of_missing(redis: &mut Client, record: &Migration) -> Result<()> {
    for (key, note) in record::notes::<StreamNote>(record, STREAM)? {
        let is_expected = note.side == Side::Flotilla && redis.primaries().await?.owner(key.as_bytes()).is_some();
        if is_expected && describe(redis, &key).await?.unwrap_or_default().last < note.copied(Side::Source) {
            warn(format!("Redis no longer has the stream {key} as it was at its cutover: check that it is the source"));
        }
    }
    Ok(())
}

/// The origin is the active side, whose clients may have added and deleted entries since the copy.
pub async fn verify(copy: &mut StreamCopy<'_>, note: &StreamNote, topics: &Topics) -> Result<String> {
    let active = describe(copy.origin, copy.key).await?;
    let passive = describe(copy.destination, copy.key).await?;
    if active.is_none() && passive.is_none() {
        return Ok("deleted or expired on both sides".to_owned());
    }
    if let Some(loss) = note.loss(&copy.ledger.record(), topics, copy.key) {
        bail!("{loss}");
    }
    let redis = if note.side == Side::Source { &active } else { &passive };
    let copied = note.copied(Side::Source);
    ensure!(
        redis.as_ref().is_some_and(|stream| stream.last >= copied),
        "Redis no longer has the stream up to the entry {copied}: it was deleted, or lost in a failover"
    );
    if let Some(id) = copy.first_lost(note).await? {
        bail!(BothWritten::AfterLoss(id));
    }

    let difference = copy.compare().await?;
    // Entries that were appended late have other ids.
    if let Some(id) = difference.changed.iter().find(|id| **id <= copied.min(note.copied(Side::Flotilla))) {
        bail!("the entry {id} differs between Redis and Flotilla");
    }
    let active = active.unwrap_or_default();
    let known = note.known(&copy.ledger.record(), copy.key, &active);
    if let Some(id) = difference.foreign(active.last, passive.unwrap_or_default().last, known) {
        bail!(BothWritten::Entry { side: copy.destination.name, id });
    }
    Ok(format!("equal entries {}, deleted in {} {}", difference.equal, copy.origin.name, difference.surplus.len()))
}

//! The part of a cutover or a rollback that moves the strings of one pattern, and records from which slots.

use std::collections::BTreeMap;

use anyhow::{Result, bail, ensure};
use node_services::migrations::NoteChange;
use node_tools::output::warn;
use wire::resp::{Glob, shown};

use super::client::Client;
use super::primaries::{Slots, ranges};
use super::record::{self, STRINGS, StringsNote};
use super::strings::{self, Fingerprint, Selection};
use crate::ledger::Ledger;
use crate::notes;
use crate::source::Side;

pub struct MovedStrings {
    pub keys: usize,
    /// Records the move, together with the decision for the whole set.
    pub change: NoteChange,
}

/// Returns `None` if the strings have already moved.
pub async fn move_strings(
    origin: &mut Client,
    destination: &mut Client,
    ledger: &Ledger,
    pattern: &str,
    keep: Option<Side>,
) -> Result<Option<MovedStrings>> {
    let mut notes: BTreeMap<String, StringsNote> = record::notes(&ledger.record(), STRINGS)?;
    let note = notes.remove(pattern);
    let to = destination.side;
    let primaries = if to == Side::Source { destination.primaries().await? } else { origin.primaries().await? };
    let covered = primaries.slots();
    let recorded = note.as_ref().and_then(|note| note.slots.clone());
    let doubt = (note.is_some() && recorded.is_none() && primaries.servers.len() > 1)
        .then_some("release 0.4.0 has moved the strings of only one primary");
    if let Some(doubt) = doubt {
        warn(format!("{pattern}: {doubt}, so the others need another pattern"));
    }
    let earlier: Slots = recorded.map_or_else(|| covered.clone(), |ranges| ranges.into_iter().flatten().collect());
    ensure!(earlier.is_subset(&covered), "the strings {pattern} have moved from slots that this URL omits");

    // A later URL can name more primaries, whose strings are still in Redis.
    let moved = note.as_ref().filter(|note| note.side == to);
    let slots = match (moved, to) {
        (Some(_), Side::Flotilla) => &covered - &earlier,
        (Some(_), Side::Source) => Slots::new(),
        (None, Side::Flotilla) => covered.clone(),
        (None, Side::Source) => earlier.clone(),
    };
    if slots.is_empty() {
        return Ok(None);
    }
    for key in origin.keys(pattern, "string").await? {
        let mut others = notes.iter().filter(|(_, other)| other.side == Side::Flotilla && note.is_none());
        if let Some((other, _)) = others.find(|(other, _)| Glob(other.as_bytes()).is_match(&key)) {
            bail!("the string {} has moved with --strings '{other}': use that pattern", shown(&key));
        }
    }

    let select = |slots| Selection { pattern, slots, doubt };
    let left = note.as_ref().filter(|_| moved.is_none()).map(|note| note.left).unwrap_or_default();
    let copied = strings::copy(origin, destination, ledger, select(&slots), left, keep).await?;
    let mut note = StringsNote { side: to, left: Fingerprint::of(&copied), slots: Some(ranges(&slots)) };
    if let Some(moved) = moved {
        let all = Fingerprint::of(&strings::read(origin, select(&covered)).await?);
        note.left = moved.left.extended(Fingerprint::of(&strings::read(origin, select(&earlier)).await?), all);
        note.slots = Some(ranges(&covered));
    }
    Ok(Some(MovedStrings { keys: copied.len(), change: notes::set(format!("{STRINGS}{pattern}"), &note) }))
}

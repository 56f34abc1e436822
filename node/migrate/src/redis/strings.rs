//! Copies the strings that match a pattern, such as locks and deduplication keys.
//!
//! Strings have no versions. A fingerprint of the side that the clients have left shows later whether that side has
//! changed. Invariants: a changed value is replaced only if the operator says so, and a copy never expires before its
//! original. TTLs are copied as durations, so the clocks of the two sides may differ.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use node_tools::output::counted;
use redis::Value;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use wire::resp::{shown, slot};

use super::client::{Client, PAGE};
use super::primaries::Slots;
use super::replies::ValueExt;
use super::server::Command;
use crate::ledger::Ledger;
use crate::source::Side;
use crate::way_back::Removal;

pub type Strings = BTreeMap<Bytes, StringValue>;

pub struct StringValue {
    value: Bytes,
    expires: Option<Instant>,
}

impl StringValue {
    fn set(&self, key: &[u8]) -> Command {
        let set = Command::new("SET").arg(key).arg(&self.value);
        match self.expires {
            Some(time) => set.arg("PX").text(time.duration_since(Instant::now()).as_millis() + 1),
            None => set,
        }
    }

    fn outlives(&self, other: &Self) -> bool {
        other.expires.is_some_and(|other| self.expires.is_none_or(|own| own > other))
    }
}

/// Strings with a TTL count apart, because they vanish without a writer. A build with another hash function only
/// sees a change where there is none.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Fingerprint {
    lasting: u64,
    expiring: u64,
}

impl Fingerprint {
    pub fn of(strings: &Strings) -> Self {
        let mut lasting = DefaultHasher::new();
        let mut expiring = DefaultHasher::new();
        for (key, string) in strings {
            (key, &string.value).hash(if string.expires.is_some() { &mut expiring } else { &mut lasting });
        }
        Self { lasting: lasting.finish(), expiring: expiring.finish() }
    }

    /// The fingerprint to record after more slots have moved. `earlier` and `all` are the current fingerprints of the
    /// earlier slots and of all slots. A part that has changed keeps its old value, so a rollback sees the change.
    pub fn extended(self, earlier: Self, all: Self) -> Self {
        Self {
            lasting: if earlier.lasting == self.lasting { all.lasting } else { self.lasting },
            expiring: if earlier.expiring == self.expiring { all.expiring } else { self.expiring },
        }
    }

    fn part_for(self, string: &StringValue) -> u64 {
        if string.expires.is_some() { self.expiring } else { self.lasting }
    }
}

/// The strings that match a pattern, in some slots.
#[derive(Clone, Copy)]
pub struct Selection<'a> {
    pub pattern: &'a str,
    pub slots: &'a Slots,
    /// Why the selection may include strings that have never moved.
    pub doubt: Option<&'static str>,
}

pub async fn read(client: &mut Client, Selection { pattern, slots, .. }: Selection<'_>) -> Result<Strings> {
    let mut strings = Strings::new();
    let keys = client.keys(pattern, "string").await?.into_iter().filter(|key| slots.contains(&slot(key)));
    for keys in Vec::from_iter(keys).chunks(PAGE / 2) {
        let commands = keys.iter().flat_map(|key| ["GET", "PTTL"].map(|verb| Command::new(verb).arg(key)));
        let replies = client.read(&Vec::from_iter(commands)).await?;
        for (key, pair) in keys.iter().zip(replies.chunks(2)) {
            if let (Value::BulkString(value), ttl_ms @ -1..) = (&pair[0], pair[1].integer()?) {
                let expires = u64::try_from(ttl_ms).ok().map(|ms| Instant::now() + Duration::from_millis(ms));
                strings.insert(key.clone(), StringValue { value: value.clone().into(), expires });
            }
        }
    }
    Ok(strings)
}

/// `left` is the fingerprint of the destination when the clients left it. Returns the origin's strings.
pub async fn copy(
    origin: &mut Client,
    destination: &mut Client,
    ledger: &Ledger,
    selection: Selection<'_>,
    left: Fingerprint,
    keep: Option<Side>,
) -> Result<Strings> {
    let side = destination.name;
    let originals = read(origin, selection).await?;
    let existing = read(destination, selection).await?;
    let current = Fingerprint::of(&existing);

    let mut replacements = Vec::new();
    // Each deletion or shorter TTL, with what is sent instead if it is not permitted.
    let mut removals = Vec::new();
    for (key, string) in &existing {
        let is_outdated = keep == Some(origin.side) || left.part_for(string) == current.part_for(string);
        match originals.get(key) {
            Some(original) if original.value == string.value => {}
            Some(original) if is_outdated && string.outlives(original) => {
                let keep_ttl = Command::new("SET").arg(key).arg(&original.value).arg("KEEPTTL");
                removals.push((original.set(key), Some(keep_ttl)));
            }
            Some(original) if is_outdated => replacements.push(original.set(key)),
            None if is_outdated => removals.push((Command::new("DEL").arg(key), None)),
            _ if keep == Some(destination.side) => {}
            None if string.expires.is_some() => {}
            _ => bail!("the string {} may be newer in {side}: choose a side with --keep-strings", shown(key)),
        }
    }
    let mut permit = None;
    if !removals.is_empty() {
        let description = format!("the deletion or shorter TTL of {}", counted(removals.len() as u64, "string"));
        let removal = Removal { log: selection.pattern, part: "strings", description, doubt: selection.doubt };
        permit = removal.permit(ledger, destination.side).await?;
    }
    for (removal, instead) in removals {
        replacements.extend(if permit.is_some() { Some(removal) } else { instead });
    }
    // After half of the replacements, the fingerprint could no longer show that the rest is outdated.
    destination.write_together(&replacements, permit.as_ref()).await?;

    for page in Vec::from_iter(&originals).chunks(PAGE) {
        let commands = page.iter().filter_map(|(key, original)| match existing.get(*key) {
            None => Some(original.set(key).arg("NX")),
            Some(string) => (original.value == string.value && original.outlives(string)).then(|| original.set(key)),
        });
        destination.write(&Vec::from_iter(commands), None).await?;
    }

    // The origin is read last, because a string may expire in between.
    let copies = read(destination, selection).await?;
    let originals = read(origin, selection).await?;
    for (key, original) in &originals {
        let is_kept = keep == Some(destination.side) && existing.contains_key(key);
        let is_equal = copies.get(key).is_some_and(|copy| copy.value == original.value);
        ensure!(is_kept || is_equal, "the string {} differs after the copy: stop its clients", shown(key));
    }
    Ok(originals)
}

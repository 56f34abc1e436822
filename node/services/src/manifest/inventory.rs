//! The objects of a metadata image as manifest entries. Exports, current values and differences all come from this one
//! description, so they agree with each other.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::entry::flatten;
use super::format::{EntryFields, EntryKind, Manifest};
use super::report::{EntryChange, KeyChange};

/// The entries by kind and label.
#[derive(Default)]
pub struct Inventory(BTreeMap<(EntryKind, String), EntryFields>);

impl Inventory {
    /// Adds the keys of a JSON object to the entry that they identify.
    pub fn add(&mut self, kind: EntryKind, object: Value) {
        let Value::Object(object) = object else { return };
        let fields: EntryFields = object.into_iter().filter(|(key, value)| !kind.is_implied(key, value)).collect();
        self.0.entry((kind, kind.label(&fields))).or_default().extend(fields);
    }

    pub fn find(&self, kind: EntryKind, identity: &EntryFields) -> Option<&EntryFields> {
        self.0.get(&(kind, kind.label(identity)))
    }

    pub fn into_manifest(self) -> Manifest {
        let mut manifest = Manifest::new();
        for ((kind, _), fields) in self.0 {
            manifest.entry(kind).or_default().push(fields);
        }
        manifest
    }

    pub fn changes_since(&self, earlier: &Self) -> Vec<EntryChange> {
        let mut changes = Vec::new();
        for (id, after) in &self.0 {
            let before = earlier.0.get(id);
            if before != Some(after) {
                changes.push(change(id.0, before, after));
            }
        }
        changes
    }
}

fn change(kind: EntryKind, before: Option<&EntryFields>, after: &EntryFields) -> EntryChange {
    let is_identity = |key: &str| kind.identity_keys().contains(&key);
    let values = |fields: &EntryFields| -> BTreeMap<String, String> {
        flatten(fields.iter().filter(|(key, _)| !is_identity(key))).into_iter().collect()
    };
    let old = before.map(values).unwrap_or_default();
    let new = values(after);

    let names: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    let mut keys = Vec::new();
    for key in names {
        if old.get(key) != new.get(key) {
            keys.push(KeyChange { key: key.clone(), before: old.get(key).cloned(), after: new.get(key).cloned() });
        }
    }

    let mut identity = after.clone();
    identity.retain(|key, _| is_identity(key));
    EntryChange { kind, identity, created: before.is_none(), keys }
}

//! Bounds the labels of things that clients create, so that a scrape stays small.
use std::collections::{BTreeMap, BTreeSet};

/// The things of one kind that get a label of their own.
pub(super) const LABELLED_MAX: usize = 200;
/// The name in the label that the rest share.
pub(super) const OTHERS: &str = "other";

/// The label of `name`: its own if it has one in `labelled` or there is room for it, else the shared one.
pub(super) fn admit(labelled: &mut BTreeSet<String>, name: &str) -> String {
    if !labelled.contains(name) {
        if labelled.len() >= LABELLED_MAX {
            return OTHERS.to_owned();
        }
        labelled.insert(name.to_owned());
    }
    name.to_owned()
}

/// Replaces `rows` by `all`. A thing keeps its label, new things get one up to the limit, and the rest are added up
/// under `others`.
pub(super) fn replace<L: Clone + Ord, R: Default>(
    rows: &mut BTreeMap<L, R>,
    all: &BTreeMap<L, R>,
    others: &L,
    add: fn(&mut R, &R),
) {
    let before = std::mem::take(rows);
    let kept = all.keys().filter(|label| before.contains_key(*label)).count();
    let mut room = LABELLED_MAX.saturating_sub(kept);
    for (label, row) in all {
        let is_new = !before.contains_key(label) && room > 0 && label != others;
        room -= usize::from(is_new);
        let shown = if is_new || before.contains_key(label) { label } else { others };
        add(rows.entry(shown.clone()).or_default(), row);
    }
}

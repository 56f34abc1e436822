//! The bindings of one exchange, indexed for routing. Versions of a table share their unchanged bindings.

use std::sync::Arc;

use super::topic::Tree;
use super::value::Args;
use super::{Binding, Destination, ExchangeKind, HashOn, Routed, hash, headers};
use crate::shared::SharedMultiMap;

/// The routing table of an exchange.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table {
    kind: ExchangeKind,
    hash_on: HashOn,
    by_key: SharedMultiMap<Arc<str>, Arc<Binding>>,
    /// The keys as patterns, of a topic exchange.
    patterns: Tree,
}

impl Table {
    /// The table of an exchange without bindings.
    pub fn new(kind: ExchangeKind, hash_on: HashOn) -> Self {
        Table { kind, hash_on, ..Table::default() }
    }

    pub fn len(&self) -> usize {
        self.by_key.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// All bindings, as (key, destination, arguments).
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Destination, &Args)> {
        self.bindings().map(|binding| (binding.key.as_str(), &binding.destination, &binding.arguments))
    }

    /// All bindings, ordered by key, destination and arguments.
    pub fn bindings(&self) -> impl Iterator<Item = &Binding> {
        self.by_key.sets().values().flatten().map(Arc::as_ref)
    }

    /// Whether there is this very binding.
    pub fn has(&self, binding: &Binding) -> bool {
        self.by_key.sets().get(binding.key.as_str()).is_some_and(|bindings| bindings.contains(binding))
    }

    /// Adds a binding; tells whether it was new.
    pub(crate) fn insert(&mut self, binding: &Arc<Binding>) -> bool {
        let key: Arc<str> = Arc::from(binding.key.as_str());
        if self.kind == ExchangeKind::Topic && !self.by_key.sets().contains_key(&key) {
            self.patterns.insert(&key);
        }
        self.by_key.insert(key, binding.clone())
    }

    /// Removes a binding; tells whether it was there.
    pub(crate) fn remove(&mut self, binding: &Binding) -> bool {
        let key = binding.key.as_str();
        let was_there = self.by_key.remove(key, binding);
        if was_there && !self.by_key.sets().contains_key(key) {
            self.patterns.remove(key);
        }
        was_there
    }

    /// Calls `found` for each matching binding, so a destination may repeat.
    pub(crate) fn each<'a>(&'a self, message: &Routed<'_>, mut found: impl FnMut(&'a Destination)) {
        match self.kind {
            ExchangeKind::Direct => message.keys.iter().flat_map(|key| self.ends_of(key)).for_each(found),
            ExchangeKind::Topic => {
                for key in message.keys {
                    self.patterns.each(key, |pattern| self.ends_of(pattern).for_each(&mut found));
                }
            }
            ExchangeKind::Fanout => self.iter().for_each(|(_, destination, _)| found(destination)),
            ExchangeKind::Headers => {
                let fits = |pattern: &Args| headers::fits(pattern, message.headers);
                self.iter().filter(|(_, _, args)| fits(args)).for_each(|(_, destination, _)| found(destination));
            }
            ExchangeKind::ConsistentHash => self.drawn(message).into_iter().for_each(found),
            ExchangeKind::ModulusHash => {
                let hashed = hash::spread_hash([&hash::subject(&HashOn::Key, message), &[], &[]]);
                let place = hashed % self.len().max(1) as u64;
                self.iter().nth(place as usize).into_iter().for_each(|(_, destination, _)| found(destination));
            }
        }
    }

    /// The destinations that some message with this routing key may go to; without a key, those of any message.
    pub(crate) fn possible(&self, key: Option<&str>) -> Vec<&Destination> {
        let mut ends = Vec::new();
        match (self.kind, key) {
            (ExchangeKind::Direct, Some(key)) => ends.extend(self.ends_of(key)),
            (ExchangeKind::Topic, Some(key)) => self.patterns.each(key, |pattern| ends.extend(self.ends_of(pattern))),
            _ => ends.extend(self.bindings().map(|binding| &binding.destination)),
        }
        ends
    }

    fn ends_of(&self, key: &str) -> impl Iterator<Item = &Destination> {
        self.by_key.sets().get(key).into_iter().flatten().map(|binding| &binding.destination)
    }

    fn drawn(&self, message: &Routed<'_>) -> Option<&Destination> {
        let subject = hash::subject(&self.hash_on, message);
        let lots = self.iter().filter_map(|(key, destination, _)| {
            Some((hash::lot(&subject, destination, hash::weight_of(key)?), destination))
        });
        lots.max_by(|(a, _), (b, _)| a.total_cmp(b)).map(|(_, destination)| destination)
    }
}

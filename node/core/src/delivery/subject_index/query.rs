//! A search by subject, and what one look at a part of the log has found. Reads only the log's machine.
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use model::partition::PartitionMachine;
use model::subject;

use crate::delivery::address::digest;

/// The most offsets that one look asks for.
pub(super) const WANTED_MAX: usize = 128 << 10;

/// Subjects, each with ascending offsets. A subject may occur several times.
pub(super) type Subjects = Vec<(String, Vec<i64>)>;

#[derive(Clone, Debug)]
pub(super) struct Query {
    /// Without patterns, every subject matches.
    pub(super) patterns: Arc<[String]>,
    /// The offsets that are left to look at.
    pub(super) span: Range<i64>,
    /// A look may end once it has this many offsets; at least 1.
    pub(super) wanted: usize,
    pub(super) backwards: bool,
}

/// All matches within `seen`. Removed records, and offsets beyond `seen`, may be among them.
pub(super) struct Hits {
    pub(super) subjects: Subjects,
    /// A part of the query's span, at the end where the query begins.
    pub(super) seen: Range<i64>,
}

impl Hits {
    /// Notes that the look has ended after the offset `last`.
    pub(super) fn stop_at(&mut self, last: i64, backwards: bool) {
        if backwards {
            self.seen.start = self.seen.start.max(last);
        } else {
            self.seen.end = self.seen.end.min(last + 1);
        }
    }

    /// The hits within `seen` whose records are present.
    pub(super) fn present(self, machine: &PartitionMachine) -> Subjects {
        let Self { mut subjects, seen } = self;
        let (stream, extent) = (machine.stream(), machine.stable_extent());
        let first_run = stream.present(seen.start.max(extent.start), seen.end).next();
        let is_whole = first_run == Some((seen.start, seen.end));
        subjects.retain_mut(|(_, offsets)| {
            offsets.retain(|offset| seen.contains(offset) && (is_whole || stream.has(*offset, extent)));
            !offsets.is_empty()
        });
        subjects
    }
}

impl Query {
    pub(super) fn matches(&self, name: &str) -> bool {
        self.patterns.is_empty() || self.patterns.iter().any(|pattern| subject::matches(pattern, name))
    }

    pub(super) fn matches_all(&self) -> bool {
        self.patterns.is_empty() || self.patterns.iter().any(|pattern| pattern == subject::REST)
    }

    /// Whether each pattern matches only itself.
    pub(super) fn is_literal(&self) -> bool {
        !self.patterns.is_empty() && !self.patterns.iter().any(|pattern| subject::has_wildcard(pattern))
    }

    /// Asks for more, since the last look has not found enough.
    pub(super) fn widen(&mut self) {
        self.wanted = (self.wanted * 8).min(WANTED_MAX);
    }

    pub(super) fn no_hits(&self) -> Hits {
        Hits { subjects: Subjects::new(), seen: self.span.clone() }
    }

    pub(super) fn clamp(&mut self, machine: &PartitionMachine) {
        let start = self.span.start.clamp(machine.log_start(), machine.last_stable_offset());
        self.span = start..self.span.end.clamp(start, machine.last_stable_offset());
    }

    /// Takes what a look has seen off the span, and returns its matches.
    pub(super) fn advance(&mut self, hits: Hits, machine: &PartitionMachine) -> Subjects {
        if self.backwards {
            self.span.end = hits.seen.start;
        } else {
            self.span.start = hits.seen.end;
        }
        hits.present(machine)
    }

    /// Takes `count` records of any subject off the span.
    pub(super) fn take_present(&mut self, machine: &PartitionMachine, count: usize) -> Vec<i64> {
        self.clamp(machine);
        let Range { start, end } = self.span;
        let stream = machine.stream();
        let first = if self.backwards {
            stream.back_from(end, count as u64, machine.stable_extent()).max(start)
        } else {
            start
        };

        let mut present = stream.present(first, end).flat_map(|(from, to)| from..to);
        let offsets: Vec<i64> = present.by_ref().take(count).collect();
        self.span = if self.backwards { start..first } else { present.next().unwrap_or(end)..end };
        offsets
    }

    /// The hits, if the machine knows them: the span has no record, or apply's own index has every subject asked for.
    pub(super) fn in_memory(&self, machine: &PartitionMachine) -> Option<Hits> {
        let mut hits = self.no_hits();
        if machine.stream().present(self.span.start, self.span.end).next().is_none() {
            return Some(hits);
        }
        if !self.is_literal() {
            return None;
        }

        for name in self.patterns.iter().collect::<BTreeSet<_>>() {
            let all = machine.stream().offsets_of(digest(&[name.as_bytes()]), machine.stable_extent())?;
            let within = all.filter(|offset| self.span.contains(offset));
            let mut offsets: Vec<i64> = match self.backwards {
                true => within.rev().take(self.wanted).collect(),
                false => within.take(self.wanted).collect(),
            };
            if let Some(last) = offsets.get(self.wanted - 1) {
                hits.stop_at(*last, self.backwards);
            }
            offsets.sort_unstable();
            hits.subjects.push((name.clone(), offsets));
        }
        Some(hits)
    }
}

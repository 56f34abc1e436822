//! The sizes of the value log's files and how much of each is live, kept in memory.
//! Invariant: a tally never counts fewer extents than its file has rows, so a sealed file without extents is unused.

use std::collections::{BTreeMap, BTreeSet};

use super::super::space::Usage;

/// The totals of one file.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Tally {
    pub(super) extents: usize,
    pub(super) extent_bytes: u64,
    pub(super) file_bytes: u64,
}

impl Tally {
    pub(super) fn garbage_bytes(self) -> u64 {
        self.file_bytes.saturating_sub(self.extent_bytes)
    }
}

/// Tells which files were sealed at one moment. A sealed file gets no new values and no new pointers.
#[derive(Clone, Default)]
pub(super) struct Sealed {
    newest: u64,
    except: BTreeSet<u64>,
}

impl Sealed {
    pub(super) fn contains(&self, number: u64) -> bool {
        number <= self.newest && !self.except.contains(&number)
    }
}

#[derive(Default)]
pub(super) struct Tallies {
    files: BTreeMap<u64, Tally>,
    sum: Usage,
    sealed: Sealed,
    /// The files without extents.
    empty: BTreeSet<u64>,
    has_earlier_files: bool,
}

impl Tallies {
    pub(super) fn new(newest: u64) -> Self {
        Tallies { sealed: Sealed { newest, except: BTreeSet::new() }, ..Tallies::default() }
    }

    /// Adds the files of earlier processes.
    pub(super) fn add_earlier_files(&mut self, files: BTreeMap<u64, Tally>) {
        for (number, tally) in files {
            self.insert(number, tally);
        }
        self.has_earlier_files = true;
    }

    /// Returns the number of a new file. A number is never reused, since its file may exist even after a failure.
    pub(super) fn add_file(&mut self) -> u64 {
        let number = self.sealed.newest + 1;
        self.sealed.newest = number;
        self.sealed.except.insert(number);
        self.insert(number, Tally::default());
        number
    }

    pub(super) fn seal(&mut self, number: u64) {
        self.sealed.except.remove(&number);
    }

    pub(super) fn update(&mut self, number: u64, change: impl FnOnce(&mut Tally)) {
        if let Some(mut tally) = self.get(number) {
            change(&mut tally);
            self.remove(number);
            self.insert(number, tally);
        }
    }

    pub(super) fn remove(&mut self, number: u64) {
        if let Some(tally) = self.files.remove(&number) {
            self.sum.total -= tally.file_bytes;
            self.sum.garbage -= tally.garbage_bytes();
            self.empty.remove(&number);
        }
    }

    fn insert(&mut self, number: u64, tally: Tally) {
        self.files.insert(number, tally);
        self.sum.total += tally.file_bytes;
        self.sum.garbage += tally.garbage_bytes();
        if tally.extents == 0 {
            self.empty.insert(number);
        }
    }

    pub(super) fn get(&self, number: u64) -> Option<Tally> {
        self.files.get(&number).copied()
    }

    pub(super) fn usage(&self) -> Option<Usage> {
        self.has_earlier_files.then_some(self.sum)
    }

    pub(super) fn sealed(&self) -> Sealed {
        self.sealed.clone()
    }

    /// The files that can be deleted.
    pub(super) fn unused(&self) -> Vec<u64> {
        self.empty.iter().copied().filter(|number| self.sealed.contains(*number)).collect()
    }

    /// The sealed files that hold garbage.
    pub(super) fn with_garbage(&self) -> Vec<(u64, Tally)> {
        let files = self.files.iter().map(|(number, tally)| (*number, *tally));
        files.filter(|(number, tally)| tally.garbage_bytes() > 0 && self.sealed.contains(*number)).collect()
    }
}

//! Which fault met the cluster in which state, and which situations a set of runs came through.
//! A cell that stays empty over a sweep is a combination that was never tried; it is printed, not hidden.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::fault::Fault;

/// Counts of (fault, state), and of faults alone.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Coverage {
    /// How often each kind of fault had an effect.
    pub faults: BTreeMap<String, u64>,
    /// By fault, by state.
    pub met: BTreeMap<String, BTreeMap<String, u64>>,
    /// The columns of `met` are other events instead of states, as in the lifecycle simulation.
    pub has_pairs: bool,
}

/// The states that are told apart, the columns of the table. Several may hold at a time, `steady` only alone.
pub const STATES: &[&str] = &[
    "steady",
    "no leader",
    "catching up",
    "not ready",
    "learner",
    "joint",
    "needs snapshot",
    "node down",
    "node paused",
];

/// Situations that a nightly sweep must have come through, by the name under which they are counted.
pub const SOMETIMES: &[&str] = &[
    "a group fell asleep",
    "a sleeping group's leader died and another was elected",
    "a write woke a group",
    "abandoned batch joined a later transaction",
    "abort followed a failed add",
    "aborted batch skipped by its reader",
    "actors that panicked as told",
    "backup of a last node that is not ready",
    "batch overtook a failed one",
    "batch refused after its abort",
    "batch rejected by a queue",
    "client served without a login",
    "client turned away without a login",
    "commit lost its coordinator",
    "commit repeated with the older protocol",
    "compacted transaction read",
    "compaction abandoned",
    "compaction finished",
    "duplicate answered with its first offset",
    "elections",
    "EndTxn arrived in the next transaction",
    "end refused by a leader that does not know it yet",
    "entries claimed",
    "entries dead-lettered",
    "entries stored compressed",
    "entry deleted by its last group",
    "follower sent a consumer back",
    "follower served a consumer",
    "former password refused",
    "group leader died between join and sync",
    "job of the library dead-lettered",
    "leader after all nodes were down",
    "leader after all nodes lost power",
    "leader replaced before its lease was over",
    "leader replaced that does not know it",
    "learner installed a snapshot",
    "lock renewed",
    "log cut back to a leader's",
    "message outlived a requeue storm",
    "message passed under a quota",
    "consumer hung beyond its timeout",
    "migration finished",
    "publisher without confirms was held up",
    "move cancelled or replaced",
    "move finished",
    "move went on after its leader was gone",
    "node admitted with the old secret",
    "node joined amid faults",
    "node turned away with the old secret",
    "node upgraded",
    "nodes stopped by themselves",
    "not the leader, asked another",
    "offset found unstable",
    "operation cancelled",
    "operation finished",
    "operation went on under another controller",
    "old life of a static member refused",
    "partial point stored",
    "partition given up to be reassigned",
    "password replaced",
    "paused leader replaced",
    "point pruned",
    "point restored",
    "produce waited in vain for a leader",
    "reader crossed moved records",
    "reader fell behind the log start",
    "rebalance went on at another coordinator",
    "replaced leader asked",
    "replica quarantined",
    "restore aborted a transaction",
    "restore finished a commit",
    "reused sequence rejected",
    "share acknowledgement confirmed",
    "share acknowledgement lost its leader",
    "share acknowledgement refused",
    "share group deleted",
    "share member crashed",
    "share member renewed",
    "shared record dead-lettered",
    "snapshot installed",
    "static member replaced without a rebalance",
    "store corrupted an object",
    "store hung",
    "store lost an answer",
    "store refused a request",
    "store was down",
    "stream expired",
    "stream restored",
    "stream trimmed",
    "task moved in a transaction",
    "tenant admitted",
    "tenant refused",
    "topic became a stream",
    "transaction abandoned",
    "transaction aborted",
    "transaction committed",
    "transaction timed out",
    "transaction's outcome unknown",
    "transactions restored",
    "two archivers at once",
    "user removed",
    "user served",
    "zombie commit of the consumer protocol refused",
    "zombie commit refused",
    "zombie producer fenced",
];

impl Coverage {
    /// `fault` had an effect while all of `states` held.
    pub fn met(&mut self, fault: &Fault, states: &[&str]) {
        self.count(fault.kind(), states);
    }

    /// The lifecycle event `name` had an effect, and overlapped with the events `others`.
    pub fn overlapped(&mut self, name: &str, others: &[&str]) {
        self.has_pairs = true;
        self.count(name.to_owned(), others);
    }

    fn count(&mut self, name: String, columns: &[&str]) {
        *self.faults.entry(name.clone()).or_default() += 1;
        let row = self.met.entry(name).or_default();
        for column in columns {
            *row.entry((*column).to_owned()).or_default() += 1;
        }
    }

    /// Adds what another run met.
    pub fn add(&mut self, other: &Coverage) {
        self.has_pairs |= other.has_pairs;
        for (fault, count) in &other.faults {
            *self.faults.entry(fault.clone()).or_default() += count;
        }
        for (fault, row) in &other.met {
            let sum = self.met.entry(fault.clone()).or_default();
            for (state, count) in row {
                *sum.entry(state.clone()).or_default() += count;
            }
        }
    }

    /// The table: one line per fault with its total, and one column per state. A dot means never.
    pub fn table(&self) -> String {
        if self.has_pairs {
            return self.table_of_pairs();
        }
        let mut text = format!("{:<14} {:>7}", "fault", "times");
        STATES.iter().for_each(|state| text += &format!(" {state:>12}"));
        for (fault, total) in &self.faults {
            text += &format!("\n{fault:<14} {total:>7}");
            for state in STATES {
                text += &format!(" {:>12}", self.cell(fault, state));
            }
        }
        text
    }

    /// One line and one column per event. A column has the number of its event's line.
    fn table_of_pairs(&self) -> String {
        let mut text = format!("{:<21} {:>6}", "event", "times");
        (1..=self.faults.len()).for_each(|number| text += &format!(" {number:>4}"));
        for (index, (event, total)) in self.faults.iter().enumerate() {
            text += &format!("\n{:>2} {event:<18} {total:>6}", index + 1);
            self.faults.keys().for_each(|other| text += &format!(" {:>4}", self.cell(event, other)));
        }
        text
    }

    fn cell(&self, row: &str, column: &str) -> String {
        let count = self.met.get(row).and_then(|cells| cells.get(column));
        count.map_or(".".to_owned(), u64::to_string)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_and_shows_what_never_happened() {
        let mut one = Coverage::default();
        one.met(&Fault::Kill { node: 1 }, &["steady"]);
        let mut sum = one.clone();
        sum.met(&Fault::Kill { node: 2 }, &["no leader", "node down"]);
        sum.add(&one);
        assert_eq!(sum.faults["Kill"], 3);
        assert_eq!(sum.met["Kill"]["steady"], 2);
        let row = sum.table().lines().nth(1).unwrap().split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(row, ["Kill", "3", "2", "1", ".", ".", ".", ".", ".", "1", "."]);
    }
}

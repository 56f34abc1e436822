//! A checkpoint is the state of a partition after one entry, so that the log up to that entry can be purged. It omits
//! what only readers of those entries need: the sparse index, dead batches, aborted transactions and moved ranges.
//! Invariant: a checkpoint plus the entries after it restores the machine that took it, once that machine needs no
//! older entry ([`PartitionMachine::is_covered_by`]).

use serde::{Deserialize, Serialize};

use super::{NO_TIMESTAMP, Out, PartitionMachine, State, Write};
use crate::invariants::InvariantId;
use crate::planted::{self, Bug};
use crate::stream::{Key, Part, Row};

/// The state of a partition just after the entry that its counters name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// The leader's wall clock at that entry, ms since 1970; 0 where none is known.
    pub leader_ts: i64,
    /// The rows that [`PartitionMachine::from_checkpoint`] takes.
    pub rows: Vec<Write>,
}

/// The position of a checkpoint. Retention and purging choose among marks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// Raft index of its entry.
    pub index: u64,
    /// Raft term of its entry.
    pub term: u64,
    /// Offset of the first record after it.
    pub next_offset: i64,
    /// Largest timestamp of all records up to it, -1 without any.
    pub max_timestamp: i64,
    /// The leader's wall clock at its entry, ms since 1970; 0 where none is known.
    pub leader_ts: i64,
    /// Bytes of append entries up to it, counted from the first entry ever.
    pub position: u64,
}

impl Mark {
    /// The mark of a machine with these counters.
    pub fn of(state: &State, leader_ts: i64) -> Self {
        Mark {
            index: state.applied_index,
            term: state.applied_term,
            next_offset: state.next_offset,
            max_timestamp: state.max_timestamp,
            leader_ts,
            position: state.log_bytes,
        }
    }

    /// The time of the newest record up to the mark: by record timestamps, else by the leader's clock, else `None`.
    pub fn newest(&self) -> Option<i64> {
        let known = |time: i64, unknown: i64| Some(time).filter(|time| *time != unknown);
        known(self.max_timestamp, NO_TIMESTAMP).or(known(self.leader_ts, 0))
    }
}

impl Checkpoint {
    /// The counters, if there are any.
    pub fn state(&self) -> Option<&State> {
        self.rows.iter().find_map(|row| match row {
            Write::State(state) => Some(state),
            _ => None,
        })
    }
}

impl PartitionMachine {
    /// Takes a checkpoint after the last applied entry. Adds an index point there, so that readers can start at it once
    /// the earlier entries are purged.
    pub fn checkpoint(&mut self, leader_ts: i64, out: &mut Out) -> Checkpoint {
        let point = self.entries.add_end(self.state.applied_index, &self.state, out);
        let mut rows = vec![Write::State(self.state), Write::Sparse(point)];
        rows.extend(self.epochs.iter().map(Write::Epoch));
        if !planted::is(Bug::SnapshotWithoutProducers) {
            rows.extend(self.producers.iter().cloned().map(Write::Producer));
        }
        rows.extend(self.transactions.latest_rows());
        rows.extend(gaps_row(self));
        if !planted::is(Bug::CheckpointForgetsMoves) {
            rows.extend(self.moved.clean_row(None));
        }
        rows.extend(self.cursors.rows());
        let is_forgotten =
            |row: &Row| planted::is(Bug::CheckpointForgetsOwners) && matches!(row.key, Key::Cursor(_, Part::Owner(_)));
        rows.extend(self.stream.rows().filter(|row| !is_forgotten(row)).map(Write::Stream));
        Checkpoint { leader_ts, rows }
    }

    /// Restores a replica that has no entry before the checkpoint. The sender had applied up to `covered` and needed no
    /// such entry ([`Self::is_covered_by`]). Until this replica applies `covered`, it lacks records that later entries
    /// move or delete.
    ///
    /// # Errors
    /// The first invariant that the rows break.
    pub fn from_checkpoint(checkpoint: Checkpoint, covered: u64) -> Result<Self, InvariantId> {
        let mut machine = Self::restore(checkpoint.rows.into_iter());
        machine.moved.clean.missing = (covered > machine.state.applied_index).then_some(covered);
        machine.breach().map_or(Ok(machine), Err)
    }

    /// Every row of the machine as it is.
    pub fn rows(&self) -> Vec<Write> {
        let mut rows = vec![Write::State(self.state)];
        rows.extend(self.entries.points().iter().map(Write::Sparse));
        rows.extend(self.epochs.iter().map(Write::Epoch));
        rows.extend(self.entries.dead().iter().copied().map(Write::Dead));
        rows.extend(self.producers.iter().cloned().map(Write::Producer));
        rows.extend(self.transactions.latest_rows().chain(self.transactions.aborted_rows()));
        rows.extend(gaps_row(self));
        rows.extend(self.moved.rows().copied().map(Write::Moved));
        rows.extend(self.moved.clean_row(self.moved.clean.missing));
        rows.extend(self.cursors.rows());
        rows.extend(self.stream.rows().map(Write::Stream));
        rows
    }
}

fn gaps_row(log: &PartitionMachine) -> Option<Write> {
    (!log.gaps.is_empty()).then(|| Write::OffsetGaps(log.gaps.clone()))
}

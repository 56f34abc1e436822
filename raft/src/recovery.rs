//! Recovers the state of a partition from its stored rows.
//!
//! A log of one TiB has four million rows of the sparse index. The storage's read threads therefore read and decode
//! the rows in steps, so that a large replica blocks no runtime worker, and other reads get their turn in between.
//! Invariant: nothing writes the partition's rows during its recovery.

use std::io;

use model::partition::Restoration;
use model::planted::{self, Bug};
use model::{GroupId, Write};
use serde::{Deserialize, Serialize};
use storage::{Reader, RowKind, codec};

use crate::log_store::failed;
use crate::machine::Machine;
use crate::published::State;
use crate::snapshot::checkpoint::Checkpoints;
use crate::types::{LogId, Position, SMALL_BYTES_MAX, SetMembers, invalid};

/// The rows that one step reads.
const STEP_ROWS: usize = 4_096;
/// Bytes that one row or the checkpoint of a partition may have.
pub(crate) const STATE_BYTES_MAX: usize = codec::LIMIT_MAX;
/// The tables of a partition.
pub(crate) const PARTITION_ROWS: [RowKind; 10] = [
    RowKind::State,
    RowKind::Sparse,
    RowKind::Epoch,
    RowKind::Dead,
    RowKind::Producer,
    RowKind::Moved,
    RowKind::Clean,
    RowKind::Cursor,
    RowKind::Inbox,
    RowKind::Recent,
];

/// The last applied entry and the membership, written together with the machine's rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AppliedRow {
    pub(crate) last: Option<Position>,
    pub(crate) members: SetMembers,
}

/// # Errors
/// `InvalidData` when the rows contradict each other.
pub(crate) async fn recover_partition(group: GroupId, reader: &Reader) -> io::Result<Box<State>> {
    let mut recovery = Box::new(Recovery { group, table: 0, from: Vec::new(), restoration: Restoration::default() });
    loop {
        let step = reader.on_read_thread(move |reader| recovery.step(reader)).await;
        match step.map_err(|error| failed(&error))?? {
            Step::More(unfinished) => recovery = unfinished,
            Step::Done(state) => return Ok(state),
        }
    }
}

struct Recovery {
    group: GroupId,
    /// The position in `PARTITION_ROWS` of the table that is being read.
    table: usize,
    /// The lowest key suffix of that table that has not been read.
    from: Vec<u8>,
    restoration: Restoration,
}

enum Step {
    More(Box<Recovery>),
    Done(Box<State>),
}

impl Recovery {
    /// Blocks on the device. A small partition needs only one step.
    fn step(mut self: Box<Self>, reader: &Reader) -> io::Result<Step> {
        let mut rows_left = STEP_ROWS;
        while let Some(&kind) = PARTITION_ROWS.get(self.table) {
            if rows_left == 0 {
                return Ok(Step::More(self));
            }
            let rows = reader.rows_from(self.group, kind, &self.from, rows_left).map_err(|error| failed(&error))?;
            rows_left = rows_left.saturating_sub(rows.len());
            match rows.last() {
                Some((suffix, _)) => self.from = [&suffix[..], &[0][..]].concat(),
                None => {
                    self.table += 1;
                    self.from.clear();
                }
            }

            for (_, value) in rows {
                let write: Write = codec::decode(&value, STATE_BYTES_MAX).map_err(|error| invalid("row", error))?;
                let forgotten = matches!(write, Write::Producer(_)) && planted::is(Bug::ProducersNotRestored);
                if !forgotten {
                    self.restoration.put(write);
                }
            }
        }
        Ok(Step::Done(Box::new(self.finish(reader)?)))
    }

    fn finish(self, reader: &Reader) -> io::Result<State> {
        let group = self.group;
        let machine = self.restoration.finish();
        if let Some(broken) = machine.breach() {
            return Err(invalid("rows", format_args!("invariant {} is violated", broken.name())));
        }
        let row = reader.row(group, RowKind::Applied).map_err(|error| failed(&error))?;
        let row: Option<AppliedRow> = row
            .map(|bytes| codec::decode(&bytes, SMALL_BYTES_MAX).map_err(|error| invalid("applied row", error)))
            .transpose()?;
        let (last, members) = row.map_or((None, SetMembers::default()), |row| (row.last, row.members));
        let said = last.map_or(0, |last| last.index);
        let is = machine.applied().0;
        if said != is && !planted::is(Bug::TablesAheadOfApplied) {
            return Err(invalid(
                "applied row",
                format_args!("index {said} differs from the state machine's index {is}"),
            ));
        }
        Ok(State {
            last: last.map(LogId::from),
            members: members.to_raft()?,
            checkpoints: Checkpoints::load(reader, group)?,
            ..State::new(Machine::Partition(Box::new(machine)))
        })
    }
}

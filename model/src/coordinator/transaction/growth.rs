//! How much the commands of transactions add to a shard, in the JSON of its sections, and their bounds in number.
//! Invariant: an id and a pending offset reserve the room of all that can become of them, so an end, an abort, a
//! completion and a marker add nothing, and are always admitted.

use serde::Serialize;

use super::command::{Participants, TransactionChange, TransactionCode, TransactionCommand};
use super::state::Transaction;
use crate::coordinator::{CoordinatorMachine, Offset};
use crate::limits::{GROUP_ID_BYTES_MAX, TRANSACTION_PARTICIPANTS_MAX, TRANSACTIONAL_IDS_PER_SHARD};
use crate::named::Named;
use crate::size::stored;

/// Bytes of a transactional id, or of an open row, without texts and participants.
const ROW_BYTES: usize = 640;
/// Bytes of a partition by its topic's id.
const TOPIC_PARTITION_BYTES: usize = 112;
/// Bytes of a pending offset without its partition and its texts.
const OFFSET_BYTES: usize = 256;

/// Bytes of a text with its quotes, its escapes and the punctuation around it.
fn text_bytes(text: &impl Serialize) -> usize {
    stored(&Named(text)) + 4
}

fn offset_bytes(offset: &Offset) -> usize {
    OFFSET_BYTES + TOPIC_PARTITION_BYTES + text_bytes(&offset.name) + text_bytes(&offset.metadata)
}

impl Participants {
    fn count(&self) -> usize {
        self.partitions.len() + self.groups.len()
    }

    fn stored_bytes(&self) -> usize {
        self.partitions.len() * TOPIC_PARTITION_BYTES + self.groups.iter().map(text_bytes).sum::<usize>()
    }

    fn without(&self, known: &Self) -> Self {
        Self { partitions: &self.partitions - &known.partitions, groups: &self.groups - &known.groups }
    }
}

impl Transaction {
    fn stored_bytes(&self) -> usize {
        let bytes = |one: &Self| ROW_BYTES + one.participants.stored_bytes() + one.inherited.stored_bytes();
        self.with_predecessor().map(bytes).sum()
    }
}

impl CoordinatorMachine {
    /// An upper bound of the bytes of transactions and pending offsets. The ended producers of groups are not counted:
    /// `limits` keeps room for them.
    pub(in crate::coordinator) fn transaction_bytes(&self) -> usize {
        let ids = self.transactions().map(|(id, known)| text_bytes(id) + known.stored_bytes());
        let rows = self.open_offsets().map(|open| ROW_BYTES + open.groups.iter().map(text_bytes).sum::<usize>());
        let offsets = self.sections.pending.offsets.iter().map(|(group, offsets)| {
            text_bytes(group) + offsets.iter().map(|pending| offset_bytes(&pending.offset)).sum::<usize>()
        });
        ids.chain(rows).chain(offsets).sum()
    }

    /// Bytes that the command adds at most, without those of a new group.
    pub(in crate::coordinator) fn transaction_growth(&self, command: &TransactionCommand) -> usize {
        match command {
            TransactionCommand::Change { change: TransactionChange::Add { participants, .. }, .. } => {
                // Known participants count too, since their transaction may end before this command is applied.
                participants.stored_bytes()
            }
            TransactionCommand::Change {
                id, change: TransactionChange::AddOverlapping { participants, .. }, ..
            } => {
                let inherited = self.transaction(id).map_or(0, |known| known.participants.stored_bytes());
                ROW_BYTES + inherited + participants.stored_bytes()
            }
            TransactionCommand::Change { id, .. } if self.is_new_id(command) => ROW_BYTES + text_bytes(id),
            TransactionCommand::CommitOffsets(pending) => {
                let offsets = pending.commit.offsets.iter().map(|(_, offset)| offset_bytes(offset));
                ROW_BYTES + 2 * text_bytes(&pending.commit.who.group) + offsets.sum::<usize>()
            }
            TransactionCommand::Change { .. }
            | TransactionCommand::Complete(_)
            | TransactionCommand::ExpireIds { .. }
            | TransactionCommand::EvictIds(_)
            | TransactionCommand::Marker(_) => 0,
        }
    }

    /// Whether the command creates a transactional id.
    pub(in crate::coordinator) fn is_new_id(&self, command: &TransactionCommand) -> bool {
        matches!(command, TransactionCommand::Change { id, change: TransactionChange::Init(_), .. }
            if self.transaction(id).is_none())
    }

    /// Checks the lengths of ids, and the numbers of ids and participants.
    pub(in crate::coordinator) fn check_transaction(
        &self,
        command: &TransactionCommand,
    ) -> Result<(), TransactionCode> {
        let TransactionCommand::Change { id, change, .. } = command else { return Ok(()) };
        let is_invalid = |id: &String| !(1..=GROUP_ID_BYTES_MAX).contains(&id.len());
        if is_invalid(id) {
            return Err(TransactionCode::InvalidId);
        }
        if self.is_new_id(command) && self.sections.transactions.len() >= TRANSACTIONAL_IDS_PER_SHARD {
            return Err(TransactionCode::Full);
        }

        let (TransactionChange::Add { participants, .. } | TransactionChange::AddOverlapping { participants, .. }) =
            change
        else {
            return Ok(());
        };
        if participants.groups.iter().any(is_invalid) {
            return Err(TransactionCode::InvalidId);
        }
        let count = match self.transaction(id).filter(|known| known.marker().is_none()) {
            Some(known) => known.participants.count() + participants.without(&known.participants).count(),
            None => participants.count(),
        };
        if count > TRANSACTION_PARTICIPANTS_MAX { Err(TransactionCode::Full) } else { Ok(()) }
    }
}

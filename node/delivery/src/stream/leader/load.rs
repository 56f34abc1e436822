//! Restores a stream from a backup, on the leader (ADR 018, `model/partition/load`).
//!
//! `Begin` gives a new stream the offsets of its backup, `Records` relocates batches to those offsets, and `End`
//! installs the ids and cursors with one command. Until then the log is *loading*, and sealed for clients.
//!
//! Invariant: only a loading log accepts records by this path.
use bytes::Bytes;
use model::cursor::ackset::AckSetRejection;
use model::partition::{MovedBatch, Relocation};
use model::record::{BatchFacts, NO_HORIZON};
use model::stream::{Command, StreamRejection};
use node_peer::rpc::streams::{CallError, LoadStep};
use storage::codec;
use wire::kafka::Batch;

use super::StreamLeader;
use crate::proposals::Result;
use crate::served_log::commit;

const MALFORMED: CallError = CallError::Refused(StreamRejection::Invalid(AckSetRejection::Ranges));

impl StreamLeader {
    /// Performs an encoded `LoadStep`. Every step is safe to repeat.
    pub(crate) async fn load(&self, step: &[u8]) -> Result<u64> {
        if !self.log.is_open() {
            return Err(CallError::Retry);
        }
        let step = codec::decode::<LoadStep>(step, codec::LIMIT_MAX).ok();
        let (is_loading, moves) =
            self.log.confirmed(|machine| (machine.stream().status.is_loading(), machine.clean().moves)).await?;

        match step.ok_or(MALFORMED)? {
            LoadStep::Begin(outline) => self.log.change(Command::BeginLoad(outline)).await,
            LoadStep::Records(_) if !is_loading => Err(StreamRejection::NotOwnTopic.into()),
            LoadStep::Records(batches) => {
                let raft = self.log.local.raft();
                let epoch = i32::try_from(raft.status_now().term).unwrap_or(i32::MAX);
                let payload = relocation(batches, moves, epoch).ok_or(MALFORMED)?.payload(self.log.wall_ms());
                let _charge = self.log.local.appends().charge(payload.len());
                match commit(raft, payload).await {
                    Ok(model::Reply::Relocated(true)) => Ok(1),
                    Ok(model::Reply::Dead(_)) => Err(MALFORMED),
                    _ => Err(CallError::Retry),
                }
            }
            // The load has already ended, so this is a retry. The Raft entry may be large; do not write it again.
            LoadStep::End(_) if !is_loading => Ok(0),
            LoadStep::End(contents) => self.log.change(Command::EndLoad(contents)).await,
        }
    }
}

/// Builds the relocation that stores `batches` at their original offsets. Returns `None` if there are no batches or one
/// is malformed. The batches get `epoch`, a leader epoch of the new log, because Kafka consumers use the epoch to
/// detect truncation (KIP-320).
fn relocation(batches: Vec<Vec<u8>>, after: u64, epoch: i32) -> Option<Relocation> {
    let mut from = None;
    let mut to = 0;
    let mut moved = Vec::new();
    for bytes in batches {
        let facts = BatchFacts::read_thinned(&bytes).ok()?;
        let batch = Batch::take(&mut Bytes::from(bytes)).ok()?;
        let base_offset = batch.header().base_offset;
        from.get_or_insert(base_offset);
        to = base_offset.checked_add(i64::from(facts.last_offset_delta) + 1)?;
        moved.push(MovedBatch { bytes: batch.placed(base_offset, epoch), horizon_ms: NO_HORIZON });
    }
    Some(Relocation { after, from: from?, to, batches: moved })
}

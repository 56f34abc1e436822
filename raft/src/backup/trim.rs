//! Removes the deleted part from the copy of a partition, so that a restore never writes it.
//!
//! A copy from the archive holds every entry since its generation began, which can be many times what the replica held.
//! Invariant: the result is the copy of a replica that has purged as much as it may. It depends only on the frames, so
//! all machines restore the same log.

use std::io;

use model::Out;
use model::limits::SNAPSHOT_BYTES_MAX;
use model::partition::{Mark, PartitionMachine};
use storage::codec;

use super::frame::Frame;
use super::replay::{AppliedCopy, payload_of};
use crate::snapshot::checkpoint::{decode_snapshot, encode_snapshot};

/// Returns the frames of a partition, with a snapshot in place of the first entries if no reader needs them. Reads
/// them twice, because only the end of the log tells what is deleted.
///
/// # Errors
/// The input fails, or is not a partition's log that this build reads.
pub fn without_deleted<I: Iterator<Item = io::Result<Frame>>>(
    open: impl Fn() -> io::Result<I>,
) -> io::Result<impl Iterator<Item = io::Result<Frame>>> {
    let mut whole = AppliedCopy::default();
    for frame in open()? {
        whole.apply(frame?)?;
    }
    let end = whole.partition()?;

    let mut frames = open()?;
    let mut head = Vec::new();
    if end.clean().missing.is_some()
        && let Some(snapshot) = frames.next()
    {
        head.push(completed_at(snapshot?, end.state().applied_index)?);
    } else if end.log_start() > 0 || end.clean().end > 0 {
        match fold_head(&mut frames, end)? {
            Some(folded) => head = folded,
            None => frames = open()?,
        }
    }
    Ok(head.into_iter().map(Ok).chain(frames))
}

/// A log that was cut before damage may end before the entry that completes its snapshot. The restored replica would
/// wait for that entry, and could neither purge nor look up keys. So the snapshot becomes that of a replica that was
/// copied while catching up, which [`super::Restore`] handles.
fn completed_at(snapshot: Frame, last: u64) -> io::Result<Frame> {
    let (_, checkpoint) = decode_snapshot(snapshot.data.clone())?;
    Ok(Frame { data: encode_snapshot(last.max(snapshot.index + 1), &checkpoint), ..snapshot })
}

/// Consumes the frames up to and including the first entry that `end` needs, and returns their replacement, if any.
fn fold_head(
    frames: &mut impl Iterator<Item = io::Result<Frame>>,
    end: &PartitionMachine,
) -> io::Result<Option<Vec<Frame>>> {
    let Some(first) = frames.next().transpose()? else { return Ok(None) };
    // Only applying an entry tells whether it is needed, and that cannot be undone. So `ahead` tries each entry first.
    let mut ahead = AppliedCopy::default();
    let mut folded = AppliedCopy::default();
    ahead.apply(first.clone())?;
    folded.apply(first)?;

    let mut needed = None;
    let mut leader_ts = 0;
    for frame in frames {
        let frame = frame?;
        ahead.apply(frame.clone())?;
        if !end.is_covered_by(&Mark::of(ahead.partition()?.state(), 0)) {
            needed = Some(frame);
            break;
        }
        if let Ok(header) = payload_of(&frame)?.header()
            && header.leader_ts != 0
        {
            leader_ts = header.leader_ts;
        }
        folded.apply(frame)?;
    }

    let machine = folded.partition()?;
    let Mark { index, term, .. } = Mark::of(machine.state(), leader_ts);
    let checkpoint = codec::encode(&machine.checkpoint(leader_ts, &mut Out::default()));
    // Retention needs the time of a checkpoint, and no replica could receive a larger one.
    if leader_ts == 0 || checkpoint.len() >= SNAPSHOT_BYTES_MAX {
        return Ok(None);
    }
    let data = encode_snapshot(end.state().applied_index, &checkpoint);
    Ok(Some(std::iter::once(Frame { is_snapshot: true, term, index, data }).chain(needed).collect()))
}

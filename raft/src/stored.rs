//! Reads what the disk holds of a Raft group, whether or not the group is open.
//! Invariant: nothing here writes, so it is safe on a data directory that must stay as it is.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use model::controller::recovery::{LogPosition, StoredReplica};
use model::controller::{Image, Snapshot};
use model::{GroupId, Out, ReplicaId};
use serde::de::DeserializeOwned;
use storage::{LogEntry, Reader, RowKind, codec};

use crate::log_store::failed;
use crate::machine::Machine;
use crate::recovery::AppliedRow;
use crate::settings::FRAME_BYTES;
use crate::snapshot::image_codec;
use crate::types::{Ballot, EntryPayload, Position, SMALL_BYTES_MAX, from_payload, invalid, log_id};
use crate::{Kind, owner, quarantine, recovery_record, snapshot};

/// The metadata at the end of the controller's log on this disk, including entries that may not be committed. A disk
/// without a controller replica has the empty image.
///
/// # Errors
/// The disk fails, or the log is damaged or has an entry that this build does not understand.
pub async fn stored_image(reader: &Reader) -> io::Result<Arc<Image>> {
    image_of(replay(reader, GroupId::CONTROLLER, Kind::Controller, u64::MAX).await?)
}

/// [`stored_image`] as the bytes of a snapshot, for another node.
///
/// # Errors
/// As [`stored_image`].
pub async fn stored_metadata(reader: &Reader) -> io::Result<Bytes> {
    let machine = replay(reader, GroupId::CONTROLLER, Kind::Controller, u64::MAX).await?;
    Ok(machine.encode_whole().unwrap_or_default())
}

/// The bytes of the controller's snapshot, in the format of the metadata's own storage level.
pub fn encode_metadata(metadata: &Snapshot) -> Bytes {
    image_codec::encode(metadata)
}

/// Reverses [`encode_metadata`].
///
/// # Errors
/// The bytes are not a snapshot that this build reads.
pub fn decode_metadata(bytes: &Bytes) -> io::Result<Arc<Image>> {
    image_of(Machine::decode_whole(Kind::Controller, bytes)?)
}

/// The metadata as far as this disk knows it to be committed.
pub(crate) async fn committed_image(reader: &Reader) -> io::Result<Arc<Image>> {
    let committed: Option<Position> = read_row(reader, GroupId::CONTROLLER, RowKind::Committed)?;
    let end = committed.map_or(0, |committed| committed.index + 1);
    image_of(replay(reader, GroupId::CONTROLLER, Kind::Controller, end).await?)
}

/// Whether this node has taken part in a recovery that has not finished.
///
/// # Errors
/// The disk fails.
pub async fn is_recovery_unfinished(reader: &Reader) -> io::Result<bool> {
    let record = reader.on_read_thread(recovery_record::read).await.map_err(|error| failed(&error))??;
    Ok(record.token.is_some())
}

/// Every replica on this disk. A replica with a damaged log is reported as quarantined and without entries.
///
/// # Errors
/// The disk fails.
pub async fn stored_replicas(reader: &Reader) -> io::Result<BTreeMap<GroupId, StoredReplica>> {
    let mut replicas = BTreeMap::new();
    for (group, id) in owner::all(reader)? {
        let is_quarantined = quarantine::read(reader, group).map_err(|error| failed(&error))?.is_some();
        let replica = match read_replica(reader, group, id).await {
            Ok(replica) => StoredReplica { is_quarantined, ..replica },
            Err(error) if is_quarantined || error.kind() == io::ErrorKind::InvalidData => {
                tracing::warn!(%group, %error, "cannot read the log of a replica");
                StoredReplica { id, is_quarantined: true, ..StoredReplica::default() }
            }
            Err(error) => return Err(error),
        };
        replicas.insert(group, replica);
    }
    Ok(replicas)
}

async fn read_replica(reader: &Reader, group: GroupId, id: ReplicaId) -> io::Result<StoredReplica> {
    let rows = reader.on_read_thread(move |reader| read_rows(reader, group, id)).await;
    let mut replica = rows.map_err(|error| failed(&error))??;

    // A membership takes effect as soon as it is in the log, so the entries after the applied one count too.
    let start = replica.last.map_or(0, |applied| applied.index + 1);
    let note = |entry: LogEntry| -> io::Result<()> {
        replica.last = Some(LogPosition { term: entry.term, index: entry.index });
        if let EntryPayload::Membership(membership) = from_payload(entry.payload)? {
            replica.voters.clone_from(membership.get_joint_config());
        }
        Ok(())
    };
    for_each_entry(reader, group, start..u64::MAX, note).await?;
    Ok(replica)
}

/// The replica as of its stored state: the applied rows of a partition, or else the snapshot. May block on the device.
fn read_rows(reader: &Reader, group: GroupId, id: ReplicaId) -> io::Result<StoredReplica> {
    let vote: Option<Ballot> = read_row(reader, group, RowKind::Vote)?;
    let mut replica = StoredReplica { id, term: vote.map_or(0, |vote| vote.term), ..StoredReplica::default() };

    // The whole snapshot is read, because a replica with damaged state must not be chosen to continue.
    if let Some(applied) = read_row::<AppliedRow>(reader, group, RowKind::Applied)? {
        replica.last = applied.last.map(|last| LogPosition { term: last.term, index: last.index });
        replica.voters = applied.members.members.voters;
    } else if let Some(stored) = snapshot::read(reader, group)? {
        replica.last = stored.meta.last_log_id.map(|last| LogPosition { term: last.leader_id.term, index: last.index });
        replica.voters.clone_from(stored.meta.last_membership.membership().get_joint_config());
    }
    Ok(replica)
}

fn read_row<T: DeserializeOwned>(reader: &Reader, group: GroupId, kind: RowKind) -> io::Result<Option<T>> {
    let row = reader.row(group, kind).map_err(|error| failed(&error))?;
    row.map(|bytes| codec::decode(&bytes, SMALL_BYTES_MAX).map_err(|error| invalid("row", error))).transpose()
}

fn image_of(machine: Machine) -> io::Result<Arc<Image>> {
    match machine {
        Machine::Controller(controller) => Ok(controller.image()),
        Machine::Partition(_) | Machine::Coordinator(_) => Err(invalid("snapshot", "expected the cluster's metadata")),
    }
}

/// The state of a controller or coordinator after its snapshot and its entries below the index `end`.
pub(crate) async fn replay(reader: &Reader, group: GroupId, kind: Kind, end: u64) -> io::Result<Machine> {
    let stored = reader.on_read_thread(move |reader| snapshot::read(reader, group)).await;
    let stored = stored.map_err(|error| failed(&error))??;
    let start = stored.as_ref().and_then(|stored| stored.meta.last_log_id).map_or(0, |last| last.index + 1);
    let mut machine = match stored {
        Some(stored) => Machine::decode_whole(kind, &stored.snapshot)?,
        None if kind == Kind::Coordinator => Machine::Coordinator(Box::default()),
        None => Machine::Controller(Box::default()),
    };

    let apply = |entry: LogEntry| {
        let LogEntry { index, term, payload } = entry;
        let leader_ts = payload.header().map_or(0, |header| header.leader_ts);
        let reply = machine.apply(log_id(term, index), leader_ts, &payload, &mut Out::default());
        reply.map(drop).map_err(|_| invalid("entry", format_args!("a newer Flotilla version wrote index {index}")))
    };
    for_each_entry(reader, group, start..end, apply).await?;
    Ok(machine)
}

/// Visits the entries at `indexes`, up to the end that the log has now.
async fn for_each_entry(
    reader: &Reader,
    group: GroupId,
    indexes: Range<u64>,
    mut visit: impl FnMut(LogEntry) -> io::Result<()>,
) -> io::Result<()> {
    let last = reader.last(group).map_err(|error| failed(&error))?;
    let end = last.map_or(0, |(index, _)| index + 1).min(indexes.end);

    let mut next = indexes.start;
    while next < end {
        let entries = reader.entries(group, next, end, FRAME_BYTES).await.map_err(|error| failed(&error))?;
        // An open group can purge or truncate its log during the read, so this is no sign of damage.
        if entries.first().is_none_or(|first| first.index != next) {
            return Err(io::Error::other(format!("the log of Raft group {group} no longer has entry {next}")));
        }
        next += entries.len() as u64;
        entries.into_iter().try_for_each(&mut visit)?;
    }
    Ok(())
}

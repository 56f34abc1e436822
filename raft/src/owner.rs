//! Records which replica owns a group's data on this disk: one row, written before any other data of that replica.
//! Invariants: an earlier replica's data is destroyed before a later replica opens; the earlier replica never opens
//! again.

use model::{GroupId, ReplicaId};
use storage::{Reader, Row, RowKind, Writer, codec};

use crate::log_store::{awaited, failed, unwatched};
use crate::types::{SMALL_BYTES_MAX, invalid};
use crate::{Error, recovery_record};

/// Decodes the replica id in a [`storage::RowKind::Local`] row. The simulation inspects disks with it.
///
/// # Errors
/// Not a replica id.
pub fn owner(row: &[u8]) -> Result<ReplicaId, storage::Error> {
    codec::decode(row, SMALL_BYTES_MAX)
}

fn decode(value: &[u8]) -> std::io::Result<ReplicaId> {
    owner(value).map_err(|error| invalid("replica id", error))
}

/// The replicas that have data on this disk. May block on the device.
pub(crate) fn all(reader: &Reader) -> std::io::Result<Vec<(GroupId, ReplicaId)>> {
    let rows = reader.every_row(RowKind::Local).map_err(|error| failed(&error))?;
    rows.into_iter().map(|(group, value)| Ok((group, decode(&value)?))).collect()
}

fn read(reader: &Reader, group: GroupId) -> std::io::Result<Option<ReplicaId>> {
    let row = reader.row(group, RowKind::Local).map_err(|error| failed(&error))?;
    row.map(|value| decode(&value)).transpose()
}

fn stopped(group: GroupId) -> impl Fn(std::io::Error) -> Error {
    move |error| Error::Stopped { group, reason: error.to_string() }
}

async fn wipe(writer: &Writer, reader: &Reader, group: GroupId) -> Result<(), Error> {
    let (done, wait) = awaited();
    writer.destroy(group, done);
    wait.await.map_err(stopped(group))?;
    reader.damage().forget(group);
    Ok(())
}

/// Destroys the group's data, unless it belongs to a later replica than `replica`, or a recovery has kept it.
pub(crate) async fn destroy(writer: &Writer, reader: &Reader, group: GroupId, replica: ReplicaId) -> Result<(), Error> {
    if recovery_record::read(reader).map_err(stopped(group))?.unknown.contains(&group) {
        return Ok(());
    }
    match read(reader, group).map_err(stopped(group))? {
        Some(owner) if owner.revision() > replica.revision() => Ok(()),
        Some(_) | None => wipe(writer, reader, group).await,
    }
}

/// Makes `replica` the owner, after destroying an earlier replica's data. Data without an owner row belongs to revision
/// 1.
pub(crate) async fn claim(writer: &Writer, reader: &Reader, group: GroupId, replica: ReplicaId) -> Result<(), Error> {
    match read(reader, group).map_err(stopped(group))? {
        Some(owner) if owner == replica => return Ok(()),
        Some(owner) if owner.revision() > replica.revision() => return Err(Error::Superseded { group, by: owner }),
        None if replica.revision() == 1 => {}
        Some(_) | None => wipe(writer, reader, group).await?,
    }
    let value = Some(codec::encode(&replica));
    writer.put(vec![Row { group, kind: RowKind::Local, suffix: bytes::Bytes::new(), value }], unwatched());
    Ok(())
}

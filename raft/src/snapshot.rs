//! Stores and builds snapshots. A controller or coordinator writes its whole state, and recovers from it. A partition's
//! snapshot is one of its checkpoints (`checkpoint`).
//! Invariant: head and data of a snapshot are written in one batch, so they always belong together.

pub(crate) mod checkpoint;
pub(crate) mod image_codec;
#[cfg(test)]
mod install_tests;
pub(crate) mod shard_codec;

use std::io;

use bytes::Bytes;
use model::GroupId;
use openraft::RaftSnapshotBuilder;
use serde::{Deserialize, Serialize};
use storage::{Reader, Row, RowKind, Writer, codec};
use tokio::sync::watch;

use crate::log_store::{awaited, failed};
use crate::types::{Position, SMALL_BYTES_MAX, SetMembers, Snapshot, SnapshotMeta, TypeConfig, invalid, snapshot_meta};

/// Suffixes of the two rows; the head sorts first.
const HEAD: Bytes = Bytes::new();
const DATA: Bytes = Bytes::from_static(b"data");

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Head {
    last: Option<Position>,
    members: SetMembers,
}

/// Where one group keeps its snapshot.
#[derive(Clone)]
pub(crate) struct Snapshots {
    pub(crate) group: GroupId,
    pub(crate) writer: Writer,
    pub(crate) reader: Reader,
    /// `Published::ended` waits until every clone of this sender is dropped.
    pub(crate) _writes: watch::Sender<()>,
}

/// The rows of a snapshot.
pub(crate) fn rows(group: GroupId, meta: &SnapshotMeta, data: Bytes) -> Vec<Row> {
    let head =
        Head { last: meta.last_log_id.as_ref().map(Position::from), members: SetMembers::from(&meta.last_membership) };
    let row = |suffix, value| Row { group, kind: RowKind::Snapshot, suffix, value: Some(value) };
    vec![row(HEAD, codec::encode(&head)), row(DATA, data)]
}

/// The last snapshot. May block on the device.
pub(crate) fn read(reader: &Reader, group: GroupId) -> io::Result<Option<Snapshot>> {
    let row = |suffix: &[u8]| reader.row_at(group, RowKind::Snapshot, suffix).map_err(|error| failed(&error));
    let (head, data) = loop {
        let Some(head) = row(&HEAD)? else { return Ok(None) };
        let data = row(&DATA)?.ok_or_else(|| invalid("snapshot", "no data"))?;
        // A newer snapshot may have been written between the two reads.
        if row(&HEAD)?.as_ref() == Some(&head) {
            break (head, data);
        }
    };
    let head: Head = codec::decode(&head, SMALL_BYTES_MAX).map_err(|error| invalid("snapshot head", error))?;
    let meta = snapshot_meta(head.last, &head.members)?;
    Ok(Some(Snapshot { meta, snapshot: data }))
}

/// What a snapshot is made of.
pub(crate) enum Source {
    /// A machine's encoded state, not yet written.
    New(SnapshotMeta, Bytes),
    /// The partition's checkpoint at `index`. `covered` is the applied index when the checkpoint was chosen.
    Checkpoint { index: u64, covered: u64 },
}

/// Makes a snapshot durable.
pub(crate) struct SnapshotBuilder {
    pub(crate) snapshots: Snapshots,
    pub(crate) source: Source,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = Bytes;

    /// Returns once the snapshot is durable, because openraft may then purge the log below it.
    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let Snapshots { group, writer, reader, .. } = &self.snapshots;
        let (done, wait) = awaited();
        let rows = match &self.source {
            Source::New(meta, data) => rows(*group, meta, data.clone()),
            // The checkpoint's rows were submitted earlier, with a sync. An empty put waits for them.
            Source::Checkpoint { .. } => Vec::new(),
        };
        writer.put(rows, done);
        wait.await?;
        match &self.source {
            Source::New(meta, data) => Ok(Snapshot { meta: meta.clone(), snapshot: data.clone() }),
            Source::Checkpoint { index, covered } => checkpoint::read(reader, *group, *index, *covered),
        }
    }
}

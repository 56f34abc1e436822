//! Stores why a replica is quarantined: its log is damaged, or has other bytes than the leader's under equal log ids.
//! A quarantined replica does not vote, serve or purge, even after a restart.
//! Invariant: only destroying the replica ends its quarantine.

use bytes::Bytes;
use model::GroupId;
use storage::{Reader, Row, RowKind, Writer};

use crate::log_store::unwatched;
use crate::wire::LogDigest;

/// Describes a digest mismatch for the operator.
pub(crate) fn describe_mismatch(here: LogDigest, leader: LogDigest) -> String {
    let LogDigest { index, digest } = here;
    format!(
        "the replica's log differs from the leader's at entry {index} or before (digest {digest:016x}, not {:016x})",
        leader.digest
    )
}

pub(crate) fn log(group: GroupId, verdict: &str) {
    tracing::error!(%group, verdict, "a replica is quarantined");
}

/// Logs the reason and queues its row.
pub(crate) fn store(writer: &Writer, group: GroupId, verdict: &str) {
    log(group, verdict);
    let value = Some(Bytes::copy_from_slice(verdict.as_bytes()));
    writer.put(vec![Row { group, kind: RowKind::Verdict, suffix: Bytes::new(), value }], unwatched());
}

/// The stored reason, if the replica is quarantined. May block on the device.
///
/// # Errors
/// The engine's error.
pub(crate) fn read(reader: &Reader, group: GroupId) -> Result<Option<String>, storage::Error> {
    let row = reader.row(group, RowKind::Verdict)?;
    Ok(row.map(|words| String::from_utf8_lossy(&words).into_owned()))
}

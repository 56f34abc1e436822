//! The bytes of the controller's snapshot. Version 2 is version 1 followed by the state of storage level 3.
//! Invariant: a cluster below level 3 writes version 1, which every build reads.

use bytes::Bytes;
use model::controller::Snapshot;
use model::controller::level3::Level3;
use storage::codec;

const WITH_LEVEL3: u8 = 2;

pub(crate) fn encode(snapshot: &Snapshot) -> Bytes {
    match &snapshot.level3 {
        None => codec::encode(snapshot),
        Some(level3) => codec::encode_version(WITH_LEVEL3, &(snapshot, level3)),
    }
}

pub(crate) fn decode(bytes: &[u8], limit: usize) -> Result<Snapshot, storage::Error> {
    if codec::version(bytes) == Some(codec::FIRST) {
        return codec::decode(bytes, limit);
    }
    let (snapshot, level3): (Snapshot, Level3) = codec::decode_version(WITH_LEVEL3, bytes, limit)?;
    Ok(Snapshot { level3: Some(level3), ..snapshot })
}

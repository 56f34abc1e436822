//! The bytes of a shard's snapshot. Version 2 appends the sections to version 1.
//! Invariant: only commands of storage level 5 fill a section, so every build in the cluster reads what is written.

use bytes::Bytes;
use model::coordinator::{CoordinatorMachine, Sections};
use model::named::Named;
use storage::codec;

const WITH_SECTIONS: u8 = 2;

pub(crate) fn encode(shard: &CoordinatorMachine) -> Bytes {
    match shard.sections() {
        Some(sections) => codec::encode_version(WITH_SECTIONS, &(shard, Named(sections))),
        None => codec::encode(shard),
    }
}

pub(crate) fn decode(bytes: &[u8], limit: usize) -> Result<CoordinatorMachine, storage::Error> {
    if codec::version(bytes) == Some(codec::FIRST) {
        return codec::decode(bytes, limit);
    }
    let (shard, Named(sections)): (CoordinatorMachine, Named<Sections>) =
        codec::decode_version(WITH_SECTIONS, bytes, limit)?;
    Ok(shard.with_sections(sections))
}

//! Applies a log entry to the replicated machine of its group, one of the three in `model`.
//! Invariant: an entry that this build does not understand is never skipped (`unknown`).
//! Must never panic on replicated bytes.

use std::io;

use bytes::Bytes;
use model::command::{Header, Payload, Tag};
use model::controller::ControllerMachine;
use model::coordinator::CoordinatorMachine;
use model::limits::ENTRY_BYTES_MAX;
use model::machine::DeadReason;
use model::partition::PartitionMachine;
use model::{At, Out, Reply};
use serde::de::DeserializeOwned;
use storage::codec;

use crate::Kind;
use crate::snapshot::{image_codec, shard_codec};
use crate::types::{LogId, invalid};
use crate::unknown::Unknown;

/// The snapshot of a controller or coordinator is decoded whatever its size, so that the node can always start.
const WHOLE_BYTES_MAX: usize = usize::MAX;

/// The replicated machine of a group.
#[derive(Debug)]
pub(crate) enum Machine {
    Partition(Box<PartitionMachine>),
    Controller(Box<ControllerMachine>),
    Coordinator(Box<CoordinatorMachine>),
}

impl Machine {
    /// Applies one entry. Entry 0 is the founding membership, which the machines ignore.
    ///
    /// # Errors
    /// This build does not understand the entry; the replica must stop.
    pub(crate) fn apply(
        &mut self,
        id: LogId,
        leader_ts: i64,
        payload: &Payload,
        out: &mut Out,
    ) -> Result<Reply, Unknown> {
        let at = At { index: id.index, term: id.leader_id.term, leader_ts };
        let reply = match self {
            Machine::Partition(_) if id.index == 0 => Reply::None,
            Machine::Partition(machine) => Reply::from(match payload.header() {
                Ok(header) if header.tag == Tag::CursorBatch => {
                    machine.apply_decoded(at, payload, decode(&header, payload).ok(), out)
                }
                Ok(header) if header.tag == Tag::StreamBatch => {
                    machine.apply_stream(at, payload, decode(&header, payload).ok(), out)
                }
                _ => machine.apply(at, payload, out),
            }),
            Machine::Controller(machine) => {
                command(payload, Tag::Controller, |command| Reply::Controller(machine.apply(at, command, out)))
            }
            Machine::Coordinator(machine) => {
                command(payload, Tag::Coordinator, |command| Reply::Coordinator(machine.apply(at, command)))
            }
        };
        match reply {
            Reply::Dead(reason) if reason.is_unknown() => Err(Unknown::new(id, payload, &reason)),
            reply => Ok(reply),
        }
    }

    /// The whole state of a controller or coordinator, for a snapshot, a backup or a digest. `None` for a partition,
    /// whose state includes its log.
    pub(crate) fn encode_whole(&self) -> Option<Bytes> {
        match self {
            Machine::Controller(machine) => Some(image_codec::encode(&machine.snapshot())),
            Machine::Coordinator(machine) => Some(shard_codec::encode(machine)),
            Machine::Partition(_) => None,
        }
    }

    /// Reverses [`Self::encode_whole`].
    pub(crate) fn decode_whole(kind: Kind, data: &Bytes) -> io::Result<Self> {
        let unreadable = |error| invalid("snapshot", error);
        if kind == Kind::Coordinator {
            return Ok(Machine::Coordinator(Box::new(shard_codec::decode(data, WHOLE_BYTES_MAX).map_err(unreadable)?)));
        }
        let image = image_codec::decode(data, WHOLE_BYTES_MAX).map_err(unreadable)?;
        Ok(Machine::Controller(Box::new(ControllerMachine::restore(image))))
    }
}

/// Applies the command that an entry of a controller or coordinator carries.
fn command<C: DeserializeOwned>(payload: &Payload, own: Tag, apply: impl FnOnce(C) -> Reply) -> Reply {
    match payload.header() {
        Ok(Header { tag: Tag::Blank | Tag::Membership, .. }) => Reply::None,
        Ok(header) if header.tag == own => decode(&header, payload).map_or_else(Reply::Dead, apply),
        Ok(header) => Reply::Dead(DeadReason::Foreign(header.tag as u8)),
        Err(error) => Reply::Dead(error.into()),
    }
}

/// Decodes the command in `payload`. Only version 0 exists; a new version of a tag's commands gets its arm here.
pub(crate) fn decode<C: DeserializeOwned>(header: &Header, payload: &Payload) -> Result<C, DeadReason> {
    match (header.version, payload.body.as_slice()) {
        (0, [body]) if body.len() > ENTRY_BYTES_MAX => Err(DeadReason::TooLarge),
        (0, [body]) => codec::decode(body, ENTRY_BYTES_MAX).map_err(|_| DeadReason::Body),
        (0, _) => Err(DeadReason::Body),
        (later, _) => Err(DeadReason::Header(format!("version {later}"))),
    }
}

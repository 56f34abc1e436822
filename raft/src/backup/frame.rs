//! The bytes of a copy, in transit and in its file: kind u8 | term u64 | index u64 | length u64 | data, big endian.
//! Invariant: stored backups hold these bytes, so a kind never changes its meaning.

use std::io::{self, BufRead, Read};

use bytes::{Buf, BufMut, Bytes};
use model::command::Payload;
use model::controller::Snapshot;
use model::coordinator::CoordinatorMachine;
use model::partition::{self, PartitionMachine};
use model::{At, Out};
use storage::codec;

use crate::snapshot::{checkpoint, image_codec, shard_codec};
use crate::types::invalid;

const HEAD_BYTES: usize = 25;
const ENTRY: u8 = 1;
const SNAPSHOT: u8 = 2;

/// One log entry, or the snapshot that stands for all entries up to `index`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    pub is_snapshot: bool,
    pub term: u64,
    pub index: u64,
    pub data: Bytes,
}

impl Frame {
    /// The whole copy of a partition without records, whose log goes on after `index`.
    pub fn of_empty_log(index: u64) -> Self {
        let term = 1;
        let mut machine = PartitionMachine::new();
        let mut out = Out::default();
        machine.apply(At { index, term, leader_ts: 0 }, &Payload::blank(0), &mut out);
        let data = checkpoint::encode_snapshot(index, &codec::encode(&machine.checkpoint(0, &mut out)));
        Self { is_snapshot: true, term, index, data }
    }

    /// The number of bytes that [`Self::write`] adds.
    pub fn encoded_bytes(&self) -> u64 {
        (HEAD_BYTES + self.data.len()) as u64
    }

    pub fn write(&self, out: &mut Vec<u8>) {
        out.put_u8(if self.is_snapshot { SNAPSHOT } else { ENTRY });
        out.put_u64(self.term);
        out.put_u64(self.index);
        out.put_u64(self.data.len() as u64);
        out.put_slice(&self.data);
    }

    /// The next frame; `None` at the end. Memory grows with the bytes present, whatever length is declared.
    ///
    /// # Errors
    /// The input fails, ends inside a frame, or holds an unknown kind.
    pub fn read(input: &mut impl BufRead) -> io::Result<Option<Self>> {
        if input.fill_buf()?.is_empty() {
            return Ok(None);
        }
        let mut head = [0; HEAD_BYTES];
        input.read_exact(&mut head)?;
        let mut head = &head[..];
        let is_snapshot = match head.get_u8() {
            ENTRY => false,
            SNAPSHOT => true,
            other => return Err(invalid("frame", format_args!("kind {other} is unknown"))),
        };
        let term = head.get_u64();
        let index = head.get_u64();
        let length = head.get_u64();
        let mut data = Vec::new();
        if input.take(length).read_to_end(&mut data)? as u64 != length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(Some(Self { is_snapshot, term, index, data: data.into() }))
    }

    /// A partition's digest after this entry, given the digest before it.
    ///
    /// # Errors
    /// The frame holds no entry.
    pub fn chained_to(&self, before: u64) -> io::Result<u64> {
        let payload = Payload::from_bytes(self.data.clone()).map_err(|error| invalid("entry", error))?;
        let at = At { index: self.index, term: self.term, leader_ts: 0 };
        Ok(partition::digest(before, at, payload.header().ok().as_ref(), &payload))
    }

    /// Decodes the controller's frame.
    ///
    /// # Errors
    /// The frame holds no image that this build reads.
    pub fn image(&self) -> io::Result<Snapshot> {
        image_codec::decode(&self.data, usize::MAX).map_err(|error| invalid("the cluster's metadata", error))
    }

    /// Decodes a shard's frame. Its copy has no other, since the node folds even unapplied entries into the snapshot.
    ///
    /// # Errors
    /// The frame is an entry, or holds no shard that this build reads.
    pub fn shard(&self) -> io::Result<CoordinatorMachine> {
        if !self.is_snapshot {
            return Err(invalid("backup", "unexpected log entry in the snapshot of a coordinator shard"));
        }
        shard_codec::decode(&self.data, usize::MAX).map_err(|error| invalid("snapshot", error))
    }

    #[must_use]
    pub fn with_image(self, image: &Snapshot) -> Self {
        Self { data: image_codec::encode(image), ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_unchanged_bytes_give_the_frame() {
        let frame = Frame { is_snapshot: true, term: 3, index: 4, data: Bytes::from_static(b"ab") };
        let mut bytes = Vec::new();
        frame.write(&mut bytes);
        assert_eq!(bytes, b"\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x02ab");
        let gives_frame = |mut bytes: &[u8]| Frame::read(&mut bytes).is_ok_and(|read| read.as_ref() == Some(&frame));
        for at in 0..bytes.len() {
            assert_eq!(Frame::read(&mut &bytes[..at]).is_err(), at > 0);
            for byte in 0..=u8::MAX {
                let mut changed = bytes.clone();
                changed[at] = byte;
                assert_eq!(gives_frame(&changed), changed == bytes);
            }
        }
    }
}

//! Reads the records of a partition's copy without a store: applies every entry, then goes back for the live batches.
//! Invariant: the batches are those that a fetch would get from the restored replica, in order of offset.
//! Holds the partition's machine and one entry, never the log.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, BufRead, Seek, SeekFrom};

use model::Out;
use model::command::{Payload, Tag};
use model::partition::{Checkpoint, PartitionMachine, ReadPosition, moved_batches};
use model::record::LiveBatch;
use storage::codec;

use super::frame::Frame;
use crate::machine::Machine;
use crate::snapshot::checkpoint;
use crate::types::{invalid, log_id};

/// A partition after some frames of its copy.
pub struct AppliedCopy(Machine);

impl Default for AppliedCopy {
    fn default() -> Self {
        Self(Machine::Partition(Box::default()))
    }
}

impl AppliedCopy {
    /// Returns the tag of an entry.
    ///
    /// # Errors
    /// The frame is not of a partition's log that this build reads.
    pub fn apply(&mut self, frame: Frame) -> io::Result<Option<Tag>> {
        if frame.is_snapshot {
            self.0 = Machine::Partition(Box::new(installed(frame)?));
            return Ok(None);
        }

        let payload = payload_of(&frame)?;
        let header = payload.header().map_err(|error| invalid("entry", error))?;
        let applied = self.0.apply(log_id(frame.term, frame.index), header.leader_ts, &payload, &mut Out::default());
        applied.map_err(|_| invalid("entry", format_args!("a newer Flotilla version wrote index {}", frame.index)))?;
        Ok(Some(header.tag))
    }

    pub(super) fn partition(&mut self) -> io::Result<&mut PartitionMachine> {
        match &mut self.0 {
            Machine::Partition(machine) => Ok(machine.as_mut()),
            _ => Err(invalid("backup", "expected partition data")),
        }
    }
}

/// The live batches of one copy.
pub struct Replay<R> {
    input: R,
    machine: Box<PartitionMachine>,
    /// Where the frames of relocations begin in the input, by index.
    relocations: BTreeMap<u64, u64>,
    /// The entry to read next; `None` at the end.
    place: Option<ReadPosition>,
    ready: VecDeque<LiveBatch>,
}

impl<R: BufRead + Seek> Replay<R> {
    /// Reads the whole input once.
    ///
    /// # Errors
    /// The input fails, or is not a partition's log that this build reads.
    pub fn new(mut input: R) -> io::Result<Self> {
        let mut applied = AppliedCopy::default();
        let mut relocations = BTreeMap::new();
        let mut position = 0;
        while let Some(frame) = Frame::read(&mut input)? {
            let begin = position;
            position += frame.encoded_bytes();
            let index = frame.index;
            if applied.apply(frame)? == Some(Tag::Relocate) {
                relocations.insert(index, begin);
            }
        }

        let Machine::Partition(machine) = applied.0 else { return Err(invalid("backup", "expected partition data")) };
        let mut replay = Self { input, machine, relocations, place: None, ready: VecDeque::new() };
        replay.go_to(replay.log_start())?;
        Ok(replay)
    }

    /// The partition after the copy's last entry.
    pub fn machine(&self) -> &PartitionMachine {
        &self.machine
    }

    pub fn log_start(&self) -> i64 {
        self.machine.log_start()
    }

    /// A batch may hold records that are deleted: below the log start, or removed from a stream.
    pub fn has(&self, offset: i64) -> bool {
        self.machine.stream().has(offset, self.machine.extent())
    }

    /// The next batch; `None` after the last.
    ///
    /// # Errors
    /// The input fails, or lacks an entry.
    pub fn next_batch(&mut self) -> io::Result<Option<LiveBatch>> {
        while self.ready.is_empty()
            && let Some(place) = self.place
        {
            let frame = self.entry(place.index)?;
            let payload = payload_of(&frame)?;
            if let Some(end) = place.end {
                self.ready.extend(moved_batches(&payload, place.offset..end));
                self.go_to(end)?;
            } else {
                let mut walk = self.machine.walk(frame.index, frame.term, place.offset, &payload);
                self.ready.extend(walk.by_ref());
                let next = ReadPosition { index: frame.index + 1, offset: walk.next_offset(), end: None };
                self.place = Some(next).filter(|next| next.offset < self.machine.next_offset());
            }
        }
        Ok(self.ready.pop_front())
    }

    /// Finds the entry with the record at `offset`, or with the next one.
    fn go_to(&mut self, offset: i64) -> io::Result<()> {
        self.place = self.machine.place(offset);
        let Some(place) = self.place else {
            if offset.max(self.machine.clean().end) < self.machine.next_offset() {
                return Err(invalid("backup", format_args!("the record at offset {offset} is missing")));
            }
            return Ok(());
        };

        // Original entries are read in one pass, so only the first of them is searched for.
        let position = self.relocations.get(&place.index).copied().unwrap_or(0);
        self.input.seek(SeekFrom::Start(position)).map(drop)
    }

    /// Reads on to the entry at `index`.
    fn entry(&mut self, index: u64) -> io::Result<Frame> {
        while let Some(frame) = Frame::read(&mut self.input)? {
            if frame.index == index && !frame.is_snapshot {
                return Ok(frame);
            }
        }
        Err(invalid("backup", format_args!("log entry {index} is missing")))
    }
}

pub(super) fn payload_of(frame: &Frame) -> io::Result<Payload> {
    Payload::from_bytes(frame.data.clone()).map_err(|error| invalid("entry", error))
}

fn installed(snapshot: Frame) -> io::Result<PartitionMachine> {
    let (covered, data) = checkpoint::decode_snapshot(snapshot.data)?;
    let checkpoint: Checkpoint = codec::decode(&data, codec::LIMIT_MAX).map_err(|error| invalid("snapshot", error))?;
    let machine = PartitionMachine::from_checkpoint(checkpoint, covered);
    machine.map_err(|id| invalid("snapshot", format_args!("invariant {} is violated", id.name())))
}

//! The metadata of queue messages and of transactions: the last part of an append entry of version 1 to 6.
//! Layout of each item, little endian: ordinal u16, fields u8, then those that `fields` names among priority u8,
//! not_before i64, expires_at i64, letter (group u32, queue u32, number u64, lowest u64) and once (until i64, key
//! u128); from version 2 on also id (kind u8, then ms u64 from kind 1 on and seq u64 in kind 2; in kind 3 a
//! `Condition` instead). From version 3 on, a trim (kind 4 and count u64, or 5 and an id) may precede kind 1 or 2,
//! and the step of a transaction may come last (see `write_step`).
//! In version 5, a placement (epoch u64, from i64) precedes the items.
//! In version 6, each item ends with what concerns its whole batch (see `write_whole_batch`).
//! Version 7 is an offset gap, which has no metadata.
//! Invariant: at most one item per batch, in batch order. Any malformed item makes the whole part invalid.

use bytes::{BufMut, Bytes, BytesMut};

use super::Once;
use super::ackset::{AckSet, CursorId, Fact, Times};
use crate::command::{Flags, Header, Payload, Tag};
use crate::ids::GroupId;
use crate::limits::{CURSOR_BYTES_PUBLISHED, CURSOR_MESSAGE_BYTES, CURSOR_SETTLE_MAX};
use crate::mirror::Placement;
use crate::stream::{Condition, Id, TrimStrategy, WantedId};
use crate::transaction::{Begin, End, Outcome, Step};

/// The version of an append entry whose last part is metadata.
const WITH_META: u16 = 1;
/// The version whose metadata may ask for ids.
const WITH_IDS: u16 = 2;
/// The version whose ids may name a trim or a TTL, and whose batches may begin or end a transaction.
const WITH_TRIMS: u16 = 3;
/// The version whose deduplication keys may be resend keys.
const WITH_RESEND_KEYS: u16 = 4;
/// The version of a placed append, whose batches bring their own offsets.
const PLACED: u16 = 5;
/// The version whose metadata may concern every record of a batch.
const WITH_WHOLE_BATCHES: u16 = 6;
/// The version of an offset gap, whose control batch spans more offsets than it has records.
const GAP: u16 = 7;
const PRIORITY: u8 = 1;
const NOT_BEFORE: u8 = 2;
const EXPIRES_AT: u8 = 4;
const LETTER: u8 = 8;
const ONCE: u8 = 16;
const SURPLUS: u8 = 32;
const ID: u8 = 64;
const TRANSACTION: u8 = 128;

/// The metadata of a batch. A published message is a batch of its own, so the priority, the times and `surplus` concern
/// only the first record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessageMeta {
    /// Which batch of the entry, from 0.
    pub ordinal: u16,
    /// Higher priorities are delivered first.
    pub priority: Option<u8>,
    /// The earliest time of delivery, ms since 1970.
    pub not_before: Option<i64>,
    /// In ms since 1970.
    pub expires_at: Option<i64>,
    /// Set if the message is a dead letter.
    pub letter: Option<DeadLetterMeta>,
    /// Set if the message is deduplicated.
    pub once: Option<Once>,
    /// The message overflows its queue, and is dead as soon as it is appended.
    pub surplus: bool,
    /// Set if the writer wants to learn the record's id, or chooses it.
    pub id: Option<WantedId>,
    /// Set if the batch begins or ends a Kafka transaction.
    pub transaction: Option<Step>,
    /// Set if a queue's TTL or length limit applies to a producer's batch. Needs level 8.
    pub whole_batch: Option<WholeBatch>,
}

/// What a queue's TTL and length limit mean for the records of a producer's batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WholeBatch {
    /// When every record expires, ms since 1970.
    pub expires_at: Option<i64>,
    /// How many records at the end of the batch overflow the queue, and are dead as soon as they are appended.
    pub surplus: u32,
}

impl WholeBatch {
    /// The memory that a batch of `records` takes in a cursor, in units of [`CURSOR_MESSAGE_BYTES`].
    pub(crate) fn room_needed(self, records: i32) -> usize {
        let timed = if self.expires_at.is_some() { Times::bytes_of_range(records.unsigned_abs() as usize) } else { 0 };
        timed.div_ceil(CURSOR_MESSAGE_BYTES) + self.surplus as usize
    }

    /// Whether `cursor` has memory for a batch of `records` after `pending` other messages. A batch may have any number
    /// of records, so it never gets the memory that is reserved for draining the queue.
    pub fn fits(self, records: i32, cursor: &AckSet, pending: usize) -> bool {
        let added = (pending + self.room_needed(records)).saturating_mul(CURSOR_MESSAGE_BYTES);
        self.surplus as usize <= CURSOR_SETTLE_MAX && cursor.bytes().saturating_add(added) <= CURSOR_BYTES_PUBLISHED
    }
}

/// The source of a dead letter, and the numbers of its `ackset::Sending`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeadLetterMeta {
    /// The queue in which the message died.
    pub source: CursorId,
    /// The source's number for this dead letter.
    pub number: u64,
    /// The lowest number that is still to be sent.
    pub lowest: u64,
}

/// The batches of an append entry, and their metadata.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Appended<'a> {
    pub(crate) batches: &'a [Bytes],
    pub(crate) metas: Vec<MessageMeta>,
    pub(crate) placement: Option<Placement>,
    pub(crate) is_gap: bool,
}

impl MessageMeta {
    pub fn condition(&self) -> Option<Condition> {
        match self.id {
            Some(WantedId::NextIf(condition)) => Some(condition),
            _ => None,
        }
    }

    /// Whether the message takes memory in a cursor.
    pub fn needs_room(&self) -> bool {
        self.surplus || self.fact(0).is_some()
    }

    /// The priority and times for the cursors, given the record's offset; `None` if the message has none.
    pub(crate) fn fact(&self, offset: i64) -> Option<Fact> {
        let MessageMeta { priority, not_before, expires_at, .. } = *self;
        let has_fact = priority.is_some() || not_before.is_some() || expires_at.is_some();
        has_fact.then_some(Fact { offset, priority, not_before, expires_at })
    }

    fn write(&self, version: u16, out: &mut BytesMut) {
        let field = |bit: u8, there: bool| if there { bit } else { 0 };
        let fields = field(PRIORITY, self.priority.is_some())
            | field(NOT_BEFORE, self.not_before.is_some())
            | field(EXPIRES_AT, self.expires_at.is_some())
            | field(LETTER, self.letter.is_some())
            | field(ONCE, self.once.is_some())
            | field(SURPLUS, self.surplus)
            | field(ID, self.id.is_some())
            | field(TRANSACTION, self.transaction.is_some());
        out.put_u16_le(self.ordinal);
        out.put_u8(fields);
        self.priority.into_iter().for_each(|priority| out.put_u8(priority));
        self.not_before.into_iter().for_each(|time| out.put_i64_le(time));
        self.expires_at.into_iter().for_each(|time| out.put_i64_le(time));
        if let Some(DeadLetterMeta { source, number, lowest }) = self.letter {
            out.put_u32_le(source.group.0);
            out.put_u32_le(source.queue);
            out.put_u64_le(number);
            out.put_u64_le(lowest);
        }
        if let Some(Once { until, key }) = self.once {
            out.put_i64_le(until);
            out.put_u128_le(key);
        }
        self.id.into_iter().for_each(|id| write_id(id, out));
        self.transaction.into_iter().for_each(|step| write_step(step, out));
        if version >= WITH_WHOLE_BATCHES {
            write_whole_batch(self.whole_batch, out);
        }
    }

    fn read(bytes: &mut &[u8], version: u16) -> Option<Self> {
        let ordinal = u16::from_le_bytes(take(bytes)?);
        let [fields] = take(bytes)?;
        let mut meta = MessageMeta { ordinal, surplus: fields & SURPLUS != 0, ..MessageMeta::default() };
        if fields & PRIORITY != 0 {
            let [priority] = take(bytes)?;
            meta.priority = Some(priority);
        }
        if fields & NOT_BEFORE != 0 {
            meta.not_before = Some(i64::from_le_bytes(take(bytes)?));
        }
        if fields & EXPIRES_AT != 0 {
            meta.expires_at = Some(i64::from_le_bytes(take(bytes)?));
        }
        if fields & LETTER != 0 {
            let group = GroupId(u32::from_le_bytes(take(bytes)?));
            let source = CursorId { group, queue: u32::from_le_bytes(take(bytes)?) };
            let (number, lowest) = (u64::from_le_bytes(take(bytes)?), u64::from_le_bytes(take(bytes)?));
            meta.letter = Some(DeadLetterMeta { source, number, lowest });
        }
        if fields & ONCE != 0 {
            let until = i64::from_le_bytes(take(bytes)?);
            meta.once = Some(Once { until, key: u128::from_le_bytes(take(bytes)?) });
        }
        if fields & ID != 0 {
            meta.id = Some(read_id(bytes)?);
        }
        if fields & TRANSACTION != 0 {
            meta.transaction = Some(read_step(bytes)?);
        }
        if version >= WITH_WHOLE_BATCHES {
            let [kind] = take(bytes)?;
            if kind != 0 {
                meta.whole_batch = Some(read_whole_batch(kind, bytes)?);
            }
        }
        Some(meta)
    }
}

fn write_id(id: WantedId, out: &mut BytesMut) {
    let mut put = |kind: u8, numbers: &[u64]| {
        out.put_u8(kind);
        numbers.iter().for_each(|number| out.put_u64_le(*number));
    };
    match id {
        WantedId::Next => put(0, &[]),
        WantedId::InMs(ms) => put(1, &[ms]),
        WantedId::Exactly(Id { ms, seq }) => put(2, &[ms, seq]),
        WantedId::NextIf(condition) => {
            put(3, &[]);
            condition.write(out);
        }
        WantedId::Trimming { keep, .. } => {
            match keep {
                TrimStrategy::Newest(count) => put(4, &[count]),
                TrimStrategy::From(Id { ms, seq }) => put(5, &[ms, seq]),
            }
            write_id(id.without_trim(), out);
        }
    }
}

fn read_id(bytes: &mut &[u8]) -> Option<WantedId> {
    let kind = take(bytes)?;
    let mut number = || take(bytes).map(u64::from_le_bytes);
    let keep = match kind {
        [0] => return Some(WantedId::Next),
        [1] => return Some(WantedId::InMs(number()?)),
        [2] => return Some(WantedId::Exactly(Id { ms: number()?, seq: number()? })),
        [3] => return Condition::read(bytes).map(WantedId::NextIf),
        [4] => TrimStrategy::Newest(number()?),
        [5] => TrimStrategy::From(Id { ms: number()?, seq: number()? }),
        _ => return None,
    };
    if matches!(bytes.first().copied(), Some(1 | 2)) { Some(read_id(bytes)?.with_trim(keep)) } else { None }
}

/// Kind u8 and number u64; then shard i32 and digest u128 for a begin (kind 0), or the next epoch i16 for an abort (1)
/// and a commit (2). All flags are taken, so a further field needs a further kind.
fn write_step(step: Step, out: &mut BytesMut) {
    match step {
        Step::Begin(Begin { number, shard, digest }) => {
            out.put_u8(0);
            out.put_u64_le(number);
            out.put_i32_le(shard);
            out.put_u128_le(digest);
        }
        Step::End(End { number, outcome, next_epoch }) => {
            out.put_u8(if outcome == Outcome::Abort { 1 } else { 2 });
            out.put_u64_le(number);
            out.put_i16_le(next_epoch);
        }
    }
}

fn read_step(bytes: &mut &[u8]) -> Option<Step> {
    let [kind] = take(bytes)?;
    let number = u64::from_le_bytes(take(bytes)?);
    let outcome = match kind {
        0 => {
            let shard = i32::from_le_bytes(take(bytes)?);
            return Some(Step::Begin(Begin { number, shard, digest: u128::from_le_bytes(take(bytes)?) }));
        }
        1 => Outcome::Abort,
        2 => Outcome::Commit,
        _ => return None,
    };
    Some(Step::End(End { number, outcome, next_epoch: i16::from_le_bytes(take(bytes)?) }))
}

/// Kind u8, which is 0 for none; then surplus u32 from kind 1 on, and expires_at i64 in kind 2.
fn write_whole_batch(whole_batch: Option<WholeBatch>, out: &mut BytesMut) {
    let Some(WholeBatch { expires_at, surplus }) = whole_batch else { return out.put_u8(0) };
    out.put_u8(if expires_at.is_some() { 2 } else { 1 });
    out.put_u32_le(surplus);
    expires_at.into_iter().for_each(|time| out.put_i64_le(time));
}

fn read_whole_batch(kind: u8, bytes: &mut &[u8]) -> Option<WholeBatch> {
    let surplus = u32::from_le_bytes(take(bytes)?);
    let expires_at = match kind {
        1 => None,
        2 => Some(i64::from_le_bytes(take(bytes)?)),
        _ => return None,
    };
    Some(WholeBatch { expires_at, surplus })
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}

/// Decodes the metadata of an entry with `batches` batches; `None` if it is malformed.
fn read_all(mut bytes: &[u8], version: u16, batches: usize) -> Option<Vec<MessageMeta>> {
    let mut metas: Vec<MessageMeta> = Vec::with_capacity(batches.min(bytes.len()));
    while !bytes.is_empty() {
        let meta = MessageMeta::read(&mut bytes, version)?;
        let in_order = metas.last().is_none_or(|last| last.ordinal < meta.ordinal);
        if !in_order || meta.ordinal as usize >= batches {
            return None;
        }
        metas.push(meta);
    }
    Some(metas)
}

fn version_of(metas: &[MessageMeta]) -> u16 {
    let needed = metas.iter().map(|meta| match meta.id {
        _ if meta.whole_batch.is_some() => WITH_WHOLE_BATCHES,
        _ if meta.once.is_some_and(Once::is_for_resend) => WITH_RESEND_KEYS,
        _ if meta.transaction.is_some() => WITH_TRIMS,
        None => WITH_META,
        Some(WantedId::Trimming { .. } | WantedId::NextIf(Condition { ttl: Some(_), .. })) => WITH_TRIMS,
        Some(_) => WITH_IDS,
    });
    needed.max().unwrap_or(WITH_META)
}

impl Payload {
    /// An entry of batches of which some have metadata. `metas` is in batch order, with at most one item per
    /// batch. It takes one part, so there must be fewer batches than [`crate::limits::BATCHES_PER_ENTRY_MAX`].
    pub fn append_queue(leader_ts: i64, flags: Flags, mut batches: Vec<Bytes>, metas: &[MessageMeta]) -> Self {
        debug_assert!(metas.is_sorted_by(|a, b| a.ordinal < b.ordinal), "{metas:?}");
        let version = version_of(metas);
        let mut part = BytesMut::new();
        metas.iter().for_each(|meta| meta.write(version, &mut part));
        batches.push(part.freeze());
        Self::encode_version(Tag::Append, version, flags, leader_ts, batches)
    }

    /// Like [`Self::append_queue`], for the batches that a migration has copied.
    pub fn append_placed(leader_ts: i64, placement: Placement, mut batches: Vec<Bytes>, metas: &[MessageMeta]) -> Self {
        let mut part = BytesMut::new();
        part.put_u64_le(placement.epoch);
        part.put_i64_le(placement.from);
        metas.iter().for_each(|meta| meta.write(PLACED, &mut part));
        batches.push(part.freeze());
        Self::encode_version(Tag::Append, PLACED, Flags::default(), leader_ts, batches)
    }

    /// An entry that skips the offsets that the control batch `marker` spans. It has no time, so that all
    /// machines of a restore write the same entry. Needs level 8.
    pub fn offset_gap(marker: Bytes) -> Self {
        Self::encode_version(Tag::Append, GAP, Flags::default(), 0, vec![marker])
    }

    /// Decodes an append entry, given its own header; `None` if the entry is malformed or of another tag or version.
    pub(crate) fn appended(&self, header: &Header) -> Option<Appended<'_>> {
        match (header.tag, header.version) {
            (Tag::Append, 0 | GAP) => Some(Appended {
                batches: &self.body,
                metas: Vec::new(),
                placement: None,
                is_gap: header.version == GAP,
            }),
            (Tag::Append, WITH_META..=WITH_RESEND_KEYS | WITH_WHOLE_BATCHES) => {
                let (metas, batches) = self.body.split_last()?;
                let metas = read_all(metas, header.version, batches.len());
                let metas = metas.filter(|metas| version_of(metas) <= header.version)?;
                Some(Appended { batches, metas, placement: None, is_gap: false })
            }
            (Tag::Append, PLACED) => {
                let (last, batches) = self.body.split_last()?;
                let mut rest = &last[..];
                let epoch = u64::from_le_bytes(take(&mut rest)?);
                let from = i64::from_le_bytes(take(&mut rest)?);
                let metas = read_all(rest, PLACED, batches.len())?;
                Some(Appended { batches, metas, placement: Some(Placement { epoch, from }), is_gap: false })
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn letter() -> DeadLetterMeta {
        DeadLetterMeta { source: CursorId { group: GroupId(1030), queue: 7 }, number: 9, lowest: 8 }
    }

    fn payload(batches: usize, metas: &[MessageMeta]) -> Payload {
        Payload::append_queue(5, Flags::AMQP, vec![Bytes::from_static(b"batch"); batches], metas)
    }

    fn notes_of(payload: &Payload) -> Option<Vec<MessageMeta>> {
        payload.appended(&payload.header().unwrap()).map(|appended| appended.metas)
    }

    #[test]
    fn golden_notes() {
        let all = MessageMeta {
            ordinal: 1,
            priority: Some(3),
            not_before: Some(258),
            expires_at: Some(-1),
            letter: Some(letter()),
            once: Some(Once { until: 259, key: 1 << 127 | 2 }),
            surplus: true,
            id: None,
            transaction: None,
            whole_batch: None,
        };
        let payload = payload(2, &[all]);
        let want = "0100 3f 03 0201000000000000 ffffffffffffffff 06040000 07000000 0900000000000000 0800000000000000 \
                    0301000000000000 02000000000000000000000000000080";
        let hex: String = payload.body[2].iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, want.replace(' ', ""));
        assert_eq!(payload.header().unwrap().version, 1);
        assert_eq!(notes_of(&payload), Some(vec![all]));
    }

    #[test]
    fn golden_notes_of_whole_batches() {
        let whole = |ordinal, expires_at, surplus| MessageMeta {
            ordinal,
            whole_batch: Some(WholeBatch { expires_at, surplus }),
            ..MessageMeta::default()
        };
        let metas =
            [MessageMeta { priority: Some(3), ..MessageMeta::default() }, whole(1, None, 5), whole(2, Some(258), 0)];
        let payload = payload(3, &metas);
        let want = "0000 01 03 00 0100 00 01 05000000 0200 00 02 00000000 0201000000000000";
        let hex: String = payload.body[3].iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, want.replace(' ', ""));
        assert_eq!(payload.header().unwrap().version, 6);
        assert_eq!(notes_of(&payload), Some(metas.to_vec()));
    }

    #[test]
    fn an_append_without_notes_is_all_batches() {
        let plain = Payload::append(5, vec![Bytes::from_static(b"batch"); 2]);
        let appended = plain.appended(&plain.header().unwrap()).unwrap();
        assert_eq!((appended.batches.len(), appended.metas.len()), (2, 0));
        assert_eq!(payload(0, &[]).appended(&payload(0, &[]).header().unwrap()).map(|a| a.batches.len()), Some(0));
        assert_eq!(notes_of(&Payload::encode_version(Tag::Append, WITH_META, Flags::AMQP, 0, vec![])), None);
        assert_eq!(notes_of(&Payload::blank(0)), None);
    }

    #[test]
    fn notes_that_are_none_are_rejected() {
        let with = |bytes: &[u8]| {
            let body = vec![Bytes::from_static(b"batch"), Bytes::copy_from_slice(bytes)];
            notes_of(&Payload::encode_version(Tag::Append, WITH_META, Flags::AMQP, 0, body))
        };
        assert_eq!(with(&[0, 0, PRIORITY, 4]).map(|metas| metas[0].priority), Some(Some(4)));
        assert_eq!(with(&[0, 0, PRIORITY]), None, "cut");
        assert_eq!(with(&[0, 0, PRIORITY, 4, 0]), None, "longer");
        assert_eq!(with(&[0, 0, TRANSACTION, 1, 9, 0, 0, 0, 0, 0, 0, 0, 4, 0]), None, "an end in version 1");
        assert_eq!(with(&[0, 0, ID, 0]), None, "a field of a later version");
        assert_eq!(with(&[1, 0, 0]), None, "of a batch that is not there");
        assert_eq!(with(&[0, 0, 0, 0, 0, 0]), None, "two of one batch");
    }

    proptest! {
        #![proptest_config(crate::testing::config())]

        #[test]
        fn noise_is_rejected_or_comes_back_the_same(bytes in proptest::collection::vec(any::<u8>(), 0..60)) {
            for version in [WITH_RESEND_KEYS, WITH_WHOLE_BATCHES] {
                let Some(metas) = read_all(&bytes, version, 1 << 16) else { continue };
                let mut again = BytesMut::new();
                metas.iter().for_each(|meta| meta.write(version, &mut again));
                prop_assert_eq!(&again[..], &bytes[..]);
            }
        }
    }
}

//! What a writer asks of a stream besides storing its record, and the bytes of that in an entry's metadata.
//! Layout, little endian: fields u8, replaces u8, then those that `fields` names among key u128, next i64, once u128,
//! of_key (next i64, checked i64), and from version 3 of the entry on ttl (kind u8, then ms i64 in kind 0).

use bytes::{Buf, BufMut, BytesMut};
use serde::{Deserialize, Serialize};

use super::Ttl;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "SentCondition", into = "SentCondition")]
pub struct Condition {
    /// A digest of the record's key, since apply decodes no record. The index notes the record under it.
    pub key: Option<u128>,
    pub replaces: Replaces,
    /// The offset that the record must get.
    pub expected_offset: Option<i64>,
    /// The deduplication key that the stream's last record must have.
    pub expected_last_message_id: Option<u128>,
    pub of_key: Option<KeyEnd>,
    /// Needs storage level 5, and a stream with rules.
    pub ttl: Option<Ttl>,
}

/// A condition between nodes. Its fields are released, so the TTL travels in a further variant of one of them.
#[derive(Serialize, Deserialize)]
struct SentCondition {
    key: Option<u128>,
    replaces: SentReplaces,
    next: Option<i64>,
    once: Option<u128>,
    of_key: Option<KeyEnd>,
}

#[derive(Serialize, Deserialize)]
enum SentReplaces {
    Nothing,
    Key,
    All,
    WithTtl(Replaces, Ttl),
}

/// The earlier records that go when the record is appended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Replaces {
    #[default]
    Nothing,
    Key,
    All,
}

/// Where the records of the key must end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyEnd {
    /// The offset after the key's last record; 0 if the key must have none.
    pub next: i64,
    /// The writer has read the log, and found this true of the records below this offset.
    pub checked: i64,
}

/// Why a stream rejects a record for its rules, or for its writer's condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum UnmetCondition {
    #[error("the record is a duplicate of the record at offset {0}")]
    Duplicate(i64),
    /// With the offset after the last record of the stream, or of the key.
    #[error("wrong last sequence: {0}")]
    Unexpected(i64),
    #[error("the last record does not have the expected message id")]
    #[serde(rename = "UnexpectedOnce")]
    WrongLastMessageId,
    /// The index does not reach back to what the writer has checked.
    #[error("cannot check the write condition: the last record of the key is unknown")]
    Unchecked,
    #[error("maximum messages exceeded")]
    MessagesMax,
    #[error("maximum bytes exceeded")]
    BytesMax,
    #[error("maximum messages per subject exceeded")]
    PerKeyMax,
    #[error("the stream has reached its memory limit for keys: purge unused keys")]
    KeysMax,
    #[error("only NATS clients can write to a stream that keeps messages by subject")]
    NeedsKey,
    #[error("the stream is sealed")]
    Sealed,
    #[error("the stream has expired, and is being deleted")]
    Expired,
    #[error("the topic or stream is read-only during a migration: see `flotilla migrate status`")]
    Mirrored,
}

impl From<Condition> for SentCondition {
    fn from(condition: Condition) -> Self {
        let Condition { key, replaces, expected_offset: next, expected_last_message_id: once, of_key, ttl } = condition;
        let replaces = match (replaces, ttl) {
            (Replaces::Nothing, None) => SentReplaces::Nothing,
            (Replaces::Key, None) => SentReplaces::Key,
            (Replaces::All, None) => SentReplaces::All,
            (replaces, Some(ttl)) => SentReplaces::WithTtl(replaces, ttl),
        };
        Self { key, replaces, next, once, of_key }
    }
}

impl From<SentCondition> for Condition {
    fn from(sent: SentCondition) -> Self {
        let SentCondition { key, replaces, next, once, of_key } = sent;
        let (replaces, ttl) = match replaces {
            SentReplaces::Nothing => (Replaces::Nothing, None),
            SentReplaces::Key => (Replaces::Key, None),
            SentReplaces::All => (Replaces::All, None),
            SentReplaces::WithTtl(replaces, ttl) => (replaces, Some(ttl)),
        };
        Self { key, replaces, expected_offset: next, expected_last_message_id: once, of_key, ttl }
    }
}

impl Condition {
    /// Returns a condition that never holds. An append with it only reports whether the record is a duplicate.
    pub fn unsatisfiable(self) -> Self {
        Self { expected_offset: Some(-1), ..self }
    }

    pub(crate) fn write(&self, out: &mut BytesMut) {
        let fields = [
            self.key.is_some(),
            self.expected_offset.is_some(),
            self.expected_last_message_id.is_some(),
            self.of_key.is_some(),
            self.ttl.is_some(),
        ];
        out.put_u8(fields.into_iter().enumerate().map(|(bit, is_there)| u8::from(is_there) << bit).sum());
        out.put_u8(self.replaces as u8);
        self.key.into_iter().for_each(|key| out.put_u128_le(key));
        self.expected_offset.into_iter().for_each(|next| out.put_i64_le(next));
        self.expected_last_message_id.into_iter().for_each(|once| out.put_u128_le(once));
        if let Some(KeyEnd { next, checked }) = self.of_key {
            out.put_i64_le(next);
            out.put_i64_le(checked);
        }
        match self.ttl {
            Some(Ttl::Ms(ms)) => {
                out.put_u8(0);
                out.put_i64_le(ms);
            }
            Some(Ttl::Never) => out.put_u8(1),
            Some(Ttl::Keep) => out.put_u8(2),
            None => {}
        }
    }

    pub(crate) fn read(bytes: &mut &[u8]) -> Option<Self> {
        let fields = bytes.try_get_u8().ok().filter(|fields| *fields < 32)?;
        let has = |bit: u8| fields >> bit & 1 == 1;
        let replaces = *[Replaces::Nothing, Replaces::Key, Replaces::All].get(usize::from(bytes.try_get_u8().ok()?))?;

        let mut condition = Condition { replaces, ..Condition::default() };
        if has(0) {
            condition.key = Some(bytes.try_get_u128_le().ok()?);
        }
        if has(1) {
            condition.expected_offset = Some(bytes.try_get_i64_le().ok()?);
        }
        if has(2) {
            condition.expected_last_message_id = Some(bytes.try_get_u128_le().ok()?);
        }
        if has(3) {
            condition.of_key =
                Some(KeyEnd { next: bytes.try_get_i64_le().ok()?, checked: bytes.try_get_i64_le().ok()? });
        }
        if has(4) {
            condition.ttl = Some(match bytes.try_get_u8().ok()? {
                0 => Ttl::Ms(bytes.try_get_i64_le().ok()?),
                1 => Ttl::Never,
                2 => Ttl::Keep,
                _ => return None,
            });
        }
        Some(condition)
    }
}

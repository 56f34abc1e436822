//! Sets, reads and conditionally deletes Redis strings (SET, GET, GETDEL).
//!
//! Invariants: the state machine checks the condition of every write when it applies the write. Each write carries a
//! random deduplication key, so a resend gets the result of the first attempt or no result. No write replaces a stream.
use bytes::Bytes;
use futures::future::BoxFuture;
use model::limits::{STRING_KEY_BYTES_MAX, STRING_VALUE_BYTES_MAX};
use model::stream::{Condition, IdRejection, KeyEnd, StreamRejection, Ttl, UnmetCondition, WantedId};
use node_cluster::access::{Caller, Permit, Read, Write};
use node_delivery::{FoundKey, NewEntry, StreamError, StreamHandle, digest};

use super::{ATTEMPTS_MAX, Keys};
use crate::queues::KeyError;

/// The condition that a string's current value must meet for a change to be made, such as NX or XX of SET.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueTest<'a> {
    Always,
    Absent,
    Present,
    Equal(&'a [u8]),
    /// The string must have a different value, or not exist.
    Unequal(&'a [u8]),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NewString<'a> {
    pub key: &'a str,
    pub value: &'a [u8],
    pub test: ValueTest<'a>,
    /// The string's time to live. A TTL of zero or less deletes the string instead of setting it.
    pub ttl: Option<Ttl>,
    pub wants_previous: bool,
}

#[derive(Debug)]
pub struct SetOutcome {
    pub is_set: bool,
    /// The value before the command, if the string existed and `wants_previous` was set (SET with GET).
    pub previous: Option<Bytes>,
}

/// A queued write, which resolves to true if the string was set and to false if its condition did not hold.
type Setting = BoxFuture<'static, Result<bool, KeyError>>;

impl ValueTest<'_> {
    pub(super) fn holds(self, value: Option<&[u8]>) -> bool {
        match self {
            Self::Always => true,
            Self::Absent => value.is_none(),
            Self::Present => value.is_some(),
            Self::Equal(wanted) => value == Some(wanted),
            Self::Unequal(unwanted) => value != Some(unwanted),
        }
    }
}

impl NewString<'_> {
    fn reads_value(&self) -> bool {
        self.wants_previous || matches!(self.test, ValueTest::Equal(_) | ValueTest::Unequal(_))
    }

    fn has_expired(&self) -> bool {
        matches!(self.ttl, Some(Ttl::Ms(..=0)))
    }
}

impl Keys {
    pub async fn get_string(&self, caller: &Caller, key: &str) -> Result<Option<Bytes>, KeyError> {
        self.authorize_key(caller, Read, key)?;
        Ok(self.read_string(key).await?.map(|found| found.value))
    }

    /// Deletes a string if it passes `test` (GETDEL). Returns the deleted value, or `None` if nothing was deleted.
    pub async fn take_string(
        &self,
        caller: &Caller,
        key: &str,
        test: ValueTest<'_>,
    ) -> Result<Option<Bytes>, KeyError> {
        self.authorize_key(caller, Write, key)?;
        self.authorize_key(caller, Read, key)?;
        let found = self.read_string(key).await?;
        Ok(self.delete_found(key, found, test).await?.map(|deleted| deleted.value))
    }

    /// Starts a SET that needs no prior read. The write is queued before this method returns, so pipelined writes keep
    /// their order and share commits. Returns `None` if the write needs a read, or if the log of strings does not exist
    /// yet; the caller must then use `set_string`.
    pub fn begin_set(&self, caller: &Caller, new: &NewString<'_>) -> Result<Option<Setting>, KeyError> {
        self.authorize_key(caller, Write, new.key)?;
        if new.reads_value() {
            self.authorize_key(caller, Read, new.key)?;
        }
        if new.key.len() > STRING_KEY_BYTES_MAX || new.value.len() > STRING_VALUE_BYTES_MAX {
            return Err(KeyError::TooLong);
        }

        let key_end = match new.test {
            _ if new.wants_previous || new.has_expired() || self.is_redis_stream(new.key) => return Ok(None),
            ValueTest::Always => None,
            ValueTest::Absent => Some(0),
            ValueTest::Present | ValueTest::Equal(_) | ValueTest::Unequal(_) => return Ok(None),
        };
        self.queues.streams().strings_log().map(|log| self.append_string(caller, log, new, key_end)).transpose()
    }

    pub async fn set_string(&self, caller: &Caller, new: &NewString<'_>) -> Result<SetOutcome, KeyError> {
        if let Some(setting) = self.begin_set(caller, new)? {
            return Ok(SetOutcome { is_set: setting.await?, previous: None });
        }

        for _ in 0..ATTEMPTS_MAX {
            let found = self.find_string(new.key, new.reads_value()).await?;
            if found.is_none() && self.is_redis_stream(new.key) {
                // SET NX only reports that the key is taken. Any other SET would read or replace the stream.
                let is_only_taken = new.test == ValueTest::Absent && !new.wants_previous;
                return if is_only_taken {
                    Ok(SetOutcome { is_set: false, previous: None })
                } else {
                    Err(KeyError::WrongType)
                };
            }

            let is_set = new.test.holds(found.as_ref().map(|found| &found.value[..]));
            if !is_set || Box::pin(self.replace_string(caller, new, found.as_ref())).await? {
                let previous = found.filter(|_| new.wants_previous).map(|found| found.value);
                return Ok(SetOutcome { is_set, previous });
            }
        }
        Err(KeyError::Contended)
    }

    /// Reads a string with its value. Fails with `WrongType` if there is no such string and the key is a stream.
    async fn read_string(&self, key: &str) -> Result<Option<FoundKey>, KeyError> {
        match self.find_string(key, true).await? {
            None if self.is_redis_stream(key) => Err(KeyError::WrongType),
            found => Ok(found),
        }
    }

    /// Replaces the record `found` with `new`; `None` means that the key must not exist. Returns false if the key has
    /// changed since it was read.
    async fn replace_string(
        &self,
        caller: &Caller,
        new: &NewString<'_>,
        found: Option<&FoundKey>,
    ) -> Result<bool, KeyError> {
        if new.has_expired() {
            let Some(found) = found else { return Ok(true) };
            return Ok(self.streams.erase_found(found).await?);
        }
        let log = self.queues.streams().ensure_strings_log().await?;
        let setting = self.append_string(caller, log, new, Some(found.map_or(0, |found| found.offset + 1)))?;
        setting.await
    }

    /// Queues the append that sets a string. `key_end` is its condition: the offset after the record that the key must
    /// currently have, 0 if the key must not exist, or `None` for an unconditional write.
    fn append_string(
        &self,
        caller: &Caller,
        log: StreamHandle,
        new: &NewString<'_>,
        key_end: Option<i64>,
    ) -> Result<Setting, KeyError> {
        let condition = Condition {
            key: Some(digest(&[new.key.as_bytes()])),
            of_key: key_end.map(|next| KeyEnd { next, checked: 0 }),
            ttl: new.ttl,
            ..Condition::default()
        };
        let drawn: [u8; 16] = rand::random();
        let once = [&drawn[..]];
        let entry = NewEntry {
            writer: caller,
            key: Some(new.key.as_bytes()),
            value: Some(new.value),
            headers: &[],
            id: WantedId::NextIf(condition),
            once: Some(&once[..]),
        };
        let appended = self.streams.append(&Permit::node(log), &entry)?;
        Ok(Box::pin(async move { appended.await.map_or_else(is_set_despite, |_| Ok(true)) }))
    }
}

/// Interprets the error of a string's append. Returns true for a duplicate, because an earlier attempt has set the
/// string, and false if the append's condition did not hold.
fn is_set_despite(error: StreamError) -> Result<bool, KeyError> {
    use UnmetCondition::{BytesMax, Duplicate, KeysMax, Unexpected};
    match error {
        StreamError::Refused(StreamRejection::Id(IdRejection::Unmet(Duplicate(_)))) => Ok(true),
        StreamError::Refused(StreamRejection::Id(IdRejection::Unmet(Unexpected(_)))) => Ok(false),
        StreamError::Refused(StreamRejection::Id(IdRejection::Unmet(KeysMax | BytesMax) | IdRejection::StreamFull)) => {
            Err(KeyError::Full)
        }
        other => Err(other.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_resend_has_won_and_a_full_log_is_no_lost_race() {
        let after = |unmet| is_set_despite(StreamRejection::Id(IdRejection::Unmet(unmet)).into());
        assert_eq!(after(UnmetCondition::Duplicate(7)), Ok(true));
        assert_eq!(after(UnmetCondition::Unexpected(8)), Ok(false));
        assert_eq!(
            [UnmetCondition::KeysMax, UnmetCondition::BytesMax].map(after),
            [Err(KeyError::Full), Err(KeyError::Full)]
        );
        assert!(matches!(after(UnmetCondition::Sealed), Err(KeyError::Stream(_))));
    }
}

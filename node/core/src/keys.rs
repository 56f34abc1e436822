//! The keys of Redis' clients. A key is a stream if the image has one of its name, and else it may be a string, which
//! has the rights of a topic of its name. Invariants: what is asked of a stream never waits for the strings' log; a
//! change of a string names the record that it has read, and reads again only if it has surely not been made.
mod deadlines;
mod listing;
mod values;

use futures::future::try_join_all;
use model::controller::security::{Operation, Resource};
use model::controller::topology::DEFAULT_VHOST;

pub use self::deadlines::ExpireIf;
pub use self::listing::KeyPage;
pub use self::values::{NewString, SetOutcome, ValueTest};
use crate::access::{Access, Action, Caller, Describe, Forbidden, Permit, Write};
use crate::delivery::{FoundKey, StreamError, StreamGateway, StreamHandle};
use crate::queues::{KeyError, Queues};

/// How often a change reads its key, while other clients' changes come between.
const ATTEMPTS_MAX: usize = 256;
/// The strings that one command deletes at once.
const DELETED_AT_ONCE: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyType {
    Stream,
    String,
}

fn resource(key: &str) -> Resource<'_> {
    Resource::topic(key).in_vhost(DEFAULT_VHOST)
}

/// Serves the Redis commands on strings, and those on keys of any type; cheap to clone.
#[derive(Clone)]
pub struct Keys {
    access: Access,
    queues: Queues,
    streams: StreamGateway,
}

impl Keys {
    pub(crate) fn new(queues: Queues, access: Access) -> Self {
        let streams = queues.delivery().streams().clone();
        Self { access, queues, streams }
    }

    /// The types of those keys that exist, in no order.
    pub async fn key_types(&self, caller: &Caller, keys: &[&str]) -> Result<Vec<KeyType>, KeyError> {
        let mut types = Vec::new();
        let mut others = Vec::new();
        for key in keys {
            match self.queues.stream_for(caller, Describe, key)? {
                Some(_) => types.push(KeyType::Stream),
                None => others.push(*key),
            }
        }
        let strings = self.find_strings(&others, false).await?.iter().flatten().count();
        types.resize(types.len() + strings, KeyType::String);
        Ok(types)
    }

    /// Refuses a command for streams if none of its keys is a stream, and one is a string on which the caller has the
    /// command's right.
    pub async fn refuse_strings(&self, caller: &Caller, right: Operation, mut keys: Vec<&str>) -> Result<(), KeyError> {
        if self.queues.strings_log().is_none() || keys.iter().any(|key| self.is_log(key)) {
            return Ok(());
        }
        keys.retain(|key| self.access.may(caller, right, &resource(key)));
        let found = self.find_strings(&keys, false).await?;
        if found.iter().any(Option::is_some) { Err(KeyError::WrongType) } else { Ok(()) }
    }

    /// As [`Queues::stream_for`], for a command that changes strings too. So the right to write is enough for a key
    /// that is no stream.
    pub fn stream_to_change<A: Action>(
        &self,
        caller: &Caller,
        action: A,
        key: &str,
    ) -> Result<Option<Permit<A, StreamHandle>>, KeyError> {
        if self.is_log(key) {
            return self.queues.stream_for(caller, action, key);
        }

        // While the cluster watches, a caller with neither right is listed: for `write` if the key may be a string.
        let has = |operation| self.access.has_rights(caller, operation, &resource(key));
        let may_write = self.access.may(caller, Operation::Write, &resource(key));
        if may_write && (has(Operation::Write) || (self.queues.strings_log().is_some() && !has(A::OPERATION))) {
            self.authorize_key(caller, Write, key)?;
            return Ok(None);
        }
        self.queues.stream_for(caller, action, key)
    }

    /// Deletes the strings among keys that [`Self::stream_to_change`] has passed, and returns their number. A missing
    /// right spares them all.
    pub async fn delete_strings(&self, caller: &Caller, mut keys: Vec<&str>) -> Result<usize, KeyError> {
        keys.sort_unstable();
        keys.dedup();
        let all = self.find_strings(&keys, false).await?;
        let mut strings = Vec::new();
        for (key, found) in keys.into_iter().zip(all) {
            if found.is_some() {
                self.authorize_key(caller, Write, key)?;
                strings.push((key, found));
            }
        }

        let mut count = 0;
        for some in strings.chunks_mut(DELETED_AT_ONCE) {
            let mut deletions = Vec::new();
            for (key, found) in some {
                deletions.push(self.delete_found(key, found.take(), ValueTest::Always));
            }
            count += try_join_all(deletions).await?.iter().flatten().count();
        }
        Ok(count)
    }

    /// Deletes a string that passes the test, and returns its last record.
    async fn delete_found(
        &self,
        key: &str,
        mut found: Option<FoundKey>,
        test: ValueTest<'_>,
    ) -> Result<Option<FoundKey>, KeyError> {
        for _ in 0..ATTEMPTS_MAX {
            let Some(string) = found.filter(|string| test.holds(Some(&string.value[..]))) else { return Ok(None) };
            if let Some(is_deleted) = self.streams.erase_found(&string).await? {
                return Ok(is_deleted.then_some(string));
            }
            found = self.find_string(key, test != ValueTest::Always).await?;
        }
        Err(KeyError::Contended)
    }

    /// Whether the key names a stream, a queue or a topic.
    fn is_log(&self, key: &str) -> bool {
        !matches!(self.queues.stream(key), Ok(None))
    }

    fn authorize_key(&self, caller: &Caller, action: impl Action, key: &str) -> Result<(), Forbidden> {
        self.access.authorize(caller, action, resource(key)).map(drop)
    }

    async fn find_string(&self, key: &str, with_value: bool) -> Result<Option<FoundKey>, StreamError> {
        Ok(self.find_strings(&[key], with_value).await?.pop().flatten())
    }

    /// One result for each key, or none at all in a cluster without strings.
    async fn find_strings(&self, keys: &[&str], with_values: bool) -> Result<Vec<Option<FoundKey>>, StreamError> {
        let Some(log) = self.queues.strings_log() else { return Ok(Vec::new()) };
        Box::pin(self.streams.find_keys(&log, keys, with_values)).await
    }
}

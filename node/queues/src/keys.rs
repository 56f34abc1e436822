//! The Redis key space: commands on strings, and commands such as DEL and EXPIRE that accept keys of any type.
//!
//! A key is a stream if the metadata image has a Redis stream of that name. Otherwise the key may be a string, which is
//! authorized like a topic of the same name. All strings are records in one hidden log that keeps one record per key
//! (ADR 030). No protocol can find that log by name.
//!
//! A *foreign* log, which another protocol owns, is not a key: only the stream commands reach it, and a string can have
//! its name. Without such a string, DEL and EXPIRE fail, so that a client does not believe that the log is deleted.
//!
//! # Flow
//! `values.rs` sets and reads strings, `deadlines.rs` handles TTLs, and `listing.rs` lists and flushes strings. SET and
//! SET NX are a single conditional append. Any other change of a key is a compare-and-swap: it reads the key from a
//! leader that a quorum has confirmed, and then names the record that it has read
//! (`node/delivery/src/stream/gateway/keyed.rs`).
//! If another client changed the key in between, the change starts again. `opening.rs` finds or creates the stream of
//! XADD and MKSTREAM.
//!
//! # Failover
//! This module keeps no state, and the stream gateway resends requests to the new leader. A change starts again with a
//! new read only if it has certainly not been applied, so it never takes effect twice. A command on a stream never
//! waits for the log of strings, and thus does not depend on that log's leader.
mod deadlines;
mod listing;
mod opening;
mod values;

use futures::future::try_join_all;
use model::controller::Image;
use model::controller::security::{Operation, Permission, Resource};
use model::controller::topology::{DEFAULT_VHOST, LogOperation};
use node_cluster::access::{Access, Action, Caller, Delete, Describe, Forbidden, Guarded, Permit, Write};
use node_delivery::{FoundKey, StreamError, StreamGateway, StreamHandle};

pub use self::deadlines::ExpireIf;
pub use self::listing::KeyPage;
pub use self::values::{NewString, SetOutcome, ValueTest};
use crate::queues::{KeyError, Queues};

/// How many times a change reads its key and loses the race with other clients before it fails with `Contended`.
const ATTEMPTS_MAX: usize = 256;
/// The maximum number of strings that one command deletes concurrently.
const DELETED_AT_ONCE: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyType {
    Stream,
    String,
}

/// The key of a string, for authorization. An ACL for the streams of `/` covers the string even if a topic or a queue
/// has the same name.
struct StringKey<'a>(&'a str);

impl Guarded for StringKey<'_> {
    fn permissions<'a>(&'a self, operation: Operation, _: &'a Image) -> Vec<Permission<'a>> {
        vec![operation.on(Resource::topic(self.0).in_vhost(DEFAULT_VHOST))]
    }

    fn names_log(&self) -> bool {
        false
    }
}

/// Serves the Redis commands on strings, and those on keys of any type; cheap to clone.
#[derive(Clone)]
pub struct Keys {
    access: Access,
    queues: Queues,
    streams: StreamGateway,
}

impl Keys {
    pub fn new(queues: Queues, access: Access) -> Self {
        let streams = queues.delivery().streams().clone();
        Self { access, queues, streams }
    }

    /// Returns the type of each key that exists (TYPE, EXISTS). The order is unrelated to the order of `keys`.
    pub async fn key_types(&self, caller: &Caller, keys: &[&str]) -> Result<Vec<KeyType>, KeyError> {
        let mut types = Vec::new();
        let mut others = Vec::new();
        for key in keys {
            match self.find_stream(caller, Describe, key)? {
                Some(_) => types.push(KeyType::Stream),
                None => others.push(*key),
            }
        }
        let strings = self.find_strings(&others, false).await?.iter().flatten().count();
        types.resize(types.len() + strings, KeyType::String);
        Ok(types)
    }

    /// Rejects a stream command with `WrongType` if none of its keys names a log and at least one is a string. Only
    /// strings on which the caller has `operation` count, so the error does not reveal other strings.
    pub async fn reject_strings(
        &self,
        caller: &Caller,
        operation: Operation,
        mut keys: Vec<&str>,
    ) -> Result<(), KeyError> {
        if self.queues.streams().strings_log().is_none() || keys.iter().any(|key| self.is_log(key)) {
            return Ok(());
        }
        keys.retain(|key| self.access.may(caller, operation, &StringKey(key)));
        let found = self.find_strings(&keys, false).await?;
        if found.iter().any(Option::is_some) { Err(KeyError::WrongType) } else { Ok(()) }
    }

    /// Resolves and authorizes the key of a command that changes either a stream or a string (DEL, EXPIRE). Returns
    /// `None` if the key is not a Redis stream; in that case the permission to write is accepted in place of `action`.
    pub fn stream_to_change<A: Action>(
        &self,
        caller: &Caller,
        action: A,
        key: &str,
    ) -> Result<Option<Permit<A, StreamHandle>>, KeyError> {
        if let Some(stream) = self.queues.streams().redis_stream(key) {
            return Ok(Some(self.access.authorize(caller, action, stream)?));
        }

        // In the authorization mode `Watch`, a caller with neither permission is served, and the missing permission is
        // listed. That permission should be `write` if the key may be a string.
        let has = |operation| self.access.has_permissions(caller, operation, &StringKey(key));
        let may_write = self.access.may(caller, Operation::Write, &StringKey(key));
        if may_write && (has(Operation::Write) || (self.queues.streams().strings_log().is_some() && !has(A::OPERATION)))
        {
            self.authorize_key(caller, Write, key)?;
        } else {
            self.authorize_key(caller, action, key)?;
        }
        Ok(None)
    }

    /// Deletes the strings among `keys` (DEL), and returns how many were deleted. The keys must have passed
    /// `stream_to_change`. If the caller may not write one of the strings, or if a key names only a foreign log, none
    /// is deleted.
    pub async fn delete_strings(&self, caller: &Caller, mut keys: Vec<&str>) -> Result<usize, KeyError> {
        keys.sort_unstable();
        keys.dedup();
        let all = self.find_strings(&keys, false).await?;
        let mut strings = Vec::new();
        for (key, found) in keys.into_iter().zip(all) {
            if found.is_some() {
                self.authorize_key(caller, Write, key)?;
                strings.push((key, found));
            } else {
                self.reject_foreign_log(caller, key, LogOperation::RedisDelete)?;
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

    /// Deletes the string `found` if it passes `test`, and reads the key again whenever another change comes first.
    /// Returns the deleted record, or `None` if the string is absent or fails the test.
    async fn delete_found(
        &self,
        key: &str,
        mut found: Option<FoundKey>,
        test: ValueTest<'_>,
    ) -> Result<Option<FoundKey>, KeyError> {
        for _ in 0..ATTEMPTS_MAX {
            let Some(string) = found.filter(|string| test.holds(Some(&string.value[..]))) else { return Ok(None) };
            if self.streams.erase_found(&string).await? {
                return Ok(Some(string));
            }
            found = self.find_string(key, test != ValueTest::Always).await?;
        }
        Err(KeyError::Contended)
    }

    /// Returns the Redis stream that `key` names. Checks the permission even if there is none, because the key may be
    /// a string.
    fn find_stream<A: Action>(
        &self,
        caller: &Caller,
        action: A,
        key: &str,
    ) -> Result<Option<Permit<A, StreamHandle>>, Forbidden> {
        match self.queues.streams().redis_stream(key) {
            Some(stream) => self.access.authorize(caller, action, stream).map(Some),
            None => self.authorize_key(caller, action, key).map(|()| None),
        }
    }

    /// Rejects the deletion or the expiration of a key that does not exist, if a foreign log has its name.
    fn reject_foreign_log(&self, caller: &Caller, key: &str, operation: LogOperation) -> Result<(), KeyError> {
        if self.is_log(key)
            && let Some(log) = self.queues.streams().stream_for(caller, Delete, key)?
        {
            self.streams.check_kind(&log, operation)?;
        }
        Ok(())
    }

    fn is_redis_stream(&self, key: &str) -> bool {
        self.queues.streams().redis_stream(key).is_some()
    }

    /// Whether the key names a stream, a queue or a topic.
    fn is_log(&self, key: &str) -> bool {
        !matches!(self.queues.streams().get(key), Ok(None))
    }

    fn authorize_key(&self, caller: &Caller, action: impl Action, key: &str) -> Result<(), Forbidden> {
        self.access.authorize(caller, action, StringKey(key)).map(drop)
    }

    async fn find_string(&self, key: &str, with_value: bool) -> Result<Option<FoundKey>, StreamError> {
        Ok(self.find_strings(&[key], with_value).await?.pop().flatten())
    }

    /// Looks up strings without authorization. Returns an element for each key.
    async fn find_strings(&self, keys: &[&str], with_values: bool) -> Result<Vec<Option<FoundKey>>, StreamError> {
        let Some(log) = self.queues.streams().strings_log() else { return Ok(keys.iter().map(|_| None).collect()) };
        Box::pin(self.streams.find_keys(&log, keys, with_values)).await
    }
}

//! Reads and changes the TTL of a Redis key, which may be a string or a stream (TTL, EXPIRE, PERSIST).
//!
//! Invariant: a renewal names the deadline against which its conditions were checked, and fails if that deadline has
//! changed.
use model::controller::topology::LogOperation;
use node_cluster::access::{Caller, Delete, Describe, Permit, Write};
use node_delivery::{Lifetime, StreamHandle};

use super::{ATTEMPTS_MAX, Keys};
use crate::queues::KeyError;

/// The options NX, XX, GT and LT of EXPIRE, in the order of the fields. Every condition that is set must hold. A key
/// without a TTL counts as expiring later than any deadline.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExpireIf {
    pub has_none: bool,
    pub has_one: bool,
    pub is_later: bool,
    pub is_sooner: bool,
}

impl ExpireIf {
    /// Returns whether `ttl_ms` may replace the lifetime `seen`. Compares durations rather than points in time, because
    /// the clocks of the gateway and the leader may differ.
    fn holds(self, seen: Lifetime, ttl_ms: Option<i64>) -> bool {
        let new_ms = ttl_ms.unwrap_or(i64::MAX);
        match seen.left_ms {
            None => !self.has_one && !self.is_later,
            Some(left_ms) => {
                !self.has_none && (!self.is_later || new_ms > left_ms) && (!self.is_sooner || new_ms < left_ms)
            }
        }
    }
}

impl Keys {
    /// Returns how long a key has left to live (TTL), or `None` if the key does not exist.
    pub async fn key_lifetime(&self, caller: &Caller, key: &str) -> Result<Option<Lifetime>, KeyError> {
        let stream = self.find_stream(caller, Describe, key)?;
        Ok(match stream {
            Some(stream) => Some(self.streams.stream_lifetime(&stream).await?),
            None => self.find_string(key, false).await?.map(|found| found.lifetime),
        })
    }

    /// Sets the TTL of a key (EXPIRE), or removes the TTL if `ttl_ms` is `None` (PERSIST). A TTL of zero or less
    /// deletes the key. Returns false if the key does not exist or a condition does not hold.
    pub async fn expire_key(
        &self,
        caller: &Caller,
        key: &str,
        ttl_ms: Option<i64>,
        conditions: ExpireIf,
    ) -> Result<bool, KeyError> {
        // PERSIST on a stream without a TTL changes nothing, so `Describe` is enough here. `expire_stream` requires
        // `Delete` before it makes a change.
        let stream = match ttl_ms {
            Some(_) => self.stream_to_change(caller, Delete, key)?.map(Permit::into_inner),
            None => self.stream_to_change(caller, Describe, key)?.map(Permit::into_inner),
        };

        for _ in 0..ATTEMPTS_MAX {
            let outcome = match &stream {
                Some(stream) => Box::pin(self.expire_stream(caller, stream, ttl_ms, conditions)).await?,
                None => Box::pin(self.expire_string(caller, key, ttl_ms, conditions)).await?,
            };
            if let Some(is_changed) = outcome {
                return Ok(is_changed);
            }
        }
        Err(KeyError::Contended)
    }

    /// Makes one attempt to change a stream's TTL. Returns whether the stream was changed, or `None` if another change
    /// came first and the caller should try again.
    async fn expire_stream(
        &self,
        caller: &Caller,
        stream: &StreamHandle,
        ttl_ms: Option<i64>,
        conditions: ExpireIf,
    ) -> Result<Option<bool>, KeyError> {
        let seen = self.streams.stream_lifetime(&Permit::node(stream.clone())).await?;
        if !conditions.holds(seen, ttl_ms) {
            return Ok(Some(false));
        }

        let stream = self.access.authorize(caller, Delete, stream.clone())?;
        if matches!(ttl_ms, Some(..=0)) {
            self.queues.streams().delete(caller, &stream).await?;
            self.access.note_change(caller, format_args!("EXPIRE {} 0", stream.name()));
            return Ok(Some(true));
        }

        let is_renewed = self.streams.renew_stream(&stream, seen, ttl_ms).await?;
        // The eventual expiry has no caller, so the audit log records the caller that first sets a TTL. Renewals are
        // not recorded, because they would flood the audit log.
        if let Some(ttl_ms) = ttl_ms.filter(|_| is_renewed && seen.at_ms.is_none()) {
            self.access.note_change(caller, format_args!("PEXPIRE {} {ttl_ms}", stream.name()));
        }
        Ok(is_renewed.then_some(true))
    }

    /// Makes one attempt to change a string's TTL. Returns whether the string was changed, or `None` if another change
    /// came first and the caller should try again.
    async fn expire_string(
        &self,
        caller: &Caller,
        key: &str,
        ttl_ms: Option<i64>,
        conditions: ExpireIf,
    ) -> Result<Option<bool>, KeyError> {
        let Some(found) = self.find_string(key, false).await? else {
            if ttl_ms.is_some() {
                self.reject_foreign_log(caller, key, LogOperation::RedisExpire)?;
            }
            return Ok(Some(false));
        };
        self.authorize_key(caller, Write, key)?;
        Ok(match ttl_ms {
            _ if !conditions.holds(found.lifetime, ttl_ms) => Some(false),
            Some(..=0) => self.streams.erase_found(&found).await?.then_some(true),
            _ => self.streams.renew_found(&found, ttl_ms).await?.then_some(true),
        })
    }
}

//! The gateway's side of a log with one record for each key: finds records, and changes those that it has found.
//! Invariant: a change names its record, so no repetition reaches a later record of the key.
use bytes::Bytes;
use model::stream::{Expiring, Id, Position, Renewal};

use super::{LOOKUPS_MAX, StreamError, StreamGateway, unexpected};
use crate::delivery::address::digest;
use crate::delivery::{Lifetime, StreamHandle};
use crate::rpc::queues::Request;
use crate::rpc::streams::{Call, KeyedRecord, Outcome};

/// A key's record, as a confirmed leader has had it.
pub struct FoundKey {
    log: StreamHandle,
    pub offset: i64,
    pub lifetime: Lifetime,
    /// Empty unless it was asked for.
    pub value: Bytes,
}

/// The methods are for a room that has taken the permit, and has found the log at storage level 5.
impl StreamGateway {
    /// The record of each key, in their order.
    pub(crate) async fn find_keys(
        &self,
        log: &StreamHandle,
        keys: &[&str],
        with_values: bool,
    ) -> Result<Vec<Option<FoundKey>>, StreamError> {
        let mut found = Vec::with_capacity(keys.len());
        for some in keys.chunks(LOOKUPS_MAX) {
            let keys: Vec<u128> = some.iter().map(|key| digest(&[key.as_bytes()])).collect();
            let (outcome, values) = self.call(log, Call::Keyed { keys, with_values }).await?;
            let Outcome::Keyed(records) = outcome else { return Err(unexpected(&outcome)) };

            let mut values = values.into_iter();
            for record in records.0 {
                found.push(record.map(|KeyedRecord { offset, lifetime }| FoundKey {
                    log: log.clone(),
                    offset,
                    lifetime,
                    value: values.next().unwrap_or_default(),
                }));
            }
        }
        Ok(found)
    }

    /// Removes the record. The result is that of [`Self::change_found`].
    pub(crate) async fn erase_found(&self, found: &FoundKey) -> Result<Option<bool>, StreamError> {
        // No client sees the ids of such a log.
        self.change_found(found, Call::Erase(vec![Position { offset: found.offset, id: Id::ZERO }])).await
    }

    /// Gives the record a TTL, or with `None` takes it away. The result is that of [`Self::change_found`].
    pub(crate) async fn renew_found(&self, found: &FoundKey, ttl_ms: Option<i64>) -> Result<Option<bool>, StreamError> {
        let of = Expiring::Record(found.offset);
        let renewal = Renewal { of, seen: found.lifetime.generation, token: rand::random(), ttl_ms };
        self.change_found(found, Call::Renew(renewal)).await
    }

    /// `None` if another change came first: the caller reads the key again. `Some(false)` if a repeated call has found
    /// nothing to do. Its first attempt may have done it, so the key's next record must be left alone.
    async fn change_found(&self, found: &FoundKey, call: Call) -> Result<Option<bool>, StreamError> {
        let mut attempts = 0;
        match self.request_counting(&found.log, Request::Stream(call), Vec::new(), &mut attempts).await?.0 {
            Outcome::Changed(0) if attempts == 1 => Ok(None),
            Outcome::Changed(count) => Ok(Some(count > 0)),
            other => Err(unexpected(&other)),
        }
    }
}

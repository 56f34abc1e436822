//! Reads and changes the TTL of a whole Redis stream from the gateway (TTL, EXPIRE, PERSIST).
//!
//! Invariant: a renewal names the generation of the deadline that its caller has read, so a delayed or retried renewal
//! never replaces a newer deadline.
use std::sync::Arc;
use std::time::Duration;

use model::controller::topology::{LogOperation, Queue};
use model::stream::{Expiring, IdRejection, Renewal, StreamRejection, UnmetCondition};
use node_cluster::access::{Delete, Describe, Permit};
use node_peer::rpc::log_requests::streams::{ReadLifetime, RenewLifetime};
use tokio::time::timeout;

use super::{StreamError, StreamGateway};
use crate::queue::gateway::METADATA_TIMEOUT;
use crate::{Lifetime, StreamHandle};

/// How long a report for operators waits for the leader to return a stream's TTL.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

impl StreamGateway {
    /// Returns how long the stream has left to live. A log that cannot have a TTL lives forever, and an expired stream
    /// fails with `StreamError::Deleted`.
    pub async fn stream_lifetime(&self, stream: &Permit<Describe, StreamHandle>) -> Result<Lifetime, StreamError> {
        if self.check_expirable(stream).is_err() {
            return Ok(Lifetime::default());
        }
        self.call(stream, ReadLifetime { log: stream.group(), of: Expiring::Log }).await?.ok_or(StreamError::Deleted)
    }

    /// Returns a stream's remaining TTL in milliseconds, for reports. Returns `None` if the stream has no TTL, or if
    /// the request fails or exceeds `REPORT_TIMEOUT`.
    #[doc(hidden)]
    pub async fn ttl_of(&self, queue: &Queue) -> Option<i64> {
        let stream = Permit::node(StreamHandle::from_queue(Arc::new(queue.clone())));
        timeout(REPORT_TIMEOUT, self.stream_lifetime(&stream)).await.ok()?.ok()?.left_ms
    }

    /// Sets the stream's TTL, or removes the TTL if `ttl_ms` is `None`. Returns false and changes nothing if the
    /// deadline has changed since `seen` was read; the caller should then read the lifetime again.
    pub async fn renew_stream(
        &self,
        stream: &Permit<Delete, StreamHandle>,
        seen: Lifetime,
        ttl_ms: Option<i64>,
    ) -> Result<bool, StreamError> {
        self.check_expirable(stream)?;
        let renewal = Renewal { of: Expiring::Log, seen: seen.generation, token: rand::random(), ttl_ms };
        Ok(self.call(stream, RenewLifetime { log: stream.group(), renewal }).await? > 0)
    }

    /// Checks that the kind of log allows a TTL on this stream.
    fn check_expirable(&self, stream: &StreamHandle) -> Result<(), StreamError> {
        self.check_kind(stream, LogOperation::RedisExpire)
    }

    /// Converts a leader's rejection into an error. An expired stream is reported as deleted, after waiting for the
    /// deletion to reach the local metadata image, so that the client can reuse the name at once.
    pub(super) async fn error_for(&self, stream: &StreamHandle, rejection: StreamRejection) -> StreamError {
        if rejection != StreamRejection::Id(IdRejection::Unmet(UnmetCondition::Expired)) {
            return rejection.into();
        }
        self.context().is_deleted_within(stream.queue(), METADATA_TIMEOUT).await;
        StreamError::Deleted
    }
}

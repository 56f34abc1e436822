//! The gateway's side of deadlines: reads and renews that of a whole Redis stream.
//! Invariant: a renewal names the generation that its caller has read, so it replaces no later deadline.
use std::sync::Arc;
use std::time::Duration;

use model::controller::topology::{LogOperation, Queue};
use model::level::Level;
use model::stream::{Expiring, IdRefusal, Renewal, StreamRefusal, UnmetCondition};
use tokio::time::timeout;

use super::{StreamError, StreamGateway, unexpected};
use crate::access::{Delete, Describe, Permit};
use crate::delivery::queue::gateway::METADATA_TIMEOUT;
use crate::delivery::{Lifetime, StreamHandle};
use crate::rpc::streams::{Call, Outcome};

/// How long a report for operators waits for the leader.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

impl StreamGateway {
    /// A log that cannot have a deadline lives for ever. An expired one is [`StreamError::Deleted`].
    pub async fn stream_lifetime(&self, stream: &Permit<Describe, StreamHandle>) -> Result<Lifetime, StreamError> {
        if self.check_expirable(stream).is_err() {
            return Ok(Lifetime::default());
        }
        match self.call(stream, Call::Lifetime(Expiring::Log)).await?.0 {
            Outcome::Lifetime(lifetime) => lifetime.0.ok_or(StreamError::Deleted),
            other => Err(unexpected(&other)),
        }
    }

    /// The ms that a stream has left, if its leader says so in time.
    pub(crate) async fn ttl_of(&self, queue: &Queue) -> Option<i64> {
        let stream = Permit::node(StreamHandle::from_queue(Arc::new(queue.clone())));
        timeout(REPORT_TIMEOUT, self.stream_lifetime(&stream)).await.ok()?.ok()?.left_ms
    }

    /// Gives the stream a TTL, or with `None` takes it away. Returns false, and changes nothing, if its deadline is no
    /// longer the one that was `seen`: read it again.
    pub async fn renew_stream(
        &self,
        stream: &Permit<Delete, StreamHandle>,
        seen: Lifetime,
        ttl_ms: Option<i64>,
    ) -> Result<bool, StreamError> {
        self.check_expirable(stream)?;
        let renewal = Renewal { of: Expiring::Log, seen: seen.generation, token: rand::random(), ttl_ms };
        Ok(self.change(stream, Call::Renew(renewal)).await? > 0)
    }

    /// Refuses a log that cannot have a deadline, for its kind or for the cluster's storage level.
    pub fn check_expirable(&self, stream: &StreamHandle) -> Result<(), StreamError> {
        self.check_kind(stream, LogOperation::RedisExpire)?;
        Ok(self.context().image.borrow().require(Level::V5)?)
    }

    /// An expired log counts as deleted. Its caller waits for the deletion, so that it finds the name free afterwards.
    pub(super) async fn error_for(&self, stream: &StreamHandle, refusal: StreamRefusal) -> StreamError {
        if refusal != StreamRefusal::Id(IdRefusal::Unmet(UnmetCondition::Expired)) {
            return refusal.into();
        }
        self.context().is_deleted_within(stream.queue(), METADATA_TIMEOUT).await;
        StreamError::Deleted
    }
}

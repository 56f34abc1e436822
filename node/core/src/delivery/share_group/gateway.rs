//! The entries for a share group's cursor. Invariant: an acknowledgement, an acquisition and a dismissal are made once,
//! and only if this node leads the log, since the next leader recalls all that the consumers hold.
use std::sync::Arc;

use futures::TryFutureExt;
use futures::future::{BoxFuture, join, ready};
use model::level::Level;
use model::named::Named;
use model::stream::{Acknowledgement, CursorRef, Rules};

use super::leader::ShareGroupLeader;
use crate::access::{Permit, Read};
use crate::delivery::components::LogRegistry;
use crate::delivery::stream::gateway::{StreamError, StreamGateway};
use crate::delivery::{AcquireRequest, Acquired, CursorStart, NamedCursor};
use crate::rpc::streams::{CallError, CursorCall};

/// The two results of [`ShareGroupGateway::acknowledge_and_acquire`]. `Unavailable` says that this node does not
/// lead the log, or that the outcome is unknown; `NoCursor` that the cursor is missing; `Exists` that it is
/// no share group's.
#[derive(Debug)]
pub struct ShareOutcome {
    /// A success is committed.
    pub acknowledged: Result<(), StreamError>,
    pub acquired: Result<Acquired, StreamError>,
}

/// Passes the requests of this node's share consumers to the logs that this node leads.
#[derive(Clone)]
pub struct ShareGroupGateway {
    streams: StreamGateway,
    registry: LogRegistry,
}

impl ShareGroupGateway {
    pub(crate) fn new(streams: StreamGateway, registry: LogRegistry) -> Self {
        Self { streams, registry }
    }

    /// Both halves share an entry, and either may be empty. Never waits for records; cancel safe.
    pub async fn acknowledge_and_acquire(
        &self,
        cursor: &Permit<Read, NamedCursor>,
        consumer: &str,
        acknowledgements: Vec<Acknowledgement>,
        wanted: Option<AcquireRequest<'_>>,
    ) -> ShareOutcome {
        let (leader, which) = match self.led_share(cursor) {
            Ok(found) => found,
            Err(error) => return ShareOutcome { acknowledged: Err(error.clone()), acquired: Err(error) },
        };
        let acquiring = async {
            match wanted {
                Some(wanted) => leader.acquire(which, consumer, wanted).await,
                None => Ok(Acquired::default()),
            }
        };
        let (acknowledged, acquired) =
            join(leader.acknowledge_held(which, consumer, acknowledgements), acquiring).await;
        ShareOutcome { acknowledged: acknowledged.map_err(unserved), acquired: acquired.map_err(unserved) }
    }

    fn led_share(&self, cursor: &NamedCursor) -> Result<(Arc<ShareGroupLeader>, CursorRef), StreamError> {
        let Some(components) = self.registry.get(cursor.stream.group()) else {
            self.streams.context().start_serving(cursor.stream.group());
            return Err(unserved(CallError::Retry));
        };
        let which = components.share_groups.find_share(&cursor.name).map_err(unserved)?;
        Ok((components.share_groups.clone(), which))
    }

    /// Makes the messages due, uncounted, whose lease the consumer still has. Queued before the call returns.
    pub fn release_held(&self, cursor: &Permit<Read, NamedCursor>, consumer: &str) {
        if let Ok((leader, which)) = self.led_share(cursor) {
            leader.release_held(which, consumer);
        }
    }

    /// Makes the consumer's messages due, each with its delivery counted, and removes the consumer. The dismissal is
    /// queued before the call returns, and the future only waits for its commit.
    pub fn dismiss(
        &self,
        cursor: &Permit<Read, NamedCursor>,
        consumer: &str,
    ) -> BoxFuture<'static, Result<(), StreamError>> {
        match self.led_share(cursor) {
            Ok((leader, which)) => Box::pin(leader.dismiss(which, consumer).map_err(unserved)),
            Err(error) => Box::pin(ready(Err(error))),
        }
    }

    /// Notes that a share group finds another protocol's cursor under its name, in a log that is led here.
    pub(crate) fn note_name_taken(&self, cursor: &NamedCursor) {
        if let Some(components) = self.registry.get(cursor.stream.group()) {
            components.share_groups.note_name_taken(&cursor.name);
        }
    }

    /// Gives the cursor of this generation a new start and new rules in one entry, and leaves nothing pending. Works
    /// through any node.
    pub async fn replace(
        &self,
        cursor: &Permit<Read, NamedCursor>,
        generation: u64,
        from: CursorStart,
        rules: Rules,
    ) -> Result<(), StreamError> {
        self.streams.context().image.borrow().require(Level::V5)?;
        let replace = CursorCall::Replace { generation, from, rules: Named(rules) };
        self.streams.change(&cursor.stream, cursor.call(replace)).await.map(drop)
    }
}

fn unserved(error: CallError) -> StreamError {
    match error {
        CallError::Refused(refusal) => refusal.into(),
        other => StreamError::Unavailable(other.to_string()),
    }
}

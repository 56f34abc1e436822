//! The entries for a share group's cursor. Invariant: an acknowledgement, an acquisition and a dismissal are made once,
//! and only if this node leads the log, since the next leader recalls all that the consumers hold.
use std::sync::Arc;

use futures::TryFutureExt;
use futures::future::{BoxFuture, join, ready};
use model::level::Level;
use model::named::Named;
use model::stream::{Acknowledgement, CursorRef, Rules};

use crate::access::{Permit, Read};
use crate::delivery::stream::gateway::StreamError;
use crate::delivery::{Acquired, CursorStart, Cursors, Handle, Handover, LinePlace, NamedCursor, Work};
use crate::rpc::streams::{CallError, CursorCall};

/// What a consumer asks for.
#[derive(Clone, Copy)]
pub struct AcquireRequest<'a> {
    /// The most records. Unless `is_exact`, the rest of the last batch is acquired too, even beyond the cursor's limit
    /// of pending messages.
    pub count: usize,
    pub is_exact: bool,
    /// The most bytes of batches. With `at_least_one`, the first batch passes whatever its size.
    pub bytes: usize,
    pub at_least_one: bool,
    /// One that does not want the rest, for all attempts of a request. After an attempt that has acquired nothing,
    /// [`Cursors::wait_turn`] waits for unread or due records, and for freed locks.
    pub place: &'a LinePlace,
    /// Gives the records back uncounted, unless it is told that they are sent. Drop it before a dismissal.
    pub handover: &'a Handover,
}

/// The two results of [`Cursors::acknowledge_and_acquire`]. `Unavailable` says that this node does not lead the log,
/// or that the outcome is unknown; `NoCursor` that the cursor is missing; `Exists` that it is no share group's.
#[derive(Debug)]
pub struct ShareOutcome {
    /// A success is committed.
    pub acknowledged: Result<(), StreamError>,
    pub acquired: Result<Acquired, StreamError>,
}

impl Cursors {
    /// Both halves share an entry, and either may be empty. Never waits for records; cancel safe.
    pub async fn acknowledge_and_acquire(
        &self,
        cursor: &Permit<Read, NamedCursor>,
        consumer: &str,
        acknowledgements: Vec<Acknowledgement>,
        wanted: Option<AcquireRequest<'_>>,
    ) -> ShareOutcome {
        let (handle, which) = match self.led_share(cursor) {
            Ok(found) => found,
            Err(error) => return ShareOutcome { acknowledged: Err(error.clone()), acquired: Err(error) },
        };
        let acquiring = async {
            match wanted {
                Some(wanted) => self.acquire(&handle, which, consumer, wanted).await,
                None => Ok(Acquired::default()),
            }
        };
        let (acknowledged, acquired) =
            join(handle.acknowledge_held(which, consumer, acknowledgements), acquiring).await;
        ShareOutcome { acknowledged: acknowledged.map_err(unserved), acquired: acquired.map_err(unserved) }
    }

    async fn acquire(
        &self,
        handle: &Arc<Handle>,
        which: CursorRef,
        consumer: &str,
        wanted: AcquireRequest<'_>,
    ) -> Result<Acquired, CallError> {
        let token = rand::random();
        let ticket = wanted.place.begin_take(wanted.count);
        wanted.handover.acquisitions.lock().insert(token, (handle.clone(), which));
        let acquired = self.acquire_here(handle, which, consumer, wanted, token, ticket).await?;

        wanted.place.end_take(acquired.count());
        if acquired.ranges.is_empty() {
            wanted.handover.acquisitions.lock().remove(&token);
        }
        Ok(acquired)
    }

    fn led_share(&self, cursor: &NamedCursor) -> Result<(Arc<Handle>, CursorRef), StreamError> {
        let handle = self.0.leaders.lock().get(&cursor.stream.group()).cloned();
        let Some(handle) = handle else {
            let _stopping = self.0.work.send(Work::Serve(cursor.stream.group()));
            return Err(unserved(CallError::Retry));
        };
        let which = handle.find_share(&cursor.name).map_err(unserved)?;
        Ok((handle, which))
    }

    /// Makes the messages due, uncounted, whose lease the consumer still has. Queued before the call returns.
    pub fn give_back_held(&self, cursor: &Permit<Read, NamedCursor>, consumer: &str) {
        if let Ok((handle, which)) = self.led_share(cursor) {
            handle.give_back_held(which, consumer, self.clock().wall_ms());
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
            Ok((handle, which)) => Box::pin(handle.dismiss(which, consumer).map_err(unserved)),
            Err(error) => Box::pin(ready(Err(error))),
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
        self.image.borrow().require(Level::V5)?;
        let replace = CursorCall::Replace { generation, from, rules: Named(rules) };
        self.change(&cursor.stream, cursor.call(replace)).await.map(drop)
    }
}

fn unserved(error: CallError) -> StreamError {
    match error {
        CallError::Refused(refusal) => refusal.into(),
        other => StreamError::Unavailable(other.to_string()),
    }
}

//! Describes a cursor and its pending messages to a client.
use std::time::Duration;

use model::stream::{self, Cursor, CursorRef, NamedCursorView};
use tokio::time::{Instant, timeout};

use super::ConsumerLeader;
use crate::delivery::consumer::filter::FILTER_TIMEOUT;
use crate::delivery::page::PAGE_MAX;
use crate::delivery::proposals::Result;
use crate::delivery::served_log::extent_of;
use crate::rpc::streams::{CallError, PendingQuery};

/// How long a view counts the messages that its filter has not reached. It gives an upper bound otherwise.
const COUNT_TIMEOUT: Duration = Duration::from_millis(250);

impl ConsumerLeader {
    pub(super) async fn view(&self, which: CursorRef) -> Result<NamedCursorView> {
        // A client waits for as many messages as it is told of, so none that is too old may count.
        let _or_later = Box::pin(self.stream.trim_by_age()).await;
        let outcome = self.filters.apply_filter(which, PAGE_MAX as u64, Instant::now() + FILTER_TIMEOUT).await;
        let filtered = self.filters.position(which).unwrap_or(0);
        let known = self.log.with_cursor(which, |cursor, machine| {
            cursor.unread_before(filtered, machine.stream(), machine.stable_extent())
        })?;

        let counting = Box::pin(self.filters.unread_matches(which, filtered));
        let passing_max = match outcome {
            // Every unread offset is a message.
            Ok(i64::MAX) => u64::MAX,
            // An upper bound will not do while it is open whether any message passes.
            Ok(_) if known == 0 => counting.await?,
            Err(CallError::Retry) if known == 0 => return Err(CallError::Retry),
            // A cursor that is too full to skip must still be seen, and closed.
            _ => timeout(COUNT_TIMEOUT, counting).await.ok().and_then(Result::ok).unwrap_or(u64::MAX),
        };
        self.log.with_cursor(which, |cursor, machine| {
            let view = cursor.view(machine.stream(), extent_of(cursor, machine));
            NamedCursorView { unread: view.unread.min(passing_max), ..view }
        })
    }
}

pub(super) fn pending(cursor: &Cursor, query: &PendingQuery, now_ms: i64) -> Vec<stream::Pending> {
    let within = cursor.owners(query.consumer.as_deref(), query.from).take_while(|(id, _)| *id <= query.to);
    let idle = within.filter(|(_, owner)| owner.idle_ms(now_ms) >= query.min_idle_ms);
    idle.take(query.count.min(PAGE_MAX)).map(|(id, owner)| cursor.pending(id, owner)).collect()
}

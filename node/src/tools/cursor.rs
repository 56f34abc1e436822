//! A queue's cursor with the records of its messages, and where dead letters have gone and would return to.

use std::collections::BTreeMap;

use model::GroupId;

use super::{Tools, record, words};
use crate::peer::requests;
use crate::peer::tools::{CursorView, DeadLetterRoute};
use crate::queues::{PEEK_MAX, PeekState};

/// The bytes of batches that one view reads, unless its first batch is larger.
const READ_BYTES: usize = 4 << 20;

impl Tools {
    /// The cursor of a queue, with up to `count` unsettled messages from offset `from` on.
    pub async fn cursor(&self, queue: GroupId, from: i64, count: usize) -> Result<CursorView, String> {
        self.ask_leader(queue, requests::Cursor { queue, from, count }).await.map_err(words)
    }

    /// Counts the first ready messages, at most `count`, by the queue that they died in; `None` counts those that never
    /// died.
    pub async fn origins(&self, queue: GroupId, count: usize) -> Result<BTreeMap<Option<String>, u64>, String> {
        let messages = self.cursor(queue, 0, PEEK_MAX).await?.messages.into_iter();
        let ready = messages.filter(|message| message.peeked.state == PeekState::Ready);
        let mut origins = BTreeMap::new();
        for record in ready.take(count).filter_map(|message| message.record) {
            *origins.entry(record.death.map(|death| death.queue)).or_default() += 1;
        }
        Ok(origins)
    }

    pub async fn dead_letter_routes(&self) -> Vec<DeadLetterRoute> {
        self.ask_all(requests::DeadLetterRoutes {}).await.concat()
    }

    pub(crate) async fn cursor_here(&self, queue: GroupId, from: i64, count: usize) -> Result<CursorView, String> {
        let local = self.led(queue)?;
        let view = self.queues.view_here(queue, from, count.min(PEEK_MAX)).await;
        let mut view = view.ok_or("the queue's leader is not ready; try again")?;
        let offsets: Vec<i64> = view.messages.iter().map(|message| message.peeked.offset).collect();
        let found = self.queues.records(&local, &offsets, READ_BYTES).await.map_err(words)?;
        let mut batches: Vec<_> = found.batches.into_values().collect();
        batches.dedup_by_key(|(base, _)| *base);
        for (_, batch) in batches {
            for record in record::records(batch).map_err(words)?.map_while(Result::ok) {
                if let Ok(index) = offsets.binary_search(&record.offset) {
                    view.messages[index].record = Some(record::brief(&record));
                }
            }
            tokio::task::yield_now().await;
        }
        Ok(view)
    }

    pub(crate) fn dead_letter_routes_here(&self) -> Vec<DeadLetterRoute> {
        let mut routes = Vec::new();
        for local in self.router.locals().iter().filter(|local| local.role().is_leader) {
            let target = local.group();
            local.raft().partition(|machine| {
                let sources = machine.inbox().sources();
                routes.extend(sources.map(|(source, _)| DeadLetterRoute { source: source.group, target }));
            });
        }
        routes
    }
}

//! Finds the deleted messages between a stream's first and last. Counts lead to the gaps, so only the pages around a
//! gap are read, and a leader of any release can answer.
use std::ops::Range;

use node_cluster::access::{Describe, Permit};
use node_delivery::{RangeBound, ReadRange, StreamError, StreamHandle};

use super::SubjectSession;

/// A span with more messages than this is halved rather than read.
const READ_MAX: usize = 256;

impl SubjectSession {
    /// The first `count` offsets of `within` that have no message, ascending.
    pub async fn deleted_in(
        &self,
        stream: &Permit<Describe, StreamHandle>,
        within: Range<i64>,
        count: usize,
    ) -> Result<Vec<i64>, StreamError> {
        let _one_of_few = self.subjects.0.searches.acquire().await;
        let streams = self.subjects.delivery().streams();
        let stream = Permit::node(StreamHandle::clone(stream));
        let mut deleted = Vec::new();
        let mut spans = vec![within];
        while deleted.len() < count
            && let Some(span) = spans.pop()
        {
            let counting = ReadRange::tail(RangeBound::START, 0).within(&span);
            let present = streams.read(&stream, counting).await?.left;
            if present >= span.end.abs_diff(span.start) {
                continue;
            }
            if present > READ_MAX as u64 {
                let middle = span.start.midpoint(span.end);
                spans.extend([middle..span.end, span.start..middle]);
                continue;
            }

            let page = streams.read(&stream, ReadRange { count: READ_MAX, ..counting }).await?;
            let end = page.rest.start.clamp(span.start, span.end);
            let mut next = span.start;
            for offset in page.entries.iter().map(|entry| entry.position.offset).chain([end]) {
                deleted.extend((next..offset).take(count - deleted.len()));
                next = offset + 1;
            }
            if end < span.end {
                spans.push(end..span.end);
            }
        }
        Ok(deleted)
    }
}

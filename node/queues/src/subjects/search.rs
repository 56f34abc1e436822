//! Purges a stream by subject, and counts its subjects. The leader finds the records, by its index.
//! Bounded: `SEARCHES_MAX` at a time, each with a page of records and up to `FOUND_BYTES_MAX` of subjects.
use std::collections::BTreeMap;
use std::ops::Range;

use model::stream::Position;
use model::subject;
use node_cluster::access::{Delete, Permit, Read};
use node_delivery::{
    RangeBound, ReadRange, StreamEntry, StreamError, StreamHandle, SubjectCount, TrimRequest, TrimStrategy,
    without_count,
};

use super::{StreamFailure, SubjectSession};

const PAGE: usize = 4_096;
/// About a million subjects.
const FOUND_BYTES_MAX: usize = 64 << 20;
const SUBJECT_BYTES: usize = 48;

/// Which messages a purge removes.
#[derive(Clone, Debug, Default)]
pub struct PurgeRequest {
    /// Only those whose subject matches.
    pub pattern: Option<String>,
    /// Only those below this offset.
    pub before: Option<i64>,
    /// So many of the newest stay.
    pub keep: u64,
}

impl SubjectSession {
    /// Returns how many messages have gone.
    pub async fn purge(
        &self,
        stream: &Permit<Delete, StreamHandle>,
        purge: PurgeRequest,
    ) -> Result<u64, StreamFailure> {
        self.listening(stream)?;
        Ok(self.purge_log(stream, purge).await?)
    }

    pub(super) async fn purge_log(
        &self,
        stream: &Permit<Delete, StreamHandle>,
        purge: PurgeRequest,
    ) -> Result<u64, StreamError> {
        let streams = self.subjects.delivery().streams();
        // The end is fixed first, so that a call which is repeated takes no newer message.
        let end = streams
            .describe(&Permit::node(StreamHandle::clone(stream)))
            .await?
            .next
            .min(purge.before.unwrap_or(i64::MAX));
        let Some(pattern) = purge.pattern.filter(|pattern| pattern != subject::REST) else {
            let trim = TrimRequest { keep: TrimStrategy::Newest(purge.keep), as_of: Some(end), block: 1, limit: None };
            return streams.erase_oldest(stream, trim).await;
        };

        let _one_of_few = self.subjects.0.searches.acquire().await;
        let reading = Permit::node(StreamHandle::clone(stream));
        let mut left = 0..end;
        let mut kept = 0;
        let mut removed = 0;
        while let Some(entries) = self.last_page(&reading, &mut left, &pattern).await? {
            let keeps = (purge.keep - kept).min(entries.len() as u64);
            kept += keeps;
            let going: Vec<Position> = entries.iter().skip(keeps as usize).map(|entry| entry.position).collect();
            if !going.is_empty() {
                removed += streams.erase(stream, going).await?;
            }
        }
        Ok(removed)
    }

    /// Returns whether the message was there.
    pub async fn delete_message(
        &self,
        stream: &Permit<Delete, StreamHandle>,
        offset: i64,
    ) -> Result<bool, StreamFailure> {
        self.listening(stream)?;
        let span = ReadRange {
            to: RangeBound::Offset(offset + 1),
            confirmed: true,
            ..ReadRange::tail(RangeBound::Offset(offset), 1)
        };
        let streams = self.subjects.delivery().streams();
        let page = streams.read(&Permit::node(StreamHandle::clone(stream)), span).await?;
        let Some(entry) = page.entries.first() else { return Ok(false) };
        without_count(streams.erase(stream, vec![entry.position]).await)?;
        Ok(true)
    }

    /// The subjects below the offset `end` that match one of the patterns.
    pub async fn subjects_in(
        &self,
        stream: &Permit<Read, StreamHandle>,
        patterns: &[String],
        end: i64,
    ) -> Result<BTreeMap<String, SubjectCount>, StreamError> {
        let _one_of_few = self.subjects.0.searches.acquire().await;
        let mut all: BTreeMap<String, SubjectCount> = BTreeMap::new();
        let mut bytes = 0;
        let mut left = 0..end;
        while !left.is_empty() {
            let counts = self.subjects.delivery().streams().count_subjects(stream, patterns, left).await?;
            left = counts.rest;
            for (name, found) in counts.subjects {
                if !all.contains_key(&name) {
                    bytes += SUBJECT_BYTES + name.len();
                }
                all.entry(name).or_default().merge(found);
            }
            if bytes > FOUND_BYTES_MAX {
                return Err(StreamError::Limit(
                    "too many subjects in the stream match the filter: use a narrower filter".to_owned(),
                ));
            }
        }
        Ok(all)
    }

    /// The newest matching records of `left`, the last first, and takes them off. `None` once there are no more.
    async fn last_page(
        &self,
        stream: &Permit<Read, StreamHandle>,
        left: &mut Range<i64>,
        pattern: &str,
    ) -> Result<Option<Vec<StreamEntry>>, StreamError> {
        let span = ReadRange { backwards: true, ..ReadRange::tail(RangeBound::START, PAGE) }.within(left);
        let page = self.subjects.delivery().streams().search(stream, span, pattern).await?;
        *left = page.rest;
        Ok(Some(page.entries).filter(|entries| !entries.is_empty()))
    }
}

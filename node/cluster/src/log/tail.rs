//! Follows a topic: the newest records of its partitions, from any node. A busy topic is sampled, so that a reader
//! never falls behind. The leaders keep nothing between two reads.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use model::GroupId;
use model::controller::Topic;
use node_base::config::units::{SeekTo, StartPosition};
use node_peer::rpc::tools::{LabelledRecord, LogState, RecordFilter, Scan};
use tokio::task::yield_now;
use tokio::time::Instant;

use super::Log;
use super::search::{RECORDS_MAX, SCAN_BYTES, SearchError, chosen_partitions, read_token};
use crate::access::{Permit, Read};

/// The partitions whose newest records are read together.
pub const FOLLOWED_MAX: usize = 64;
/// The scans for the newest records of one partition.
const SCANS_MAX: usize = 4;
/// The partitions that are scanned at a time.
pub(super) const LOGS_AT_ONCE: usize = 8;
/// No scan begins after this time, since each may decompress a batch of 64 MiB.
pub(super) const READ_TIME: Duration = Duration::from_secs(2);

/// A reader's place at the end of a topic.
pub struct Tail {
    logs: Vec<GroupId>,
    /// For each log, the offset from which its records are new to the reader.
    seen: Vec<i64>,
}

impl Tail {
    /// Follows one partition, or the first `FOLLOWED_MAX`. `token` is empty, or a [`Self::resume_token`].
    pub fn new(topic: &Permit<Read, Arc<Topic>>, partition: Option<usize>, token: &str) -> Result<Self, SearchError> {
        let partitions = &topic.partitions[chosen_partitions(topic, partition)?];
        let logs: Vec<GroupId> = partitions.iter().take(FOLLOWED_MAX).map(|partition| partition.group).collect();

        // The topic may have gained partitions since the token was made.
        let mut seen = read_token(token)?;
        seen.resize(logs.len(), 0);
        Ok(Self { logs, seen })
    }

    pub fn resume_token(&self) -> String {
        self.seen.iter().map(i64::to_string).collect::<Vec<_>>().join(",")
    }
}

impl Log {
    /// The newest records that `tail` has not seen, newest first; those that do not fit one response are skipped.
    /// A log whose leader does not answer, or whose turn comes too late, is left for the next call.
    pub async fn newest(&self, tail: &mut Tail) -> Vec<LabelledRecord> {
        let states = self.states(tail.logs.clone(), StartPosition::At(SeekTo::End)).await;
        let until = Instant::now() + READ_TIME;
        let mut reads = Vec::new();
        for (log, seen) in tail.logs.iter().zip(&mut tail.seen) {
            if let Some(state) = states.get(log) {
                reads.push(self.newest_of(state, seen, until));
            }
        }

        let mut records = stream::iter(reads).buffered(LOGS_AT_ONCE).concat().await;
        records.sort_unstable_by_key(|record| Reverse((record.view.timestamp_ms, record.view.offset)));
        records.truncate(RECORDS_MAX);
        records
    }

    async fn newest_of(&self, state: &LogState, seen: &mut i64, until: Instant) -> Vec<LabelledRecord> {
        let mean_bytes = state.bytes / state.records().max(1);
        let count = (SCAN_BYTES / mean_bytes.max(1) as usize).clamp(SCANS_MAX, RECORDS_MAX);
        *seen = state.gaps.back_from(state.end, count as i64).max(*seen);

        let mut records = Vec::new();
        for _ in 0..SCANS_MAX {
            if *seen >= state.end || Instant::now() >= until {
                break;
            }
            let from = SeekTo::Offset(*seen);
            let scan = Scan { log: state.log, from, filter: RecordFilter::default(), count, in_detail: false };
            let Ok(scanned) = self.request_scan(scan).await else { break };
            records.extend(scanned.records);
            *seen = scanned.next;
            yield_now().await;
        }
        records
    }
}

//! The exact bytes of a record's value, from any node. A large value travels in parts, so that no node holds all of it
//! while a slow client reads.

use std::sync::Arc;

use model::GroupId;
use model::controller::Topic;
use model::record::BatchKind;
use node_base::message::record;
use node_peer::peer::rejection::RemoteError;
use node_peer::rpc::requests;

use super::read::{bounds, placed};
use super::removed::next_present;
use super::{Log, SearchError, Step, StoredBatch, chosen_partitions};
use crate::access::{Permit, Read};

/// The bytes of one part, at most.
const PART_BYTES: usize = 1 << 20;

impl Log {
    /// The part of the value at `offset` that begins at byte `from`; at most `count` bytes. A null value has no bytes.
    pub async fn value(
        &self,
        topic: &Permit<Read, Arc<Topic>>,
        partition: usize,
        offset: i64,
        from: usize,
        count: usize,
    ) -> Result<Vec<u8>, SearchError> {
        chosen_partitions(topic, Some(partition))?;
        let log = topic.partitions[partition].group;
        let part = self.call_leader(log, requests::Value { log, offset, from, count }).await?;
        part.ok_or(SearchError::NoRecord(offset))
    }

    /// `None` if the log has no record at `offset`.
    #[doc(hidden)]
    pub async fn value_here(
        &self,
        log: GroupId,
        offset: i64,
        from: usize,
        count: usize,
    ) -> Result<Option<Vec<u8>>, RemoteError> {
        let local = self.partition_led_here(log)?;
        let bounds = bounds(&local).map_err(RemoteError::failed)?;
        if !(bounds.log_start..bounds.high_watermark).contains(&offset) {
            return Ok(None);
        }

        let mut first = None;
        let keep = |batch: StoredBatch| {
            first = Some(batch).filter(|batch| batch.kind != BatchKind::Marker);
            Step::Stop
        };
        self.scan_kept(&local, offset, bounds.applied, 0, keep).await.map_err(RemoteError::failed)?;
        if next_present(&local, offset).map_err(RemoteError::failed)? != offset {
            return Ok(None);
        }

        let Some(found) = first.and_then(|batch| record(&placed(&batch), offset)) else { return Ok(None) };
        let value = found.value.unwrap_or_default();
        let rest = value.get(from..).unwrap_or_default();
        Ok(Some(rest[..rest.len().min(count).min(PART_BYTES)].to_vec()))
    }
}

//! Finds and creates the internal log that stores all Redis strings. The log keeps the latest record of each key. When
//! it is full, it rejects writes instead of evicting keys.
//!
//! The log's handle is not a permit: the code that uses the handle must check the caller's permissions for each key.
use model::controller::image::Configs;
use model::controller::topology::{DEFAULT_VHOST, PutStrings, TopologyChange};
use model::level::Level;
use model::limits::STRINGS_BYTES_MAX;
use model::named::Named;
use model::stream::{Discard, StreamLimits};
use model::{GroupId, TopicId};
use node_base::PeerCallError;
use node_base::peer::rejection::RemoteError;
use node_base::rpc::requests::Strings;
use node_cluster::access::Caller;
use node_cluster::random_topic_id;
use node_delivery::{StreamError, StreamHandle, StringsState};

use crate::queues::{KeyError, StreamLogs, TopologyFailure};

/// How long the log of Redis strings remembers a write in order to detect duplicates. This must exceed the time for
/// which the client's node retries the write, or a retry could be applied twice.
const WINDOW_MS: i64 = 120_000;
/// The segment size of the log of Redis strings. Compaction never frees the removed records of the newest segment, so
/// small segments keep a log with few keys small on disk.
const SEGMENT_BYTES: u64 = 4 << 20;

/// Returns the controller command that creates the log of Redis strings. A restore sets `replaces` to the topic id and
/// the limits' version of the sealed (read-only) log that the new log replaces.
pub(crate) fn creation(replaces: Option<(TopicId, u64)>) -> PutStrings {
    let limits = StreamLimits {
        version: 1,
        bytes: Some(STRINGS_BYTES_MAX),
        per_key: Some(1),
        window_ms: WINDOW_MS,
        discard: Discard::New,
        is_indexed: true,
        ..StreamLimits::default()
    };
    let configs = Configs::from([("segment.bytes".to_owned(), SEGMENT_BYTES.to_string())]);
    PutStrings { topic: random_topic_id(), limits, configs, replaces }
}

impl StreamLogs {
    /// Looks up the log of Redis strings in this node's metadata image. The image may be stale, so `None` proves that
    /// no strings exist only after a call to `check_image_now`. If a restore replaces the log, operations on an earlier
    /// handle fail with [`StreamError::Deleted`].
    pub fn strings_log(&self) -> Option<StreamHandle> {
        self.cluster.image.borrow().streams().strings().cloned().map(StreamHandle::from_queue)
    }

    /// Returns the log of Redis strings, and creates it if it does not exist. This checks no permissions, so the caller
    /// must have checked that the client may write a key.
    pub async fn ensure_strings_log(&self) -> Result<StreamHandle, KeyError> {
        if let Some(log) = self.strings_log() {
            return Ok(log);
        }
        self.cluster.metadata().require(Level::V5).await.map_err(StreamError::Level)?;

        // If two nodes create the log of Redis strings concurrently, the controller rejects the second command. The
        // second node's metadata contains the log by then, so look up the log before checking the command's result.
        let made = Box::pin(self.put_strings(creation(None))).await;
        match self.strings_log() {
            Some(log) => Ok(log),
            None => Err(made.err().map_or(KeyError::Stream(StreamError::Deleted), KeyError::Topology)),
        }
    }

    /// Asks the leader of the log of Redis strings for the number of keys and the log's size. Returns `None` if the log
    /// does not exist.
    pub async fn strings_state(&self) -> Result<Option<StringsState>, PeerCallError> {
        let Some(log) = self.strings_log().map(|log| log.group()) else { return Ok(None) };
        self.cluster.call_leader(log, Strings { log }).await.map(Some)
    }

    /// Returns the number of keys and the size of the log of Redis strings, in response to the request that
    /// [`Self::strings_state`] sends. Fails unless this node leads the log.
    #[doc(hidden)]
    pub fn strings_state_here(&self, log: GroupId) -> Result<StringsState, RemoteError> {
        let state = self.log.partition_led_here(log)?.raft().partition(|machine| {
            let stream = machine.stream();
            let usage = stream.usage(machine.extent());
            StringsState {
                keys: if stream.is_loading() { 0 } else { usage.view.length },
                bytes: usage.bytes,
                percent: stream.fill_percent(),
                is_restoring: stream.is_loading() || stream.limits().is_sealed,
                version: usage.version,
            }
        });
        state.ok_or(RemoteError::NotLeader)
    }

    pub(crate) async fn put_strings(&self, put: PutStrings) -> Result<(), TopologyFailure> {
        self.topology.change(&Caller::owner(), DEFAULT_VHOST, TopologyChange::PutStrings(Named(put))).await
    }
}

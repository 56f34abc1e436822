//! Finds and makes the log of Redis' strings, which has one record for each key and never drops one by itself.
//! Invariant: the handle carries no permission. Whoever uses it asks for the permissions to each key.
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

/// How long the log knows the deduplication key of a write: longer than a gateway resends.
const WINDOW_MS: i64 = 120_000;
/// Compaction frees removed records up to the last checkpoint, so a small segment keeps a log of few keys small.
const SEGMENT_BYTES: u64 = 4 << 20;

/// A new log.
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
    /// The log in this node's image, which may lag: `None` means no strings only after `check_image_anew`.
    /// A restore replaces an empty log, whose handles then get [`StreamError::Deleted`].
    pub fn strings_log(&self) -> Option<StreamHandle> {
        self.cluster.image.borrow().streams().strings().cloned().map(StreamHandle::from_queue)
    }

    /// Makes the log if it is missing. The caller has checked the permission to write a key.
    pub async fn ensure_strings_log(&self) -> Result<StreamHandle, KeyError> {
        if let Some(log) = self.strings_log() {
            return Ok(log);
        }
        self.cluster.metadata().require(Level::V5).await.map_err(StreamError::Level)?;

        // Of two first writers the controller rejects one, whose image has the log by then.
        let made = Box::pin(self.put_strings(creation(None))).await;
        match self.strings_log() {
            Some(log) => Ok(log),
            None => Err(made.err().map_or(KeyError::Stream(StreamError::Deleted), KeyError::Topology)),
        }
    }

    /// `None` if no string was ever set.
    pub async fn strings_state(&self) -> Result<Option<StringsState>, PeerCallError> {
        let Some(log) = self.strings_log().map(|log| log.group()) else { return Ok(None) };
        self.cluster.call_leader(log, Strings { log }).await.map(Some)
    }

    #[doc(hidden)]
    pub fn strings_state_here(&self, log: GroupId) -> Result<StringsState, RemoteError> {
        let state = self.log.current_leader(log)?.raft().partition(|machine| {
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

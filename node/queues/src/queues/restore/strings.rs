//! Creates the log into which `flotilla restore` loads Redis strings.
//!
//! A cluster has one log for all strings, and only an unused log can be loaded. If the log exists, the restore seals it
//! so that no client can write, checks that it has no keys, and replaces it with a new log. If the check or the
//! replacement fails, the restore removes the seal. Invariant: the old log is deleted only while it is sealed and
//! empty.
use std::time::Duration;

use model::TopicId;
use model::controller::topology::{PutStrings, Queue};
use model::stream::{Outline, StreamLimits};
use node_delivery::{StreamError, StringsState};
use tokio::time::{Instant, sleep};

use super::NotRestored;
use crate::queues::StreamRestore;
use crate::queues::streams::strings::creation;

/// How long a restore waits for the leader of the log of Redis strings to report that log's state, such as its number
/// of keys.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl StreamRestore {
    /// Creates an empty log for the Redis strings, which rejects clients' writes until the backup has been loaded.
    /// Returns the id of the log's topic, or `None` in a dry run.
    pub(super) async fn begin_strings(&self, outline: Outline, dry_run: bool) -> Result<Option<TopicId>, NotRestored> {
        let image = self.cluster.image();
        let old = image.streams().strings().and_then(|log| Some((log, image.streams().subject_stream(log)?.limits)));
        // Fail early if Redis strings exist, unless their log is sealed (rejects writes). An interrupted restore may
        // have left that seal, and the restore must then reach `replace_if_empty`, which removes it.
        if old.is_some_and(|(_, limits)| !limits.is_sealed) && self.state_from(0).await?.keys > 0 {
            return Err(NotRestored::StringsExist);
        }
        if dry_run {
            return Ok(None);
        }

        match old {
            Some((log, limits)) => self.replace_if_empty(log, limits).await?,
            None => self.streams.put_strings(creation(None)).await?,
        }
        let log = self.streams.strings_log().ok_or(StreamError::Deleted)?;
        match self.begin_load(log.queue(), outline).await {
            Err(NotRestored::Taken(_)) => Err(NotRestored::StringsExist),
            begun => begun.map(|()| Some(log.queue().topic)),
        }
    }

    /// Seals the log of Redis strings so that no client can write, and replaces it with a new log if it has no keys.
    /// Otherwise, removes the seal and fails.
    async fn replace_if_empty(&self, log: &Queue, limits: StreamLimits) -> Result<(), NotRestored> {
        let version = limits.version + 1;
        let change = |version, is_sealed| {
            let limits = StreamLimits { version, is_sealed, ..limits };
            self.streams.put_strings(PutStrings { topic: log.topic, limits, ..creation(None) })
        };
        change(version, true).await?;

        // Clients can add keys until the log's leader has applied the seal, so wait for the seal before counting keys.
        let replaced = match self.state_from(version).await {
            Ok(state) if state.keys > 0 => Err(NotRestored::StringsExist),
            Ok(_) => self.streams.put_strings(creation(Some((log.topic, version)))).await.map_err(NotRestored::from),
            Err(silent) => Err(silent.into()),
        };
        if replaced.is_err() {
            change(version + 1, false).await?;
        }
        replaced
    }

    /// Polls the leader of the log of Redis strings until it has applied `version` of the log's limits, which include
    /// whether the log is sealed. Returns the log's state, such as its number of keys.
    async fn state_from(&self, version: u64) -> Result<StringsState, StreamError> {
        let until = Instant::now() + LEADER_TIMEOUT;
        while Instant::now() < until {
            match self.streams.strings_state().await {
                Ok(Some(state)) if state.version >= version => return Ok(state),
                _ => sleep(POLL_INTERVAL).await,
            }
        }
        Err(StreamError::unavailable("the log that stores Redis strings has no leader"))
    }
}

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

/// How long a restore waits for the log's leader to report the state of the log.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl StreamRestore {
    /// Creates an empty log for the strings, and begins its load. Returns the id of the log's topic, or `None` in a dry
    /// run. The log rejects writes until the load ends.
    pub(super) async fn begin_strings(&self, outline: Outline, dry_run: bool) -> Result<Option<TopicId>, NotRestored> {
        let image = self.cluster.image();
        let old = image.streams().strings().and_then(|log| Some((log, image.streams().subject_stream(log)?.limits)));
        // An interrupted restore may have left the log sealed although it has keys. Skip this early check for a sealed
        // log, so that a real run reaches `replace_if_empty`, which removes the seal.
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

    /// Seals the log, and replaces it with a new log if it has no keys. Otherwise, removes the seal and fails.
    async fn replace_if_empty(&self, log: &Queue, limits: StreamLimits) -> Result<(), NotRestored> {
        let version = limits.version + 1;
        let change = |version, is_sealed| {
            let limits = StreamLimits { version, is_sealed, ..limits };
            self.streams.put_strings(PutStrings { topic: log.topic, limits, ..creation(None) })
        };
        change(version, true).await?;

        // The number of keys is final only after the log's leader has applied the seal.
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

    /// Polls the log's leader until the log's limits have at least this version, and returns the state of the log.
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

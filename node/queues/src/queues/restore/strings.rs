//! Makes the log into which `flotilla restore` loads Redis' strings. Only an unused log can be loaded, so a new one
//! takes the place of the old. Invariant: the old log goes only while it is sealed, and has no key by then.
use std::time::Duration;

use model::TopicId;
use model::controller::topology::{PutStrings, Queue};
use model::stream::{Outline, StreamLimits};
use node_delivery::{StreamError, StringsState};
use tokio::time::{Instant, sleep};

use super::NotRestored;
use crate::queues::QueueRestore;
use crate::queues::streams::strings::creation;

/// How long, and how often, a restore asks the log's leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl QueueRestore {
    /// Returns the topic of the new log, which stays sealed until its load ends; `None` in a dry run.
    pub(super) async fn begin_strings(&self, outline: Outline, dry_run: bool) -> Result<Option<TopicId>, NotRestored> {
        let image = self.cluster.image();
        let old = image.streams().strings().and_then(|log| Some((log, image.streams().subject_stream(log)?.limits)));
        // An interrupted restore may have left a seal on keys, which only the real run lifts.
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

    async fn replace_if_empty(&self, log: &Queue, limits: StreamLimits) -> Result<(), NotRestored> {
        let version = limits.version + 1;
        let change = |version, is_sealed| {
            let limits = StreamLimits { version, is_sealed, ..limits };
            self.streams.put_strings(PutStrings { topic: log.topic, limits, ..creation(None) })
        };
        change(version, true).await?;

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

    /// The state of the log, once its limits have at least this version.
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

//! The leader's side of named cursors: finds the cursor that a request names, and carries out the request.
//!
//! Invariant: a request that would change nothing writes nothing, so a polled log can sleep. A quorum confirms the
//! leader instead, so that a deposed leader does not respond from stale state.
mod acknowledge;
mod allotment;
mod claim;
mod delivery_limit;
mod describe;
mod expiry;
mod pause;
pub(crate) mod plan;
mod pull;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::limits::NAMED_CURSORS_MAX;
use model::named::Named;
use model::partition::PartitionMachine;
use model::stream::{Change, Command, Cursor, CursorRef, Replacement, Reply, Rules, StreamRejection};
use node_peer::rpc::streams::{CursorStart, WaiterId};
use parking_lot::Mutex;

use self::expiry::{CursorUsage, RequestGuard};
use super::activity::ConsumerActivity;
use super::advisories::AdvisoryListener;
use super::filter::CursorFilters;
use crate::cursor_news::CursorNews;
use crate::proposals::Result;
use crate::served_log::{POLL_TIMEOUT, ServedLog};
use crate::stream::leader::StreamLeader;
use crate::subject_index::SubjectIndex;
use crate::wait_queue::leader::WaitQueues;

/// The cursors that a request may address.
#[derive(Clone, Copy)]
pub(crate) enum Allowed {
    Any,
    /// Only a cursor without leases. For any other cursor, the request fails with `Exists`.
    RedisGroup,
    /// For a request that would deliver messages, settle them or change rules without the knowledge of a share group's
    /// members. For the cursor of a share group, the request fails with `NoCursor`.
    NoShareGroup,
}

/// Serves the named cursors of one log on its leader. All state here is a cache that a new leader does not need.
pub(crate) struct ConsumerLeader {
    log: Arc<ServedLog>,
    stream: Arc<StreamLeader>,
    wait_queues: Arc<WaitQueues>,
    advisory_listener: AdvisoryListener,
    filters: CursorFilters,
    activity: ConsumerActivity,
    usage: Mutex<CursorUsage>,
    /// The cursors whose last take was rejected with `CursorFull` or `LogFull`, each with its pending count at that
    /// time.
    full: Mutex<BTreeMap<CursorRef, usize>>,
    /// When each paused cursor resumes (Unix time in ms), as of the last maintenance round.
    pauses: Mutex<BTreeMap<CursorRef, i64>>,
}

impl ConsumerLeader {
    pub(crate) fn new(
        log: Arc<ServedLog>,
        index: Arc<SubjectIndex>,
        stream: Arc<StreamLeader>,
        news: Arc<CursorNews>,
        wait_queues: Arc<WaitQueues>,
        advisory_listener: AdvisoryListener,
    ) -> Self {
        Self {
            filters: CursorFilters::new(log.clone(), index, news),
            activity: ConsumerActivity::new(log.clone()),
            log,
            stream,
            wait_queues,
            advisory_listener,
            usage: Mutex::default(),
            full: Mutex::default(),
            pauses: Mutex::default(),
        }
    }

    pub(crate) fn filters(&self) -> &CursorFilters {
        &self.filters
    }

    pub(crate) fn activity(&self) -> &ConsumerActivity {
        &self.activity
    }

    /// Looks up a cursor. Confirms leadership before reporting `NoCursor`, because a newer leader may have created it.
    async fn find(&self, name: &str) -> Result<CursorRef> {
        let find = |machine: &PartitionMachine| machine.stream().cursor(name).map(|(which, _)| which);
        match self.log.machine(find)? {
            Some(which) => Ok(which),
            None => self.log.confirmed(find).await?.ok_or(StreamRejection::NoCursor.into()),
        }
    }

    /// Finds the cursor for a request and checks its kind. Fails with `Retry` if the cursor has expired.
    pub(crate) async fn cursor_for(&self, name: &str, allowed: Allowed) -> Result<CursorRef> {
        let which = self.find(name).await?;
        // This check stays valid until the commit: each command carries the generation in `which`, so it cannot reach
        // another cursor that takes the name in the meantime.
        let rejection = self.log.with_cursor(which, |cursor, _| match allowed {
            Allowed::Any => None,
            Allowed::RedisGroup => cursor.leases().map(|_| StreamRejection::Exists),
            Allowed::NoShareGroup => cursor.share().map(|_| StreamRejection::NoCursor),
        })?;
        if let Some(rejection) = rejection {
            self.log.confirm().await?;
            return Err(rejection.into());
        }
        self.usage.lock().check_open(which)?;
        Ok(which)
    }

    /// Serves a gateway's long poll, which counts as use of the cursor. Returns the numbers of the woken waiters.
    pub(crate) async fn await_wake_ups(
        &self,
        name: &str,
        gateway: u64,
        waiters: Vec<(WaiterId, usize)>,
    ) -> Result<Vec<u64>> {
        let which = self.cursor_for(name, Allowed::Any).await?;
        self.note_use(name, POLL_TIMEOUT);
        self.wait_queues.await_wake_ups(which, gateway, waiters).await
    }

    pub(crate) async fn seek(&self, which: CursorRef, to: CursorStart) -> Result<u64> {
        let has_leases = self.log.with_cursor(which, |cursor, _| cursor.leases().is_some())?;
        self.change_and_refilter(which, Change::Seek(self.stream.start_at(to, has_leases).await?)).await
    }

    /// Gives a share group's cursor a new start and new rules, if the cursor has this generation.
    pub(crate) async fn replace(
        &self,
        which: CursorRef,
        generation: u64,
        from: CursorStart,
        rules: Rules,
    ) -> Result<u64> {
        let _in_use = RequestGuard::admit(&self.usage, which)?;
        let replacement = Replacement { start: self.stream.start_at(from, true).await?, rules };
        self.change_and_refilter(CursorRef { generation, ..which }, Change::Replace(Named(replacement))).await
    }

    pub(crate) async fn close(&self, which: CursorRef) -> Result<u64> {
        let closed = self.log.change(Command::Change(which, Change::Close)).await;
        self.activity.forget_cursor(which);
        closed
    }

    /// Replaces the rules of a cursor that has this generation. A JetStream consumer's new ack wait also applies to its
    /// pending messages. The locks of a share group keep their duration.
    pub(crate) async fn set_rules(&self, which: CursorRef, generation: u64, mut rules: Rules) -> Result<u64> {
        let _in_use = RequestGuard::admit(&self.usage, which)?;
        if let Some(leases) = &mut rules.leases {
            leases.adjusts_pending = rules.share.is_none();
        }
        self.change_and_refilter(CursorRef { generation, ..which }, Change::Configure(Named(rules))).await
    }

    /// Commits `change` and restarts the cursor's filter, because the change may leave unread messages that the filter
    /// has not examined.
    async fn change_and_refilter(&self, which: CursorRef, change: Change) -> Result<u64> {
        let changed = self.log.change(Command::Change(which, change)).await;
        self.filters.forget_position(which);
        changed
    }

    /// Removes a consumer from its group. The consumer's poll time is forgotten only after the commit, because until
    /// then an empty take would record the time again.
    pub(crate) async fn remove_consumer(&self, which: CursorRef, consumer: String) -> Result<u64> {
        let removed = self.log.change(Command::Change(which, Change::RemoveConsumer(consumer.clone()))).await;
        self.activity.forget_consumer(which, consumer);
        removed
    }

    /// Records whether a take was rejected because its cursor or log is full. Relies on the state machine's `reply`,
    /// because only the state machine knows everything that counts against the limit.
    fn note_fullness(&self, which: CursorRef, reply: &std::result::Result<Reply, StreamRejection>) {
        if !matches!(reply, Err(StreamRejection::CursorFull | StreamRejection::LogFull)) {
            self.full.lock().remove(&which);
            return;
        }
        let limit = "a consumer group or JetStream consumer has reached cursor_bytes or all_cursors_bytes, and \
                     delivers no new messages until pending ones are acknowledged";
        self.log.context.note_limit(limit, &self.log.queue.name);

        let pending =
            self.log.local.raft().partition(|machine| machine.stream().cursor_at(which).map(Cursor::owned_count));
        let mut full = self.full.lock();
        // Closing a cursor does not remove its entry, so the map's size must be limited here.
        if full.len() > NAMED_CURSORS_MAX {
            full.clear();
        }
        full.insert(which, pending.flatten().unwrap_or_default());
    }

    /// Returns the cursors that were full at their last take, each with its number of pending messages at that time.
    pub(crate) fn full_cursors(&self) -> BTreeMap<CursorRef, usize> {
        self.full.lock().clone()
    }

    /// Returns the cursors that need background maintenance: those with leases, or all if the log has transactions.
    /// Also drops the cached usage and filter state of every other cursor.
    pub(crate) fn maintained(&self) -> Vec<CursorRef> {
        let maintained = self.log.machine(|machine| {
            let all = machine.stream().cursors();
            let chosen = all.filter(|(_, cursor)| cursor.leases().is_some() || machine.has_transactions());
            chosen.map(|(which, _)| which).collect()
        });
        let maintained: Vec<CursorRef> = maintained.unwrap_or_default();
        let open: BTreeSet<CursorRef> = maintained.iter().copied().collect();
        self.usage.lock().retain(&open);
        self.filters.retain(&open);
        maintained
    }

    /// Clears the cached state when leadership changes. Keeps the consumers' poll times, which are valid in any term.
    pub(crate) fn reset_cache(&self) {
        self.filters.clear();
        self.usage.lock().reset();
        self.full.lock().clear();
        self.pauses.lock().clear();
    }
}

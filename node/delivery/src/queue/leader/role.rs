//! Handles a replica gaining and losing the leadership of its queue.
//!
//! Invariant: the queue *opens*, that is, accepts requests, only after the leader knows all committed entries, has read
//! the log's tail, and has committed the queue's rules to the cursor.
use std::sync::Arc;
use std::sync::atomic::Ordering;

use model::controller::topology::LogOperation;
use model::cursor::ackset::Config;
use model::stream::Command;
use node_base::retry::Retry;
use tokio::time::{Instant, sleep};

use super::deliveries::Deliveries;
use super::discovery::ConsumerDiscovery;
use super::length::Counting;
use super::pending::PendingCommit;
use super::{Background, Leader, LeadershipHooks, ServedLog, cursor_config, recent_appends};

impl Leader {
    /// Follows the replica's Raft role: takes over once this node leads and knows all committed entries, opens the
    /// queue when the takeover is complete, and closes the queue while this node does not lead. The state of deliveries
    /// is kept as long as the term stays the same.
    pub(super) fn follow_role(&mut self) {
        let raft = self.log.local.raft();
        let leads = raft.knows_end();
        let term = raft.status_now().term;
        // Abandon a planned deletion when the term changes. A client may have redeclared the queue under another
        // leader, so the deletion mark must not be proposed in a later term.
        if self.usage.ending && term != self.term {
            self.step_down();
        }
        if leads && term != self.term {
            self.step_down();
            self.term = term;
            self.take_over();
        }

        self.leads = leads;
        if !leads {
            self.log.open.store(false, Ordering::Release);
            self.pending.dismiss();
            self.counting.requests.clear();
            self.forget_keys();
            self.background.checked.rewind(0);
        } else if !self.is_open()
            && self.background.recent.is_none()
            && self.in_flight.is_none()
            && self.pending.is_empty()
        {
            self.usage.ending |= self.log.cursor(|cursor| cursor_config::is_marked(cursor.config())) == Some(true);
            match self.missing_config() {
                None if self.usage.ending => self.start_deletion(),
                None => {
                    self.discovery.prolong();
                    // No client could renew the queue while it was closed, even if the term is the same.
                    self.timers.used = Instant::now();
                    self.log.open.store(true, Ordering::Release);
                    self.log.needs_maintenance.notify_one();
                    self.log.has_dead_letters.notify_one();
                }
                Some(config) => self.pending.open(config),
            }
        }
    }

    /// Resets the in-memory state for a new term, and starts to read the log's tail and to discover existing consumers.
    fn take_over(&mut self) {
        let rules = self.log.rules();
        let old_below = self.log.local.raft().partition(|machine| machine.last_stable_offset()).unwrap_or(0);
        self.deliveries = Deliveries::new(old_below, &rules);
        if let Some(delivered) = self.log.cursor(|cursor| cursor.delivered().cloned()).flatten() {
            self.deliveries.inherit(&delivered);
        }
        self.deliveries.dispatch().end_at(0);
        if self.log.queue.spec.ordered_by().is_some() {
            self.deliveries.dispatch().order_by_key();
        }
        self.usage.had_consumers =
            self.log.cursor(|cursor| cursor_config::had_consumers(&rules, cursor.config())) == Some(true);

        let now = Instant::now();
        self.timers.gateways_checked = now;
        self.timers.led = now;
        self.timers.used = now;

        let hooks = self.services.hooks.clone();
        let log = self.log.clone();
        self.background.recent = Some(Box::pin(async move {
            begin_stream(&*hooks, &log).await;
            recent_appends::read(log.context.clone(), log.local.clone()).await
        }));
        // The first leader creates the cursor, so a queue without a cursor has no consumers to discover.
        self.discovery = if self.log.cursor(|_| ()).is_some() && !self.log.queue.is_stream() {
            ConsumerDiscovery::start(&self.log.context, self.log.local.group())
        } else {
            ConsumerDiscovery::over()
        };
    }

    /// Starts the next step of the search for resent records, toward the offset `floor`.
    pub(super) fn search_back(&mut self, floor: i64) {
        let known = self.log.queue_loop.recent();
        if known.can_extend_to(floor) && self.background.recent.is_none() {
            let step = Arc::unwrap_or_clone(known).search(self.log.context.clone(), self.log.local.clone(), floor);
            self.background.recent = Some(Box::pin(step));
        }
    }

    pub(super) fn wanted_config(&self) -> Config {
        let queue = &self.log.queue;
        // Only an auto-delete queue needs its next leader to know that there have been consumers.
        let config = cursor_config::of(&self.log.rules(), queue.spec.auto_delete && self.usage.had_consumers);
        // The cursor drops a message at its limit, so `policy_limit.rs` enforces a policy's limit in a classic queue.
        let failures_max =
            if queue.spec.is_classic() { queue.spec.arguments.failures_max() } else { config.failures_max };
        let config = Config { priority: queue.spec.priority_default(), failures_max, ..config };

        // Store the deletion mark only if the queue owns its topic. In a topic that outlives the queue, the mark would
        // also delete the next queue that is declared on that topic.
        if self.usage.ending && queue.made_topic { cursor_config::marked(config) } else { config }
    }

    /// Returns the config that must be committed to the cursor, or `None` if the cursor is up to date or the log is a
    /// stream.
    pub(super) fn missing_config(&self) -> Option<Config> {
        if self.log.queue.is_stream() {
            return None;
        }

        let config = self.wanted_config();
        let is_stored = self.log.cursor(|cursor| *cursor.config() == config) == Some(true);
        if is_stored { None } else { Some(config) }
    }

    /// Closes the queue, rejects all waiting requests and cancels the background work.
    pub(super) fn step_down(&mut self) {
        self.log.open.store(false, Ordering::Release);
        self.services.hooks.reset_caches();
        std::mem::take(&mut self.pending).dismiss();
        if let Some(in_flight) = self.in_flight.take() {
            in_flight.reject();
        }

        self.deferred = PendingCommit::default();
        self.counting = Counting::default();
        self.background = Background::default();
        self.usage.ending = false;
    }

    /// Steps down and forgets the term, so that the loop repeats the takeover without a new election.
    pub(super) fn restart(&mut self) {
        self.step_down();
        self.term = 0;
    }
}

/// Prepares a stream's log before a new leader opens it: commits the stream's rules and, if the stream owns its topic
/// and has not begun yet, makes the log assign time-based ids. Retries until both steps succeed.
async fn begin_stream(hooks: &dyn LeadershipHooks, log: &ServedLog) {
    while hooks.commit_rules().await.is_err() {
        sleep(Retry::STANDARD.delay()).await;
    }
    let has_begun = || log.local.raft().partition(|machine| machine.stream().ids.has_head()) == Some(true);
    let has_own_ids = log.context.image().allows(&log.queue, LogOperation::GovernTopic);
    while has_own_ids && !has_begun() && log.proposals.run(Command::Begin).await.is_err() {
        sleep(Retry::STANDARD.delay()).await;
    }
}

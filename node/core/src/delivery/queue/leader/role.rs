//! How a replica becomes its queue's leader, and stops being it. Invariant: the queue opens only after the leader knows
//! all committed entries, has read the log's tail, and has given the cursor the queue's rules.
use std::sync::Arc;
use std::sync::atomic::Ordering;

use model::controller::topology::LogOperation;
use model::cursor::ackset::Config;
use model::stream::Command;
use tokio::time::{Instant, sleep};

use super::deliveries::Deliveries;
use super::discovery::ConsumerDiscovery;
use super::length::Counting;
use super::pending::PendingCommit;
use super::{Background, Leader, LeadershipHooks, RETRY_DELAY, ServedLog, cursor_config, recent_appends};

impl Leader {
    /// Takes over once this node leads and knows all committed entries.
    /// Deliveries are kept while the term stays the same.
    pub(super) fn follow_role(&mut self) {
        let raft = self.log.local.raft();
        let leads = raft.knows_end();
        let term = raft.status_now().term;
        // Another leader may have renewed the queue, so a deletion mark must not be proposed in a later term.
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
                    self.log.open.store(true, Ordering::Release);
                    self.log.needs_maintenance.notify_one();
                }
                Some(config) => self.pending.open(config),
            }
        }
    }

    fn take_over(&mut self) {
        let rules = self.log.rules();
        let old_below = self.log.local.raft().partition(|machine| machine.last_stable_offset()).unwrap_or(0);
        self.deliveries = Deliveries::new(old_below, &rules);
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
        // The first leader opens the cursor, so a queue without one has had no consumers.
        self.discovery = if self.log.cursor(|_| ()).is_some() && !self.log.queue.is_stream() {
            ConsumerDiscovery::start(&self.log.context, self.log.local.group())
        } else {
            ConsumerDiscovery::over()
        };
    }

    /// Reads the part of the tail that the takeover has left out.
    pub(super) fn read_tail(&mut self) {
        let known = self.log.queue_loop.recent();
        if known.is_partial() && self.background.recent.is_none() {
            let rest =
                Arc::unwrap_or_clone(known).read_back(self.log.context.clone(), self.log.local.clone(), i64::MIN);
            self.background.recent = Some(Box::pin(rest));
        }
    }

    pub(super) fn wanted_config(&self) -> Config {
        let queue = &self.log.queue;
        // Only the next leader of an auto-delete queue has to know of earlier consumers.
        let config = cursor_config::of(&self.log.rules(), queue.spec.auto_delete && self.usage.had_consumers);
        let config = Config { priority: queue.spec.priority_default(), ..config };

        // In a topic that outlives the queue, the mark would also delete the next queue of that topic.
        if self.usage.ending && queue.made_topic { cursor_config::marked(config) } else { config }
    }

    /// The config that the cursor needs; `None` if it has that config already, and for a stream.
    pub(super) fn missing_config(&self) -> Option<Config> {
        if self.log.queue.is_stream() {
            return None;
        }

        let config = self.wanted_config();
        let is_stored = self.log.cursor(|cursor| *cursor.config() == config) == Some(true);
        if is_stored { None } else { Some(config) }
    }

    /// Closes the queue, refuses all waiting callers and drops the work in flight.
    pub(super) fn step_down(&mut self) {
        self.log.open.store(false, Ordering::Release);
        self.services.hooks.reset_caches();
        std::mem::take(&mut self.pending).dismiss();
        if let Some(in_flight) = self.in_flight.take() {
            in_flight.refuse();
        }

        self.deferred = PendingCommit::default();
        self.counting = Counting::default();
        self.background = Background::default();
        self.usage.ending = false;
    }

    /// Makes the loop take over again in the same term.
    pub(super) fn restart(&mut self) {
        self.step_down();
        self.term = 0;
    }
}

/// The first leader of a stream with its own topic makes the log give ids by time, and obey the stream's rules.
async fn begin_stream(hooks: &dyn LeadershipHooks, log: &ServedLog) {
    while hooks.commit_rules().await.is_err() {
        sleep(RETRY_DELAY).await;
    }
    let has_begun = || log.local.raft().partition(|machine| machine.stream().has_head()) == Some(true);
    let has_own_ids = log.context.image().allows(&log.queue, LogOperation::GovernTopic);
    while has_own_ids && !has_begun() && log.proposals.run(Command::Begin).await.is_err() {
        sleep(RETRY_DELAY).await;
    }
}

//! The leader of a queue, which decides which consumer gets each message and commits the consumers' settlements.
//!
//! A queue is a Raft log plus a replicated *cursor*, which records the settled, failed, delayed and dead messages. Only
//! the cursor decides the state of a message. A *settlement* ends a delivery or a message with a verdict: accept,
//! release (requeue), reject or expire. A consumer *holds* a message from its delivery until its settlement. Which
//! consumer holds which message is known only in memory, so a delivery needs no write. A *gateway* is the node that a
//! client is connected to, and a *get* is a request for a single message (AMQP `basic.get`).
//!
//! Each replica runs one loop, which acts only while the replica leads. After every event the loop runs a *turn*, one
//! pass over all work that is due. Incoming commands are bounded by `COMMANDS_MAX`, and deliveries by the consumers'
//! credit (prefetch). For a stream, the loop opens the log and delivers nothing.
//!
//! A message enters the log through `append.rs`, outside the loop. After `offset_check.rs` has ruled out open and
//! aborted transactions, `deliver.rs` offers the message to the consumers in `deliveries.rs`, and `push.rs` sends it to
//! the chosen consumer's gateway. The acknowledgement arrives in `commands.rs`, and `pending.rs` commits all waiting
//! settlements as one `CursorBatch` entry. The queue's rules are enforced by `length.rs`, `dead_letters.rs`,
//! `policy_limit.rs` and `auto_delete.rs`.
//!
//! On failover (`role.rs`), the new leader reads the log's tail to recognize resent publishes (`recent_appends.rs`),
//! and asks every live node which messages its consumers hold (`discovery.rs`). Unsettled messages that no consumer
//! claims are redelivered. Gateways keep each settlement until it is committed, and resend it to the new leader. Before
//! a planned transfer, the old leader records which messages it has delivered (`transfer.rs`).
pub(crate) mod append;
mod auto_delete;
mod body_sizes;
mod commands;
mod cursor_config;
mod dead_letters;
mod deliver;
mod deliveries;
mod discovery;
mod length;
mod look_ahead;
mod offset_check;
mod peek;
mod pending;
mod policy_limit;
mod push;
pub(crate) mod recent_appends;
mod role;
mod silent_nodes;
pub(crate) mod stats;
#[cfg(test)]
mod tests;
mod timers;
mod transfer;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use model::controller::topology::Arguments;
use model::cursor::ackset::{Ranges, Verdict};
use model::limits::{CURSOR_BYTES_FAILED, QUEUE_MS_MAX};
use node_base::retry::Retry;
use node_base::router::Liveness;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use self::auto_delete::Usage;
use self::body_sizes::BodySizes;
use self::deliveries::Deliveries;
use self::discovery::ConsumerDiscovery;
use self::length::Counting;
use self::look_ahead::LookAhead;
use self::offset_check::OffsetCheck;
use self::pending::{Decided, InFlight, PendingCommit};
use self::policy_limit::{EXHAUSTED, LimitCheck};
use self::push::Pushed;
use self::recent_appends::RecentAppends;
use self::timers::{GATEWAY_CHECK_INTERVAL, Timers};
use self::transfer::DeliveryRecord;
use super::gateway::QueueGateway;
use super::now::Now;
use crate::dead_letters::Round;
use crate::queue::handle::{Command, ConsumerSync};
use crate::served_log::{CURSOR, ServedLog};
use crate::{Topology, proposals};

/// The maximum number of messages that one step of a turn handles, for example by expiring or requeuing them.
const TURN_MAX: usize = 4_096;
/// The default consumer timeout. In effect a delivery lasts as long as its consumer, because clients such as Celery
/// hold tasks for days.
const CONSUMER_TIMEOUT_MS: i64 = QUEUE_MS_MAX;

/// Callbacks through which the leader loop tells the log's other components about a change of leadership.
pub(crate) trait LeadershipHooks: Send + Sync {
    /// Drops the cached state that is valid for only one Raft term.
    fn reset_caches(&self);

    /// Commits a stream's rules to its log if the metadata image has newer rules. A new leader calls this before it
    /// accepts requests.
    fn commit_rules(&self) -> BoxFuture<'_, proposals::Result<()>>;
}

/// The components that the leader loop depends on.
struct Services {
    gateway: QueueGateway,
    topology: Arc<dyn Topology>,
    hooks: Arc<dyn LeadershipHooks>,
}

/// The state of the leader loop of one queue replica. None of this state is replicated.
pub(crate) struct Leader {
    services: Services,
    log: Arc<ServedLog>,
    /// The Raft term that `deliveries` belongs to.
    term: u64,
    /// Whether this node leads in `term` and knows all committed entries.
    leads: bool,
    deliveries: Deliveries,
    /// The end of the log at the last delivery pass. A higher end means that new messages have arrived.
    seen_end: i64,
    timers: Timers,
    discovery: ConsumerDiscovery,
    pending: PendingCommit,
    in_flight: Option<InFlight>,
    /// Settlements that were rejected because the cursor is at its size limit. They wait here until the cursor has
    /// space, so that they do not block other settlements.
    deferred: PendingCommit,
    counting: Counting,
    background: Background,
    usage: Usage,
}

/// The asynchronous work that the leader loop polls between turns. Stepping down cancels all of it.
#[derive(Default)]
struct Background {
    pushes: FuturesUnordered<BoxFuture<'static, Pushed>>,
    dead_letters: Option<BoxFuture<'static, Round>>,
    /// The running read of the log's tail. A new leader opens the queue only after this read has finished.
    recent: Option<BoxFuture<'static, RecentAppends>>,
    /// The state of reading message keys ahead of delivery. Only a queue that is ordered by key has this state.
    ahead: Option<LookAhead>,
    checked: OffsetCheck,
    over_limit: LimitCheck,
    /// A `basic.get` that waits for a read of keys or for an offset check. Later commands wait behind the get, because
    /// one of them may remove its consumer.
    get: Option<Command>,
    deletion: Option<BoxFuture<'static, ()>>,
}

impl Leader {
    pub(crate) fn new(
        gateway: QueueGateway,
        topology: Arc<dyn Topology>,
        log: Arc<ServedLog>,
        hooks: Arc<dyn LeadershipHooks>,
    ) -> Self {
        Self {
            services: Services { gateway, topology, hooks },
            log,
            term: 0,
            leads: false,
            deliveries: Deliveries::new(0, &Arguments::default()),
            seen_end: 0,
            timers: Timers::new(),
            discovery: ConsumerDiscovery::over(),
            pending: PendingCommit::default(),
            in_flight: None,
            deferred: PendingCommit::default(),
            counting: Counting::default(),
            background: Background::default(),
            usage: Usage::default(),
        }
    }

    /// Runs the leader loop until the Raft group stops or the command channel closes.
    pub(crate) async fn run(mut self, mut commands: mpsc::Receiver<Command>) {
        let raft = self.log.local.raft().clone();
        let mut status = raft.status();
        let mut applied = raft.applied();
        let mut rules = self.log.watch_rules();
        let mut transfers = self.log.local.transfers().subscribe();
        loop {
            self.follow_role();
            // Read the clock once: a message that comes due between two readings would get no timer.
            let now = self.now();
            self.turn(now);

            let wake = self.next_wake(now);
            let takes_commands = !self.has_waiting_get() && !self.background.over_limit.delays_commands();
            tokio::select! {
                biased;
                changed = status.changed() => if changed.is_err() { break },
                decided = pending::decided(&mut self.in_flight) => self.decided(decided),
                Some(pushed) = self.background.pushes.next() => self.pushed(pushed),
                round = dead_letters::ended(&mut self.background.dead_letters) => self.dead_letters_sent(round),
                checked = self.background.over_limit.checked() => {
                    let configures = self.in_flight.as_ref().is_some_and(InFlight::configures);
                    let is_stored = self.log.cursor(|cursor| cursor.config().dead_letters) == Some(true);
                    let has_outbox = is_stored && !configures && !self.pending.configures();
                    checked.conclude(has_outbox, &mut self.pending, self.deliveries.dispatch());
                }
                recent = recent_appends::was_read(&mut self.background.recent) => self.log.queue_loop.remember(recent),
                () = BodySizes::measured(&mut self.counting.sizes) => {}
                read = look_ahead::was_read(&mut self.background.ahead) => {
                    self.learn_keys(read);
                    self.resume_get(&mut commands);
                }
                () = self.background.checked.progressed() => self.resume_get(&mut commands),
                () = auto_delete::replaced(&mut self.background.deletion) => self.restart(),
                Some(()) = self.discovery.answered() => {}
                Ok(()) = rules.changed() => self.deliveries.set_rules(&self.log.rules()),
                Ok(()) = transfers.changed() => {}
                command = commands.recv(), if takes_commands => match command {
                    Some(command) => self.take_batch(command, &mut commands),
                    None => break,
                },
                changed = applied.changed(), if self.log.local.role().leads => if changed.is_err() { break },
                () = sleep_until(wake.unwrap_or(self.timers.used)), if wake.is_some() => {}
            }
        }
        self.step_down();
    }

    fn now(&self) -> Now {
        self.log.context.queue_now()
    }

    /// Returns the time, by the steady clock, at which a delivery that starts at `now` times out.
    fn deadline(&self, now: Now) -> i64 {
        now.steady.saturating_add(self.timeout_ms())
    }

    fn timeout_ms(&self) -> i64 {
        self.log.rules().consumer_timeout_ms.unwrap_or(CONSUMER_TIMEOUT_MS)
    }

    /// Copies the delivery statistics to the `QueueHandle`, where other tasks can read them without waking the loop.
    fn publish_stats(&self) {
        *self.log.queue_loop.stats() = self.deliveries.stats(self.timeout_ms());
    }

    fn is_open(&self) -> bool {
        self.log.open.load(Ordering::Relaxed)
    }

    /// Whether the leader must delay delivery. It does so during a planned transfer, and while gateways may still claim
    /// messages that an earlier leader delivered, or report the single active consumer.
    fn holds_back(&self) -> bool {
        let is_discovering = !self.discovery.is_over() && (self.has_old() || self.log.rules().single_active_consumer);
        is_discovering || DeliveryRecord::of(self) != DeliveryRecord::Absent
    }

    /// Whether an earlier leader may have delivered messages that are still unsettled.
    fn has_old(&self) -> bool {
        self.log.cursor(|cursor| self.deliveries.has_old(cursor)) == Some(true)
    }

    /// Runs one pass of the leader loop: does all work that is due, then proposes the resulting cursor changes.
    fn turn(&mut self, now: Now) {
        if self.leads && self.is_open() && self.log.queue.is_stream() {
            self.forget_sources();
        } else if self.leads && self.is_open() {
            self.check_discovery();
            self.check_gateways();
            self.measure();
            let commands_first = !self.has_waiting_get();
            let is_offered = self.deliver_and_enforce(now, commands_first);
            self.look_ahead(now);
            self.end_if_unused();
            self.push();
            self.background.over_limit.start(&self.log, &self.services.topology);
            self.send_dead_letters();
            self.forget_sources();
            self.publish_stats();
            // If delivery has yielded to queued commands, counts wait too. They would otherwise include messages that
            // the next turn expires or drops.
            if is_offered || !self.log.queue_loop.has_commands() {
                self.answer_length_requests(now, is_offered);
            }
        }
        self.follow_transfers();
        self.propose();
    }

    fn push(&mut self) {
        for push in self.deliveries.pushes() {
            self.background.pushes.push(Box::pin(push::run(self.log.clone(), push)));
        }
    }

    /// Handles the outcome of a push to a gateway. Messages that are missing from the log can never be delivered, so
    /// they are settled as accepted.
    fn pushed(&mut self, pushed: Pushed) {
        let Pushed { to, attachment, missing, left, outcome } = pushed;
        for offset in missing {
            self.pending.settle(offset, Verdict::Accept);
        }

        match outcome {
            push::Outcome::Taken(receipt) => {
                self.deliveries.pushed(to, attachment, left);
                self.deliveries.follow_receipt(to, attachment, &receipt);
            }
            push::Outcome::Stale => self.deliveries.drop_stale(to, attachment),
            push::Outcome::Lost(push) if self.deliveries.attachment(to) == Some(attachment) => {
                self.background.pushes.push(Box::pin(push::again(self.log.clone(), *push)));
            }
            push::Outcome::Lost(_) => {}
        }
    }

    /// Stops waiting for the nodes that did not report their consumers to this new leader in time.
    fn check_discovery(&mut self) {
        let missed = self.discovery.overdue(&self.log.context.router);
        if missed.is_empty() {
            return;
        }
        if self.has_old() {
            tracing::warn!(
                queue = self.log.queue.name,
                ?missed,
                "some nodes did not report their consumers in time; redelivering the unacknowledged messages of \
                 those consumers"
            );
        }
        self.log.cursor(|cursor| self.deliveries.missed(cursor, missed));
    }

    /// Periodically drops the gateways whose nodes are dead or unresponsive, which frees their messages for redelivery.
    fn check_gateways(&mut self) {
        let me = self.log.context.node_id();
        if !self.deliveries.has_remote(me) || self.timers.gateways_checked.elapsed() < GATEWAY_CHECK_INTERVAL {
            return;
        }
        self.timers.gateways_checked = Instant::now();

        let router = &self.log.context.router;
        let boot = |node| if node == me { Some(0) } else { router.hears(node) };
        let mut dropped = self.deliveries.check_gateways(boot, |node| router.liveness(node) == Liveness::Ended);
        let disconnects_clients = |node| node != me && router.verdicts().of(node).disconnects_clients;
        dropped.extend(self.deliveries.check_outages(disconnects_clients));
        for node in dropped {
            tracing::warn!(
                queue = self.log.queue.name,
                node = node.0,
                "a node is not responding; redelivering the unacknowledged messages of its consumers"
            );
        }
    }

    /// Proposes the pending cursor changes as one entry, unless an entry is in flight or a retry delay is running.
    fn propose(&mut self) {
        if self.in_flight.is_some() || !self.leads || Instant::now() < self.timers.propose_at {
            return;
        }

        // The queue's policy may have changed since the cursor was opened. A message that is rejected at a policy's
        // delivery limit must reach the outbox first, because a config without dead letters would drop it.
        let exhausts = |commit: &PendingCommit| !commit.is_empty() && commit.settles(|verdict| verdict == EXHAUSTED);
        let needs_outbox = exhausts(&self.pending) || exhausts(&self.deferred);
        if self.is_open()
            && !needs_outbox
            && let Some(config) = self.missing_config()
        {
            self.pending.open(config);
        }
        self.log.cursor(|cursor| {
            self.pending.take_from(&mut self.deferred, || cursor.room().min(TURN_MAX));
            if self.pending.settles(pending::needs_note) && cursor.bytes() >= CURSOR_BYTES_FAILED {
                self.pending.forgive();
            }
        });
        if self.pending.is_empty() {
            return;
        }

        let end = self.log.local.raft().partition(|machine| machine.last_stable_offset()).unwrap_or(0);
        let keep = if self.pending.purges() { self.deliveries.dispatch().taken() } else { Ranges::default() };
        let pending = std::mem::take(&mut self.pending);
        let (in_flight, rest) = pending.propose(self.log.local.raft(), self.log.context.clock().now(), end, keep);
        self.in_flight = Some(in_flight);
        self.pending = rest;
    }

    /// Handles the outcome of the entry in flight: updates the in-memory state after a commit, or schedules a retry.
    fn decided(&mut self, decided: Decided) {
        self.in_flight = None;
        match decided {
            Decided::Committed { ranges, rewind, has_changes, refused, strained } => {
                if strained {
                    self.timers.dead_letters_at = Instant::now() + self.timers.dead_letter_backoff.longest();
                }
                self.deferred.append(refused);
                self.applied(ranges);
                if has_changes {
                    self.forget_keys();
                }
                if let Some(to) = rewind {
                    self.deliveries.dispatch().rewind(to);
                    self.background.checked.rewind(to);
                    self.counting.sizes = None;
                }
            }
            Decided::Failed(pending, why) => {
                self.pending.put_back(pending);
                self.timers.propose_at = Instant::now() + Retry::STANDARD.delay();
                let group = self.log.local.group().0;
                tracing::debug!(group, %why, "failed to commit the acknowledgements of a queue; retrying");
            }
        }
    }
}

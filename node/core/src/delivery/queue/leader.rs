//! The loop of one queue's leader: waits for an event, delivers what is due, and proposes the pending settlements as
//! one entry. Lives as long as the replica, and acts while the replica leads. For a stream it only opens the log.
//! Bounded: commands by `COMMANDS_MAX`,
//! deliveries by credit. Only the replicated cursor decides the state of a message.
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
mod push;
pub(crate) mod recent_appends;
mod role;
mod silent_nodes;
pub(crate) mod stats;
#[cfg(test)]
mod tests;
mod timers;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use model::controller::topology::Arguments;
use model::cursor::ackset::{Ranges, Verdict};
use model::limits::{CURSOR_BYTES_FAILED, QUEUE_MS_MAX};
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
use self::push::Pushed;
use self::recent_appends::RecentAppends;
use self::timers::{GATEWAY_CHECK_INTERVAL, Timers};
use super::gateway::QueueGateway;
use super::now::Now;
use crate::delivery::dead_letters::Round;
use crate::delivery::queue::handle::{Command, ConsumerSync, ReplySender};
use crate::delivery::served_log::{CURSOR, ServedLog};
use crate::delivery::{Topology, proposals};
use crate::router::Liveness;

/// The most messages that one turn dead-letters or requeues.
const TURN_MAX: usize = 4_096;
/// By default a delivery lasts as long as its consumer: Celery holds tasks for days.
const CONSUMER_TIMEOUT_MS: i64 = QUEUE_MS_MAX;
/// The pause after a failed proposal.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// What the other components of a log do when its leadership changes.
pub(crate) trait LeadershipHooks: Send + Sync {
    /// Forgets the state that is valid for one term only.
    fn reset_caches(&self);

    /// Commits the stream's rules to the log, if the image has newer rules. A new leader does this before it opens.
    fn commit_rules(&self) -> BoxFuture<'_, proposals::Result<()>>;
}

/// The other components that the loop calls.
struct Services {
    gateway: QueueGateway,
    topology: Arc<dyn Topology>,
    hooks: Arc<dyn LeadershipHooks>,
}

pub(crate) struct Leader {
    services: Services,
    log: Arc<ServedLog>,
    /// The Raft term that `deliveries` belongs to.
    term: u64,
    /// This node leads in `term` and knows all committed entries.
    leads: bool,
    deliveries: Deliveries,
    /// The end of the log when messages were last delivered.
    seen_end: i64,
    timers: Timers,
    discovery: ConsumerDiscovery,
    pending: PendingCommit,
    in_flight: Option<InFlight>,
    /// Settlements that a full cursor refused. They wait for room, and hold up nothing else.
    deferred: PendingCommit,
    counting: Counting,
    background: Background,
    usage: Usage,
}

/// The reads and sends that run beside the loop, and end with its term.
#[derive(Default)]
struct Background {
    pushes: FuturesUnordered<BoxFuture<'static, Pushed>>,
    dead_letters: Option<BoxFuture<'static, Round>>,
    /// The read of the log's tail after a takeover. The queue opens only when it is done.
    recent: Option<BoxFuture<'static, RecentAppends>>,
    /// Only while a queue with order by key delivers.
    ahead: Option<LookAhead>,
    checked: OffsetCheck,
    /// A get that waits for keys or for a check. Later commands wait behind it, since one of them may end its consumer.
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

    /// Serves until the raft is gone.
    pub(crate) async fn run(mut self, mut commands: mpsc::Receiver<Command>) {
        let raft = self.log.local.raft().clone();
        let mut status = raft.status();
        let mut applied = raft.applied();
        let mut rules = self.log.watch_rules();
        loop {
            self.follow_role();
            // Read the clock once: a message that comes due between two readings would get no timer.
            let now = self.now();
            self.turn(now);

            let wake = self.next_wake(now);
            let takes_commands = !self.has_waiting_get();
            tokio::select! {
                biased;
                changed = status.changed() => if changed.is_err() { break },
                decided = pending::decided(&mut self.in_flight) => self.decided(decided),
                Some(pushed) = self.background.pushes.next() => self.pushed(pushed),
                round = dead_letters::ended(&mut self.background.dead_letters) => self.dead_letters_sent(round),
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

    fn deadline(&self, now: Now) -> i64 {
        now.steady.saturating_add(self.timeout_ms())
    }

    fn timeout_ms(&self) -> i64 {
        self.log.rules().consumer_timeout_ms.unwrap_or(CONSUMER_TIMEOUT_MS)
    }

    /// Publishes the loop's statistics in the handle.
    fn publish_stats(&self) {
        *self.log.queue_loop.stats() = self.deliveries.stats(self.timeout_ms());
    }

    fn is_open(&self) -> bool {
        self.log.open.load(Ordering::Relaxed)
    }

    /// Whether delivery must wait, because gateways may still claim an earlier leader's deliveries, or report the
    /// single active consumer.
    fn holds_back(&self) -> bool {
        !self.discovery.is_over() && (self.has_old() || self.log.rules().single_active_consumer)
    }

    fn has_old(&self) -> bool {
        self.log.cursor(|cursor| self.deliveries.has_old(cursor)) == Some(true)
    }

    /// Does the work that the cursor's state and the timers make due.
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
            self.send_dead_letters();
            self.forget_sources();
            self.publish_stats();
            // A count must not include what the next turn ends.
            if is_offered || !self.log.queue_loop.has_commands() {
                self.answer_length_requests(now, is_offered);
            }
        }
        self.propose();
    }

    fn push(&mut self) {
        for push in self.deliveries.pushes() {
            self.background.pushes.push(Box::pin(push::run(self.log.clone(), push)));
        }
    }

    fn pushed(&mut self, pushed: Pushed) {
        let Pushed { to, attachment, missing, left, outcome } = pushed;
        for offset in missing {
            self.pending.settle(offset, Verdict::Accept);
        }

        match outcome {
            push::Outcome::Taken => self.deliveries.pushed(to, attachment, left),
            push::Outcome::Stale => self.deliveries.drop_stale(to, attachment),
            push::Outcome::Lost(push) if self.deliveries.attachment(to) == Some(attachment) => {
                self.background.pushes.push(Box::pin(push::again(self.log.clone(), *push)));
            }
            push::Outcome::Lost(_) => {}
        }
    }

    /// Gives up on the nodes that did not report their consumers in time.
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

    /// Drops the gateways that are dead or silent.
    fn check_gateways(&mut self) {
        let me = self.log.context.node_id();
        if !self.deliveries.has_remote(me) || self.timers.gateways_checked.elapsed() < GATEWAY_CHECK_INTERVAL {
            return;
        }
        self.timers.gateways_checked = Instant::now();

        let router = &self.log.context.router;
        let boot = |node| if node == me { Some(0) } else { router.hears(node) };
        for node in self.deliveries.check_gateways(boot, |node| router.liveness(node) == Liveness::Ended) {
            tracing::warn!(
                queue = self.log.queue.name,
                node = node.0,
                "a node is not responding; redelivering the unacknowledged messages of its consumers"
            );
        }
    }

    fn propose(&mut self) {
        if self.in_flight.is_some() || !self.leads || Instant::now() < self.timers.propose_at {
            return;
        }

        // The queue's policy may have changed since the cursor was opened.
        if self.is_open()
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
                self.timers.propose_at = Instant::now() + RETRY_DELAY;
                let group = self.log.local.group().0;
                tracing::debug!(group, %why, "failed to commit the acknowledgements of a queue; retrying");
            }
        }
    }
}

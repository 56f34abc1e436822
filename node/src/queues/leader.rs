//! The leader of one queue: opens the cursor, delivers messages, and proposes pending settlements as one entry. Owns
//! the timers for expiry, delays and consumer timeouts. Lives as long as the replica, and acts while the replica leads.
//! Bounded: commands by `COMMANDS_MAX`, deliveries by credit. Only the replicated cursor decides the state of a
//! message.
pub(super) mod append;
mod consumed;
mod deliver;
mod deliveries;
mod discovery;
mod handle;
mod letters;
mod pace;
mod peek;
mod pending;
mod push;
mod recent;
mod shown;
mod strays;
#[cfg(test)]
mod tests;
mod unused;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use model::NodeId;
use model::controller::topology::Arguments;
use model::cursor::CursorCommand;
use model::cursor::ackset::{Config, Place, Ranges, Verdict};
use model::limits::QUEUE_MS_MAX;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use self::deliveries::{ConsumerUpdate, Deliveries};
use self::discovery::ConsumerDiscovery;
use self::handle::{COMMANDS_MAX, ReplySender};
pub(super) use self::handle::{CURSOR, Command, Handle};
use self::letters::Round;
use self::pending::{Change, Decided, InFlight, PendingCommit};
use self::push::Pushed;
use self::recent::Recent;
use super::Queues;
use crate::peer::queues::{Response, Settled};
use crate::router::Liveness;

/// The longest sleep towards a wall-clock time.
const CLOCK_LOOK: Duration = Duration::from_secs(5);
/// How often remote gateways are checked for liveness.
const LOOK: Duration = Duration::from_millis(500);
/// The most messages that one turn dead-letters or requeues.
const TURN_MAX: usize = 4_096;
/// By default a delivery lasts as long as its consumer: Celery holds tasks for days.
const CONSUMER_TIMEOUT_MS: i64 = QUEUE_MS_MAX;
/// The pause after a failed proposal.
const AGAIN: Duration = Duration::from_millis(50);
/// The pause after a full cursor refuses settlements: dead letters have to leave first.
const FULL_PAUSE: Duration = Duration::from_millis(200);
/// How often sources of dead letters are checked, and how long a deleted one is remembered, so that its last letters
/// arrive first.
const FORGET: Duration = Duration::from_secs(60);
/// The first and the longest pause after a failed round of dead letters; it doubles each time.
const LETTERS_PAUSES: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(200));

/// The time, by two clocks.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Now {
    /// Milliseconds since 1970: when messages are due, and expire.
    pub(super) wall: i64,
    /// Milliseconds that never go back: how long a delivery lasts.
    pub(super) steady: i64,
}

pub(super) struct Leader {
    queues: Queues,
    handle: Arc<Handle>,
    /// The Raft term that `deliveries` belongs to.
    term: u64,
    /// This node leads in `term` and knows all committed entries.
    leads: bool,
    deliveries: Deliveries,
    timers: Timers,
    discovery: ConsumerDiscovery,
    pending: PendingCommit,
    in_flight: Option<InFlight>,
    pushes: FuturesUnordered<BoxFuture<'static, Pushed>>,
    letters: Option<BoxFuture<'static, Round>>,
    /// The read of the log's tail after a takeover. The queue opens only when it is done.
    recent: Option<BoxFuture<'static, Recent>>,
    /// The queue had consumers in this term or, if it is auto-delete, in an earlier one.
    had_consumers: bool,
    /// The queue is being deleted.
    ending: bool,
}

struct Timers {
    /// The earliest time of the next proposal.
    propose_at: Instant,
    letters_at: Instant,
    letters_pause: Duration,
    /// The last liveness check of gateways.
    looked: Instant,
    /// The last check for deleted sources of dead letters.
    sources: Instant,
    /// When this term began.
    led: Instant,
    /// The last use of the queue, for `x-expires`.
    used: Instant,
    /// The last warning about `QUEUE_HELD_MAX`.
    warned: Option<Instant>,
}

enum Woken {
    Turn,
    Ended,
}

impl Leader {
    pub(super) fn new(queues: Queues, handle: Arc<Handle>) -> Self {
        let now = Instant::now();
        let timers = Timers {
            propose_at: now,
            letters_at: now,
            letters_pause: LETTERS_PAUSES.0,
            looked: now,
            sources: now,
            led: now,
            used: now,
            warned: None,
        };
        Self {
            queues,
            handle,
            term: 0,
            leads: false,
            deliveries: Deliveries::new(0, &Arguments::default()),
            timers,
            discovery: ConsumerDiscovery::over(),
            pending: PendingCommit::default(),
            in_flight: None,
            pushes: FuturesUnordered::new(),
            letters: None,
            recent: None,
            had_consumers: false,
            ending: false,
        }
    }

    /// Serves until the raft is gone.
    pub(super) async fn run(mut self, mut commands: mpsc::Receiver<Command>) {
        let raft = self.handle.local.raft().clone();
        let mut status = raft.status();
        let mut applied = raft.applied();
        let mut rules = self.handle.watch_rules();
        loop {
            self.follow_role();
            // Read the clock once: a message that comes due between two readings would get no timer.
            let now = self.now();
            self.turn(now);
            let next = self.next(now);
            let woken = tokio::select! {
                biased;
                changed = status.changed() => if changed.is_err() { Woken::Ended } else { Woken::Turn },
                decided = pending::decided(&mut self.in_flight) => { self.decided(decided); Woken::Turn }
                Some(pushed) = self.pushes.next() => { self.pushed(pushed); Woken::Turn }
                round = letters::ended(&mut self.letters) => { self.sent(round); Woken::Turn }
                recent = recent::was_read(&mut self.recent) => { self.handle.remember(recent); Woken::Turn }
                Some(()) = self.discovery.answered() => Woken::Turn,
                Ok(()) = rules.changed() => { self.deliveries.follow(&self.handle.rules()); Woken::Turn }
                command = commands.recv() => match command {
                    Some(command) => { self.take_batch(command, &mut commands); Woken::Turn }
                    None => Woken::Ended,
                },
                changed = applied.changed(), if self.handle.local.role().leads => if changed.is_err() { Woken::Ended } else { Woken::Turn },
                () = sleep_until(next.unwrap_or(self.timers.used)), if next.is_some() => Woken::Turn,
            };
            if matches!(woken, Woken::Ended) {
                return self.step_down();
            }
        }
    }

    fn now(&self) -> Now {
        self.queues.queue_now()
    }

    fn deadline(&self, now: Now) -> i64 {
        now.steady.saturating_add(self.timeout_ms())
    }

    fn timeout_ms(&self) -> i64 {
        self.handle.rules().consumer_timeout_ms.unwrap_or(CONSUMER_TIMEOUT_MS)
    }

    /// Publishes the loop's statistics in the handle.
    fn show(&self) {
        *self.handle.shown() = self.deliveries.shown(self.timeout_ms());
    }

    fn is_open(&self) -> bool {
        self.handle.open.load(Ordering::Relaxed)
    }

    /// Takes over once this node leads and knows all committed entries.
    /// Deliveries are kept while the term stays the same.
    fn follow_role(&mut self) {
        let raft = self.handle.local.raft();
        let leads = raft.knows_end();
        let term = raft.status_now().term;
        if leads && term != self.term {
            self.step_down();
            self.term = term;
            self.leads = true;
            self.take_over();
        }
        self.leads = leads && term == self.term;
        if !self.leads {
            self.handle.open.store(false, Ordering::Release);
            self.pending.dismiss();
        } else if !self.is_open() && self.recent.is_none() && self.in_flight.is_none() && self.pending.is_empty() {
            self.open();
        }
    }

    fn take_over(&mut self) {
        let old_below = self.handle.local.raft().partition(|machine| machine.high_watermark()).unwrap_or(0);
        self.deliveries = Deliveries::new(old_below, &self.handle.rules());
        let now = Instant::now();
        self.timers.looked = now;
        self.timers.led = now;
        self.timers.used = now;
        let has_old = self.handle.cursor(|cursor| self.deliveries.has_old(cursor)) == Some(true);
        let rules = self.handle.rules();
        let is_consumed = self.handle.cursor(|cursor| consumed::is_marked(&rules, cursor.config())) == Some(true);
        self.had_consumers = is_consumed;
        self.ending = false;
        self.recent = Some(Box::pin(recent::read(self.queues.clone(), self.handle.local.clone())));
        let may_have_consumers = has_old || is_consumed;
        self.discovery = if may_have_consumers {
            ConsumerDiscovery::start(&self.queues, self.handle.local.group())
        } else {
            ConsumerDiscovery::over()
        };
    }

    /// Opens the cursor, unless it is open and has these rules.
    fn open(&mut self) {
        match self.other_config() {
            None => self.handle.open.store(true, Ordering::Release),
            Some(config) => self.pending.open(config),
        }
    }

    /// The config that the cursor needs; `None` if it has that config already.
    fn other_config(&self) -> Option<Config> {
        let rules = self.handle.rules();
        let leaves_word = self.handle.queue.spec.auto_delete && self.had_consumers;
        let config = if leaves_word { consumed::marked(&rules) } else { rules.cursor() };
        let config = Config { priority: self.handle.queue.spec.priority_default(), ..config };
        let same = self.handle.cursor(|cursor| *cursor.config() == config) == Some(true);
        (!same).then_some(config)
    }

    /// Closes the queue, refuses all waiting callers and drops the work in flight.
    fn step_down(&mut self) {
        self.handle.open.store(false, Ordering::Release);
        std::mem::take(&mut self.pending).dismiss();
        if let Some(in_flight) = self.in_flight.take() {
            in_flight.refuse();
        }
        self.pushes = FuturesUnordered::new();
        self.letters = None;
        self.recent = None;
    }

    /// Handles `first` and the commands queued behind it.
    fn take_batch(&mut self, first: Command, commands: &mut mpsc::Receiver<Command>) {
        self.take(first);
        for _ in 0..COMMANDS_MAX {
            let Ok(next) = commands.try_recv() else { return };
            self.take(next);
        }
    }

    fn take(&mut self, command: Command) {
        if !self.leads || !self.is_open() {
            return command.refuse();
        }
        let now = self.now();
        let handle = self.handle.clone();
        let deadline = self.deadline(now);
        if !matches!(command, Command::Peek { .. } | Command::View { .. } | Command::Missing(_)) {
            self.timers.used = Instant::now();
        }
        match command {
            Command::SyncConsumers { from, attachment, all, consumers, gone, responder } => {
                let deliveries = &mut self.deliveries;
                // Remove consumers before adding any: one of them may be exclusive.
                if deliveries.attachment(from) == Some(attachment) {
                    deliveries.gone(from, gone);
                }
                let update = ConsumerUpdate { from, attachment, all, consumers: &consumers };
                let synced =
                    handle.cursor(|cursor| deliveries.sync_consumers(cursor, update, deadline)).and_then(Result::ok);
                if all && synced.is_some() {
                    self.discovery.synced(from);
                }
                deliveries.set_boot(from, self.queues.router.hears(from));
                self.answer_consumers(responder, synced.map_or(Response::NotHere, Response::ConsumersSynced));
            }
            Command::Settle { from, settled, responder } => self.settle(from, &settled, now, responder),
            Command::Get { responder, .. } | Command::Purge(responder) if self.holds_back() => {
                drop(responder.send(Response::NotHere))
            }
            Command::Get { from, attachment, consumer, responder } => {
                let deliveries = &mut self.deliveries;
                let got = handle.cursor(|cursor| {
                    let got = deliveries.get(cursor, from, attachment, consumer, now, deadline)?;
                    Some(got.map(|outgoing| (push::item(&outgoing, 0), deliveries.ready(cursor, now.wall))))
                });
                let _gone = responder.send(got.flatten().map_or(Response::NotHere, Response::Got));
            }
            Command::Missing(offsets) => {
                offsets.into_iter().for_each(|offset| self.pending.settle(offset, Verdict::Accept))
            }
            Command::Purge(responder) => self.pending.change(Change::Purge, responder),
            Command::Count(responder) => {
                self.show();
                let counts = handle.cursor(|cursor| handle.shown().counts(cursor, now)).unwrap_or_default();
                let _gone = responder.send(Response::Counted(counts));
            }
            Command::Peek { from, count, responder } => {
                let peeked = handle.cursor(|cursor| self.deliveries.peek(cursor, from, count, now));
                let _gone = responder.send(peeked.map_or(Response::NotHere, Response::Peeked));
            }
            Command::View { from, count, responder } => {
                handle.cursor(|cursor| drop(responder.send(self.deliveries.view(cursor, from, count, now))));
            }
            Command::Seek { to, responder } => self.pending.change(Change::Seek(to), responder),
        }
    }

    fn settle(&mut self, from: NodeId, settled: &[Settled], now: Now, responder: ReplySender) {
        let deliveries = &mut self.deliveries;
        let pending = &mut self.pending;
        let handle = &self.handle;
        handle.cursor(|cursor| {
            for one in settled {
                if let Some(verdict) = deliveries.settle(cursor, from, one, now) {
                    pending.settle(one.offset, verdict);
                }
            }
        });
        // A resent settlement may already be pending or in flight; its reply waits for that commit.
        match &mut self.in_flight {
            Some(in_flight) if self.pending.settlements() == 0 => in_flight.reply_when_committed(responder),
            _ => self.pending.reply_when_committed(responder),
        }
    }

    /// Whether delivery must wait, because gateways may still claim an earlier leader's deliveries.
    fn holds_back(&self) -> bool {
        !self.discovery.is_over() && self.handle.cursor(|cursor| self.deliveries.has_old(cursor)) == Some(true)
    }

    /// Does the work that the cursor's state and the timers make due.
    fn turn(&mut self, now: Now) {
        if self.leads && self.is_open() {
            self.check_discovery();
            self.look();
            if !self.holds_back() {
                self.keep_rules(now);
            }
            self.push();
            self.send_letters();
            self.forget_sources();
            self.show();
        }
        self.propose();
    }

    fn push(&mut self) {
        for push in self.deliveries.pushes() {
            self.pushes.push(Box::pin(push::run(self.queues.clone(), self.handle.clone(), push)));
        }
    }

    fn pushed(&mut self, pushed: Pushed) {
        let Pushed { to, attachment, missing, left, outcome } = pushed;
        missing.into_iter().for_each(|offset| self.pending.settle(offset, Verdict::Accept));
        match outcome {
            push::Outcome::Taken => self.deliveries.pushed(to, attachment, left),
            push::Outcome::Stale => self.deliveries.drop_stale(to, attachment),
            push::Outcome::Lost(push) if self.deliveries.attachment(to) == Some(attachment) => {
                let queues = self.queues.clone();
                let handle = self.handle.clone();
                self.pushes.push(Box::pin(push::again(queues, handle, push)));
            }
            push::Outcome::Lost(_) => {}
        }
    }

    /// Gives up on the nodes that did not report their consumers in time.
    fn check_discovery(&mut self) {
        let missed = self.discovery.look(&self.queues.router);
        if !missed.is_empty() {
            let queue = &self.handle.queue.name;
            tracing::warn!(queue, ?missed, "nodes did not say in time what their consumers hold: others get it");
            self.handle.cursor(|cursor| self.deliveries.missed(cursor, missed));
        }
    }

    /// Drops dead gateways, and deletes the queue if it is unused.
    fn look(&mut self) {
        if self.deliveries.has_remote(self.queues.node_id()) && self.timers.looked.elapsed() >= LOOK {
            self.timers.looked = Instant::now();
            let me = self.queues.node_id();
            let router = &self.queues.router;
            let boot = |node| if node == me { Some(0) } else { router.hears(node) };
            for node in self.deliveries.look(boot, |node| router.liveness(node) == Liveness::Ended) {
                let queue = &self.handle.queue.name;
                tracing::warn!(queue, node = node.0, "a node does not answer: others get what its consumers hold");
            }
        }
        self.end_if_unused();
    }

    fn propose(&mut self) {
        if self.in_flight.is_some() || !self.leads || Instant::now() < self.timers.propose_at {
            return;
        }
        // The queue's policy may have changed since the cursor was opened.
        if let Some(config) = self.other_config().filter(|_| self.is_open()) {
            self.pending.open(config);
        }
        if self.pending.is_empty() {
            return;
        }
        let end = self.handle.local.raft().partition(|machine| machine.high_watermark()).unwrap_or(0);
        let keep = if self.pending.purges() { self.deliveries.dispatch().taken() } else { Ranges::default() };
        let pending = std::mem::take(&mut self.pending);
        let (in_flight, rest) = pending.propose(self.handle.local.raft(), self.queues.clock().wall_ms(), end, keep);
        self.in_flight = Some(in_flight);
        self.pending = rest;
    }

    fn decided(&mut self, decided: Decided) {
        self.in_flight = None;
        match decided {
            Decided::Committed { ranges, rewind, refused, strained } => {
                if strained {
                    self.timers.letters_at = Instant::now() + LETTERS_PAUSES.1;
                }
                if !refused.is_empty() {
                    self.pending.put_back(refused);
                    self.timers.propose_at = Instant::now() + FULL_PAUSE;
                }
                self.applied(ranges);
                rewind.into_iter().for_each(|to| self.deliveries.dispatch().rewind(to));
            }
            Decided::Failed(pending, why) => {
                self.pending.put_back(pending);
                self.timers.propose_at = Instant::now() + AGAIN;
                tracing::debug!(group = self.handle.local.group().0, why, "what became of messages is not committed");
            }
        }
    }

    /// When the next timer is due.
    fn next(&mut self, now: Now) -> Option<Instant> {
        if !self.leads || !self.is_open() {
            return self.next_proposal();
        }
        let here = Instant::now();
        let until = |at: i64, now: i64| here + Duration::from_millis(u64::try_from(at - now).unwrap_or(0).max(1));
        let times = self.handle.cursor(|cursor| (cursor.due_after(now.wall), cursor.expiry_after(now.wall)));
        let (due, expiry) = times.unwrap_or_default();
        let due = due.filter(|_| self.deliveries.has_consumers() || self.handle.length_max().is_some());
        // A clock may be corrected meanwhile.
        let walls = [due, expiry].into_iter().flatten().map(|at| until(at, now.wall).min(here + CLOCK_LOOK));
        let deliveries = [self.deliveries.next_deadline(), self.deliveries.again_at(now)].into_iter().flatten();
        let steady = deliveries.map(|at| until(at, now.steady)).min();
        let remote = self.deliveries.has_remote(self.queues.node_id()).then_some(self.timers.looked + LOOK);
        let discovery = (!self.discovery.is_over()).then(|| self.discovery.until.min(Instant::now() + discovery::LOOK));
        let unused = self.is_unused_since().filter(|_| !self.ending);
        let letters = self.may_send_letters().then_some(self.timers.letters_at.max(here));
        let expires = self.expires_at().filter(|_| !self.ending && !self.deliveries.has_consumers());
        walls
            .chain([steady, remote, discovery, unused, letters, expires, self.next_proposal()].into_iter().flatten())
            .min()
    }

    /// `None` while a proposal is in flight, since its outcome wakes the loop.
    fn next_proposal(&self) -> Option<Instant> {
        (self.leads && self.in_flight.is_none() && !self.pending.is_empty()).then_some(self.timers.propose_at)
    }

    /// A round of dead letters waits until the last round's commands are committed; it would otherwise repeat them.
    fn may_send_letters(&self) -> bool {
        let idle = self.letters.is_none() && self.in_flight.is_none() && self.pending.is_empty();
        idle && self.handle.cursor(|cursor| cursor.counts(0).dead_pending > 0) == Some(true)
    }

    fn send_letters(&mut self) {
        if self.timers.letters_at <= Instant::now() && self.may_send_letters() {
            self.letters = Some(Box::pin(letters::round(self.queues.clone(), self.handle.clone())));
        }
    }

    /// Forgets deleted sources of dead letters. That is safe because group ids are never reused.
    fn forget_sources(&mut self) {
        if self.timers.sources.elapsed() < FORGET {
            return;
        }
        self.timers.sources = Instant::now();
        let image = self.queues.image();
        let handle = &self.handle;
        let is_gone = |source: &Place| {
            let is_missing = source.group < image.next_group && image.partition_of_group(source.group).is_none();
            handle.is_missing_for(FORGET, *source, is_missing)
        };
        let raft = handle.local.raft();
        let gone =
            raft.partition(|machine| machine.inbox().sources().map(|(source, _)| source).filter(is_gone).collect());
        let gone: Vec<Place> = gone.unwrap_or_default();
        gone.into_iter().take(TURN_MAX).for_each(|source| self.pending.add(CursorCommand::ForgetSource(source)));
    }

    fn sent(&mut self, round: Round) {
        self.letters = None;
        if round.failed {
            self.timers.letters_at = Instant::now() + self.timers.letters_pause;
            self.timers.letters_pause = (self.timers.letters_pause * 2).min(LETTERS_PAUSES.1);
        } else {
            self.timers.letters_pause = LETTERS_PAUSES.0;
        }
        let run = |command| CursorCommand::Run { cursor: CURSOR, command };
        round.commands.into_iter().for_each(|command| self.pending.add(run(command)));
    }
}

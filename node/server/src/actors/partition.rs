//! The actor of one partition replica: opens its Raft group, admits appends, proposes all that waits in one turn.
//! Owns the replica's entry in the router, and every task that runs for the replica (`partition/tasks.rs`).
//! Each append holds a charge of the node's memory budget until it is answered.
//! Appends stay in the inbox while the disk's queue is full.
//! Invariant: jobs are proposed in the order of the inbox; every job is answered, whatever happens.
//! No proposal is made until Raft has accepted the previous one, or its jobs have been rejected.
mod tasks;

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt;
use model::command::{Flags, Payload};
use model::level::Level;
use model::partition::PartitionMachine;
use model::planted::{self, Bug};
use model::{GroupId, NodeId, ReplicaId};
use node_base::router::partition::Placement;
use node_base::router::shard::ShardHandle;
use node_base::router::{AppendJob, Inbox, LocalPartition, Refused, Router, WakeReason};
use node_base::tasks::Panicked;
use node_cluster::Context;
use node_cluster::compression::codec_of;
use node_cluster::log::entries::{answer, pack, reject_overtaking, time_for};
use node_cluster::log::linger::{Linger, LingerLimits};
use node_cluster::log::retention;
use node_groups::coordinator::Coordinator;
use node_services::handles::NodeHandles;
use ractor::{Actor, ActorProcessingErr, ActorRef};
use raft::{Kind, ProposeError, Proposed};
use storage::compression::Compressor;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

pub use self::tasks::Event;
use self::tasks::OwnedTasks;

/// Bytes and batches of one turn: several entries in one proposal.
const TURN_BYTES: usize = 4 << 20;
const TURN_BATCHES: usize = 2048;
/// How long appends are held after the quorum fell silent: as long as a node counts as paused.
const HELD_MAX: Duration = Duration::from_secs(5);
/// How often an undecided proposal checks whether another node has become the leader.
const REPLACED_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long a replaced leader waits to learn the outcome of a proposal, which saves its producers a retry.
const REPLACED_TIMEOUT: Duration = Duration::from_secs(2);

/// How long an opened group without a live quorum holds its opening permit.
const OPENING: Duration = Duration::from_millis(300);
/// How long an opened group with a live quorum holds its opening permit while it has no leader. Must exceed an election
/// on a busy machine, or thousands of elections run at once and never finish.
const ELECTING: Duration = Duration::from_secs(10);
/// How often a group that holds an opening permit or appends is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long a group keeps its opening permit after the election, waiting to fall asleep. A node can carry only a
/// limited number of awake groups.
const SETTLING: Duration = Duration::from_secs(1);

/// One replica to run.
#[derive(Clone)]
pub struct Assignment {
    pub placement: Placement,
    pub group: GroupId,
    /// A log or a coordinator shard.
    pub kind: Kind,
    /// This node's replica.
    pub replica: ReplicaId,
    /// The replicas of the first placement, while the group may be new. The first is the preferred leader and founder.
    pub founders: Option<Vec<ReplicaId>>,
    /// Set for the only replica of a new queue, which needs no opening permit: a client is waiting, and the election
    /// cannot time out.
    pub opens_at_once: bool,
}

pub enum Message {
    /// Appends wait in the inbox.
    Work,
    /// The latest proposal is in the leader's log.
    Accepted,
    /// A proposal is decided.
    Decided {
        /// The value of `State::proposals` after the proposal was made.
        number: u64,
        /// The size of the proposal.
        bytes: usize,
        /// Time from proposal to decision.
        took: Duration,
        /// Bytes in the inbox at the decision, before any caller got its reply.
        waiting: usize,
    },
    /// The linger time is over, or held appends are due for another look.
    Lingered,
    /// The result of waking a sleeping leader.
    Woken(Result<(), ProposeError>),
    /// The role may have changed.
    Role,
    /// A task may have to start or stop.
    Supervise(Event),
    /// A task that the actor cannot work without has panicked.
    TaskFailed(Panicked),
    /// Fail, to show that only this partition restarts (tests and fault drills).
    Panic,
    /// The topic is gone, or the replica was taken away: destroy it and its data.
    Destroy,
}

pub struct Partition {
    pub context: Arc<Context>,
    pub handles: Arc<NodeHandles>,
    /// Outlives this actor, so a restart loses no queued append.
    pub inbox: Arc<Inbox>,
}

/// A running replica.
pub struct State {
    local: Arc<LocalPartition>,
    linger: Linger,
    compressor: Compressor,
    /// When the next timer sends `Lingered`.
    timer_at: Option<Instant>,
    /// The Raft group is being woken; appends wait.
    waking: bool,
    /// How many proposals this actor has made.
    proposals: u64,
    /// Raft may still reject the latest proposal; appends wait.
    awaits_acceptance: bool,
    /// Since when appends have found no quorum, in this term.
    without_quorum: Option<Instant>,
    term: u64,
    /// The last term for which this replica's leadership was logged.
    led_term: u64,
    /// Tasks that end with the actor, even if it fails.
    watches: JoinSet<()>,
    tasks: OwnedTasks,
}

impl Actor for Partition {
    type Msg = Message;
    type State = State;
    type Arguments = Assignment;

    async fn pre_start(&self, myself: ActorRef<Message>, assignment: Assignment) -> Result<State, ActorProcessingErr> {
        // An only voter leads as soon as it opens, and would expire messages by a clock that nothing has checked.
        if self.is_only_voter_among_nodes(assignment.group) {
            self.context.peers.first_heartbeat(self.context.router.uptime()).await;
        }

        let opening_permit = match assignment.opens_at_once {
            true => None,
            false => Some(self.context.openings.clone().acquire_owned().await?),
        };
        let raft = self.open(&assignment, opening_permit).await?;
        let image = self.context.image.borrow().clone();
        retention::space_checkpoints(&self.context, &image, &assignment.placement, &raft);
        let traffic = self.context.metrics.traffic_of(&assignment.placement.topic);
        let linger = Linger::new(LingerLimits::LEADER.for_topic(&assignment.placement.topic));
        let local = LocalPartition::new(assignment.placement, raft, self.inbox.clone(), traffic, &self.context.memory);

        let mut watches = JoinSet::new();
        let local = match assignment.kind {
            Kind::Coordinator => self.coordinate(local, &mut watches, &myself),
            _ => Arc::new(local),
        };
        let watching_role = watch_role(&local, self.context.router.clone(), myself.clone());
        watches.spawn(self.task(&myself, "partition role", watching_role));
        watches.spawn(self.task(&myself, "partition progress", watch_progress(&local, myself.clone())));

        let actor = myself.clone();
        self.inbox.attach(Box::new(move |reason| {
            let _stopping = actor.cast(match reason {
                WakeReason::Appends => Message::Work,
                WakeReason::Delivery => Message::Supervise(Event::DeliveryRequested),
            });
        }));
        // No producer's batch may pass before `supervise` has found out whether a queue's rules apply to it.
        self.inbox.hold_produced();
        self.context.router.insert(local.clone());
        let mut state = State {
            local,
            linger,
            compressor: Compressor::default(),
            timer_at: None,
            waking: false,
            proposals: 0,
            awaits_acceptance: false,
            without_quorum: None,
            term: 0,
            led_term: 0,
            watches,
            tasks: OwnedTasks::default(),
        };
        self.supervise(&myself, Event::MetadataChanged, &mut state);
        Ok(state)
    }

    async fn handle(
        &self,
        myself: ActorRef<Message>,
        message: Message,
        state: &mut State,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            Message::Work => self.propose(&myself, state),
            Message::Accepted => {
                state.awaits_acceptance = false;
                self.propose(&myself, state);
            }
            Message::Decided { number, bytes, took, waiting } => {
                if number == state.proposals && std::mem::take(&mut state.awaits_acceptance) {
                    // The queued appends would overtake the rejected ones.
                    self.redirect(state);
                }
                state.linger.decided(bytes, took, waiting, Instant::now());
                self.propose(&myself, state);
            }
            Message::Lingered => {
                state.timer_at = state.timer_at.filter(|at| *at > Instant::now());
                self.propose(&myself, state);
            }
            Message::Woken(outcome) => {
                state.waking = false;
                match outcome {
                    Ok(()) => {
                        state.without_quorum = None;
                        self.propose(&myself, state);
                    }
                    Err(_no_quorum) => self.hold(&myself, state),
                }
            }
            Message::Role => {
                let raft = state.local.raft();
                self.context.groups.quarantine_if_stopped_by_damage(raft.id());
                if let Some(reason) = raft.quarantined() {
                    self.context.router.quarantine(raft.id(), reason);
                }
                super::check_runs(raft)?;
                self.role(state);
                if !planted::is(Bug::ChangeForgotten) {
                    self.follow_reassignment(&myself, state);
                }
                self.propose(&myself, state);
            }
            Message::Supervise(event) => self.supervise(&myself, event, state),
            Message::TaskFailed(panicked) => return Err(panicked.into()),
            Message::Panic => panic!("a partition was told to fail"),
            Message::Destroy => {
                self.leave(state, "the replica was removed from this node");
                let raft = state.local.raft();
                self.context.groups.destroy(raft.id(), raft.replica()).await?;
                myself.stop(Some(super::DESTROYED.to_owned()));
            }
        }
        Ok(())
    }

    async fn post_stop(&self, _: ActorRef<Message>, state: &mut State) -> Result<(), ActorProcessingErr> {
        self.leave(state, "the node is stopping");
        // A destroyed group is closed already.
        let _closed = self.context.groups.close(state.local.group()).await;
        Ok(())
    }
}

impl Partition {
    /// A task whose panic fails this actor, so that both start again.
    fn task<F: Future<Output = ()> + Send + 'static>(
        &self,
        myself: &ActorRef<Message>,
        name: &'static str,
        work: F,
    ) -> impl Future<Output = ()> + use<F> {
        let myself = myself.clone();
        self.context.tasks.restartable(name, work).map(move |ended| {
            if let Err(panicked) = ended {
                let _stopping = myself.cast(Message::TaskFailed(panicked));
            }
        })
    }

    /// Whether the group has one voter, and the cluster has further nodes.
    fn is_only_voter_among_nodes(&self, group: GroupId) -> bool {
        let image = self.context.image.borrow();
        image.nodes.len() > 1 && image.placed(group).is_some_and(|placed| placed.before().count() == 1)
    }

    /// Opens the Raft group. Closes it first, since a failed actor may have left it open.
    async fn open(
        &self,
        assignment: &Assignment,
        opening_permit: Option<OwnedSemaphorePermit>,
    ) -> Result<raft::Group, raft::Error> {
        let group = assignment.group;
        let _not_open = self.context.groups.close(group).await;
        let founders = assignment.founders.clone();
        let opened = self.context.groups.open(group, assignment.kind, assignment.replica, founders).await;
        // A group that has a leader needs no election, and releases its permit at once.
        if let Ok(raft) = &opened
            && let Some(opening_permit) = opening_permit
            && self.context.router.leader(group).node.is_none()
        {
            let settling = until_settled(self.context.router.clone(), raft.clone(), opening_permit);
            tokio::spawn(self.context.tasks.finite("opening permit", settling));
        }
        opened.inspect_err(|error| {
            let Placement { topic, index, .. } = &assignment.placement;
            if let raft::Error::Quarantined { reason, .. } = error {
                self.context.router.quarantine(group, reason.clone());
            }
            self.context.router.failed_to_open(group, error.to_string());
            tracing::error!(group = group.0, %topic, %index, %error, "failed to open a replica");
        })
    }

    /// Starts the coordinator of a shard. The coordinator and this actor fail and restart together.
    fn coordinate(
        &self,
        local: LocalPartition,
        watches: &mut JoinSet<()>,
        myself: &ActorRef<Message>,
    ) -> Arc<LocalPartition> {
        let (shard, requests) = ShardHandle::new();
        let local = Arc::new(local.with_shard(shard));
        let coordinator = Coordinator::new(self.context.clone(), local.clone());
        watches.spawn(self.task(myself, "coordinator", coordinator.run(requests)));
        local
    }

    fn leave(&self, state: &mut State, why: &str) {
        state.tasks = OwnedTasks::default();
        state.watches.abort_all();
        self.context.router.remove(state.local.group());
        self.reject(&Refused::Stopped(why.to_owned()));
    }

    /// Rejects every append in the inbox.
    fn reject(&self, why: &Refused) {
        for job in self.inbox.drain() {
            let _gone = job.reply.send(Err(why.clone()));
        }
    }

    /// Rejects every append in the inbox, so that its sender looks for the leader and retries.
    fn redirect(&self, state: &State) {
        let role = state.local.role();
        self.reject(&Refused::NotLeader(role.leader.filter(|_| !role.is_leader)));
    }

    /// Wakes a sleeping group if appends are queued. They stay queued until the leader has a lease.
    fn wake(&self, myself: &ActorRef<Message>, state: &mut State) {
        if self.inbox.is_empty() || std::mem::replace(&mut state.waking, true) {
            return;
        }

        let actor = myself.clone();
        let raft = state.local.raft().clone();
        tokio::spawn(self.task(myself, "partition waking", async move {
            let outcome = raft.wake().await;
            let _stopping = actor.cast(Message::Woken(outcome));
        }));
    }

    fn role(&self, state: &mut State) {
        let role = state.local.role();
        if role.term != state.term {
            self.context.metrics.raft.elections.inc();
            state.term = role.term;
            state.without_quorum = None;
        }
        if role.is_leader && std::mem::replace(&mut state.led_term, role.term) != role.term {
            tracing::info!(group = state.local.group().0, partition = state.local.name(), term = role.term, "leads");
        }
        state.local.pulse();
    }

    /// Keeps the queued appends while this replica may still lead, and rejects them otherwise. A producer would send a
    /// rejected batch again behind later ones.
    fn hold(&self, myself: &ActorRef<Message>, state: &mut State) {
        if self.inbox.is_empty() {
            return;
        }

        let since = *state.without_quorum.get_or_insert_with(Instant::now);
        if since.elapsed() < HELD_MAX && self.context.router.may_still_lead(&state.local) {
            // A quorum that was just woken shows within a moment.
            let pause = since.elapsed().clamp(Duration::from_millis(1), CHECK_INTERVAL);
            self.try_again_at(Instant::now() + pause, myself, state);
        } else {
            self.redirect(state);
        }
    }

    /// Sets the timer after which the queued appends are looked at again.
    fn try_again_at(&self, time: Instant, myself: &ActorRef<Message>, state: &mut State) {
        if self.inbox.is_empty() || state.timer_at.is_some_and(|at| at <= time) {
            return;
        }
        state.timer_at = Some(time);

        let actor = myself.clone();
        tokio::spawn(self.task(myself, "linger timer", async move {
            sleep_until(time).await;
            let _stopping = actor.cast(Message::Lingered);
        }));
    }

    /// The part of a commit's time that the network takes.
    fn round_trip(&self, local: &LocalPartition) -> Duration {
        let status = local.raft().status();
        self.context.peers.round_trips.of_quorum(&status.borrow().voters)
    }

    fn compress(&self, payloads: &mut [Payload], state: &mut State) {
        let topic = state.local.placement().id;
        for payload in payloads {
            state.compressor.compress(payload, || codec_of(&self.context.image.borrow(), topic, self.context.node));
        }
    }

    /// Proposes `payloads` during the call. Their outcome is reported as unknown if another node takes over and this
    /// replica does not learn the outcome, for example because its disk hangs.
    ///
    /// A lost quorum does not end the wait. This replica could resume in the same term, and a queue recognizes a resent
    /// publish only after a change of the term.
    fn propose_until_replaced(
        &self,
        myself: ActorRef<Message>,
        local: &LocalPartition,
        term: u64,
        payloads: Vec<Payload>,
    ) -> impl Future<Output = Vec<Result<Proposed, ProposeError>>> + use<> {
        let count = payloads.len();
        let decided = raft::propose_in_order(local.raft(), payloads, move || {
            let _stopping = myself.cast(Message::Accepted);
        });
        let replaced = until_replaced(Arc::downgrade(&self.context), local.group(), term);
        async move {
            tokio::select! {
                biased;
                outcomes = decided => outcomes,
                leader = replaced => vec![Err(ProposeError::Lost { leader: Some(leader) }); count],
            }
        }
    }

    /// Proposes the queued appends once [`Linger`] finds them large or old enough.
    fn propose(&self, myself: &ActorRef<Message>, state: &mut State) {
        loop {
            let role = state.local.role();
            if !role.leads {
                return self.hold(myself, state);
            }
            if !state.local.raft().can_propose() {
                return self.wake(myself, state);
            }
            if !state.local.raft().has_lease() && !planted::is(Bug::RefusalOvertaken) {
                return self.hold(myself, state);
            }
            state.without_quorum = None;

            if state.awaits_acceptance {
                return;
            }
            if !self.inbox.has(state.linger.wanted(Instant::now())) {
                if let Some(until) = state.linger.until() {
                    self.try_again_at(until, myself, state);
                }
                return;
            }
            if self.context.groups.is_disk_queue_full() {
                return self.try_again_at(Instant::now() + CHECK_INTERVAL, myself, state);
            }
            let jobs = self.inbox.take(TURN_BYTES, TURN_BATCHES);
            if jobs.is_empty() {
                return;
            }

            let jobs = reject_overtaking(jobs);
            if !jobs.is_empty() {
                self.submit(myself, state, jobs, role.term);
            }
        }
    }

    /// Proposes `jobs`, and starts the task that answers them.
    fn submit(&self, myself: &ActorRef<Message>, state: &mut State, jobs: Vec<AppendJob>, term: u64) {
        let bytes: usize = jobs.iter().map(|job| job.bytes).sum();
        let now = self.context.clock.now();
        let entries = pack(jobs, state.local.raft().partition(|log| time_for(log, now)).unwrap_or(now));
        let (mut payloads, entries): (Vec<_>, Vec<_>) = entries.into_iter().unzip();
        if now.spread_ms() > 0 && self.context.image.borrow().require(Level::V8).is_ok() {
            for payload in &mut payloads {
                payload.add_flag(Flags::UNCERTAIN_TIME);
            }
        }
        self.compress(&mut payloads, state);
        let decided = self.propose_until_replaced(myself.clone(), &state.local, term, payloads);
        state.proposals += 1;
        state.awaits_acceptance = true;
        state.linger.proposed(bytes);
        state.linger.pipeline(self.round_trip(&state.local), Instant::now());

        let actor = myself.clone();
        let number = state.proposals;
        let metrics = self.context.metrics.clone();
        let proposed_at = Instant::now();
        let inbox = self.inbox.clone();
        tokio::spawn(self.task(myself, "append replies", async move {
            let outcomes = decided.await;
            let took = proposed_at.elapsed();
            let waiting = inbox.bytes();
            metrics.storage.commit_seconds.observe(took.as_secs_f64());
            for (jobs, outcome) in entries.into_iter().zip(outcomes) {
                metrics.storage.batches_per_entry.observe(jobs.batches() as f64);
                answer(jobs, outcome);
            }
            let _stopping = actor.cast(Message::Decided { number, bytes, took, waiting });
        }));
    }
}

/// Returns the new leader, [`REPLACED_TIMEOUT`] after another node is known to lead `group` in a term after `term`.
/// The reference is weak, so that an undecided proposal does not keep the Raft groups of a killed node running.
async fn until_replaced(context: Weak<Context>, group: GroupId, term: u64) -> NodeId {
    loop {
        sleep(REPLACED_CHECK_INTERVAL).await;
        let Some(context) = context.upgrade() else { continue };
        let leader = context.router.leader(group);
        if let Some(node) = leader.node.filter(|node| *node != context.node && leader.term > term) {
            drop(context);
            sleep(REPLACED_TIMEOUT).await;
            return node;
        }
    }
}

/// Holds the opening permit until the group has a leader and is asleep, or a timeout passes. A remote leader that the
/// disk remembers counts only once its heartbeats confirm it.
async fn until_settled(router: Arc<Router>, raft: raft::Group, opening_permit: OwnedSemaphorePermit) {
    let mut status = raft.status();
    let opened = raft.mark().term;
    let started = Instant::now();
    let led = |status: &raft::Status| {
        let elected = status.leader.is_some() && status.term > opened;
        status.is_leader || elected || router.claim(raft.id()).is_some()
    };
    let quorum_lives = |status: &raft::Status| {
        let living = status.voters.iter().filter(|voter| router.is_alive(voter.node())).count();
        living * 2 > status.voters.len()
    };
    while timeout(CHECK_INTERVAL, status.wait_for(led)).await.is_err() {
        let hopeless = started.elapsed() >= OPENING && !quorum_lives(&status.borrow());
        if hopeless || started.elapsed() >= ELECTING {
            return drop(opening_permit);
        }
    }
    let elected = Instant::now();
    while !raft.is_asleep() && elected.elapsed() < SETTLING {
        sleep(CHECK_INTERVAL).await;
    }
    drop(opening_permit);
}

/// Notifies the router and the actor when the role or the members change.
fn watch_role(
    local: &Arc<LocalPartition>,
    router: Arc<Router>,
    myself: ActorRef<Message>,
) -> impl Future<Output = ()> + use<> {
    let group = local.group();
    let mut status = local.raft().status();
    async move {
        while myself.cast(Message::Role).is_ok() && status.changed().await.is_ok() {
            router.role_changed(group);
        }
        router.role_changed(group);
    }
}

/// Wakes readers when something was applied. Notifies the actor when the log gets its first cursor or loses its last
/// one, which a follower learns in no other way.
fn watch_progress(local: &Arc<LocalPartition>, myself: ActorRef<Message>) -> impl Future<Output = ()> + use<> {
    let mut applied = local.raft().applied();
    let local = local.clone();
    let any_cursor = |log: &PartitionMachine| log.stream().cursor_count() > 0 || log.cursors().next().is_some();
    async move {
        let mut had_cursors = false;
        loop {
            let has_cursors = local.raft().partition(any_cursor) == Some(true);
            if std::mem::replace(&mut had_cursors, has_cursors) != has_cursors {
                let _stopping = myself.cast(Message::Supervise(Event::HasCursors(has_cursors)));
            }
            if applied.changed().await.is_err() || planted::is(Bug::LostWakeUp) {
                return;
            }
            local.pulse();
        }
    }
}

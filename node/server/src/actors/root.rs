//! The root actor: runs the controller actor and exactly the partition actors that the image places on this node.
//! Owns their inboxes, which outlive a failed actor, so that a restart loses no queued append.
//! Tells each actor when the metadata of its partition changes, so that no actor has to watch every new image.
//! Invariant: one failure restarts one actor, after a delay that grows with consecutive failures.
mod recovery;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use model::config::THROTTLED_RATE;
use model::controller::Image;
use model::pauses::Pauses;
use model::planted::{self, Bug};
use model::{GroupId, ReplicaId};
use node_base::router::Inbox;
use node_base::router::partition::Placement;
use node_cluster::bootstrap::ControllerStart;
use node_cluster::{Context, SuspensionRequest};
use node_services::handles::NodeHandles;
use ractor::{Actor, ActorCell, ActorId, ActorProcessingErr, ActorRef, ActorRuntime, SupervisionEvent};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::controller::Controller;
use super::partition::{Assignment, Event, Message as PartitionMessage, Partition};
use super::{DESTROYED, RESTART};

/// An actor that runs this long has its failure count reset.
const HEALTHY: Duration = Duration::from_secs(60);
/// How long the actors may take to close their Raft groups.
const STOP: Duration = Duration::from_secs(5);

pub enum Message {
    Image(Arc<Image>),
    /// The pause after a failure is over.
    Restart(GroupId),
    /// The root has deleted the data of a replica whose actor had failed.
    Destroyed(GroupId, ReplicaId),
    /// An actor failed before it ran.
    NotStarted(ActorId),
    /// Make this partition's actor fail.
    Panic(GroupId),
    Suspension(SuspensionRequest),
}

pub struct Root {
    pub context: Arc<Context>,
    pub handles: Arc<NodeHandles>,
}

pub struct State {
    controller: ControllerStart,
    image: Arc<Image>,
    /// Replicas found on disk at startup that no image has placed here yet.
    strays: BTreeMap<GroupId, ReplicaId>,
    partitions: BTreeMap<GroupId, Child>,
    running: BTreeMap<ActorId, GroupId>,
    /// The restarts of each actor that has failed lately.
    restarts: BTreeMap<GroupId, Pauses>,
    controller_actor: Option<ActorCell>,
    /// The groups whose actors must not run. The sender is notified when the actor has stopped.
    suspended: BTreeMap<GroupId, Option<oneshot::Sender<()>>>,
}

struct Child {
    assignment: Assignment,
    inbox: Arc<Inbox>,
    actor: Option<ActorRef<PartitionMessage>>,
    started: Instant,
    ending: bool,
}

impl Child {
    fn new(assignment: Assignment) -> Self {
        Child { assignment, inbox: Arc::default(), actor: None, started: Instant::now(), ending: false }
    }

    fn end(&mut self) {
        if let Some(actor) = self.actor.as_ref().filter(|_| !self.ending) {
            let _ended = actor.cast(PartitionMessage::Destroy);
        }
        self.ending = true;
    }
}

impl Actor for Root {
    type Msg = Message;
    type State = State;
    type Arguments = ControllerStart;

    async fn pre_start(
        &self,
        myself: ActorRef<Message>,
        controller: ControllerStart,
    ) -> Result<State, ActorProcessingErr> {
        let on_disk = self.context.groups.on_disk()?;
        let mut state = State {
            controller,
            image: Arc::default(),
            strays: on_disk.into_iter().filter(|(group, _)| group.is_partition()).collect(),
            partitions: BTreeMap::new(),
            running: BTreeMap::new(),
            restarts: BTreeMap::new(),
            controller_actor: None,
            suspended: BTreeMap::new(),
        };
        self.start_controller(&myself, &mut state).await?;
        self.context.suspensions.attach(Box::new(move |request| {
            let _stopping = myself.cast(Message::Suspension(request));
        }));
        Ok(state)
    }

    async fn handle(
        &self,
        myself: ActorRef<Message>,
        message: Message,
        state: &mut State,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            Message::Image(image) => {
                // An image from before this data directory was registered names replicas that were lost with the
                // previous directory. Opening such a replica empty would forget the writes that it acknowledged.
                if image.nodes.get(&self.context.node).is_none_or(|me| me.store != self.context.store) {
                    return Ok(());
                }
                let changed = self.changed_groups(&image, state);
                state.image = image;
                self.limit_catch_up(&state.image);
                changed.into_iter().for_each(|group| self.follow(&myself, group, state));
                self.sweep(state);
            }
            Message::Destroyed(group, replica) => {
                if state.partitions.get(&group).is_some_and(|child| child.assignment.replica == replica) {
                    state.partitions.remove(&group);
                }
                self.follow(&myself, group, state);
            }
            Message::Restart(GroupId::CONTROLLER) => {
                if let Err(error) = self.start_controller(&myself, state).await {
                    tracing::error!(%error, "failed to open the controller replica");
                    self.restart_later(&myself, GroupId::CONTROLLER, state);
                }
            }
            Message::Restart(group) => self.start_partition(&myself, group, state),
            Message::NotStarted(id) => self.ended(&myself, id, "the actor failed during startup", state),
            Message::Suspension(request) => self.handle_suspension(&myself, request, state).await,
            Message::Panic(group) => {
                if let Some(actor) = state.partitions.get(&group).and_then(|child| child.actor.as_ref()) {
                    let _stopping = actor.cast(PartitionMessage::Panic);
                }
            }
        }
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<Message>,
        event: SupervisionEvent,
        state: &mut State,
    ) -> Result<(), ActorProcessingErr> {
        let (cell, reason) = match event {
            SupervisionEvent::ActorTerminated(cell, _, reason) => (cell, reason.unwrap_or_default()),
            SupervisionEvent::ActorFailed(cell, error) => (cell, error.to_string()),
            _ => return Ok(()),
        };
        self.ended(&myself, cell.get_id(), &reason, state);
        Ok(())
    }

    async fn post_stop(&self, myself: ActorRef<Message>, state: &mut State) -> Result<(), ActorProcessingErr> {
        // Fails the actors that still wait for an opening permit.
        self.context.openings.close();
        let partitions: Vec<_> = state.partitions.values().filter_map(|child| child.actor.as_ref()).collect();
        partitions.iter().for_each(|actor| actor.stop(None));
        myself.stop_children_and_wait(None, Some(STOP)).await;
        // `stop_children_and_wait` does not wait for actors that were already told to stop.
        let _in_time_or_not = timeout(STOP, join_all(partitions.iter().map(|actor| actor.wait(None)))).await;
        Ok(())
    }
}

impl Root {
    async fn start_controller(&self, myself: &ActorRef<Message>, state: &mut State) -> Result<(), ractor::SpawnErr> {
        let is_suspended = state.suspended.contains_key(&GroupId::CONTROLLER);
        if state.controller_actor.is_some() || is_suspended || self.apply_recovery_record(state).await {
            return Ok(());
        }
        let failures = state.restarts.get(&GroupId::CONTROLLER).map_or(0, Pauses::taken);
        let name = format!("n{}/b{}/controller/{failures}", self.context.node, self.context.boot);
        let actor = Controller { context: self.context.clone() };
        let start = state.controller.clone();
        let (actor, _) = Actor::spawn_linked(Some(name), actor, start, myself.get_cell()).await?;
        state.running.insert(actor.get_id(), GroupId::CONTROLLER);
        state.controller_actor = Some(actor.get_cell());
        Ok(())
    }

    /// The groups whose placement may differ between `image` and the previous image.
    fn changed_groups(&self, image: &Image, state: &State) -> BTreeSet<GroupId> {
        if let Some(changed) = image.changed_since(state.image.version) {
            return changed.into_keys().collect();
        }
        let placed = image.groups_of_node(self.context.node).map(|(_, _, partition)| partition.group);
        placed.chain(state.partitions.keys().copied()).collect()
    }

    /// Starts the replica of `group` that is placed here, ends the one that is not, or notifies its actor. A replica
    /// that takes the place of an earlier one on this node is started when that one is gone.
    fn follow(&self, myself: &ActorRef<Message>, group: GroupId, state: &mut State) {
        let wanted = self.assignment(group, state);
        if wanted.is_some() {
            state.strays.remove(&group);
        }
        match (state.partitions.get_mut(&group), wanted) {
            (None, None) => {}
            (None, Some(wanted)) => {
                state.partitions.insert(group, Child::new(wanted));
                self.start_partition(myself, group, state);
            }
            (Some(child), Some(wanted)) if child.assignment.replica == wanted.replica => {
                if let Some(actor) = &child.actor {
                    let _stopping = actor.cast(PartitionMessage::Supervise(Event::MetadataChanged));
                }
            }
            (Some(child), _) => child.end(),
        }
    }

    /// The replica of `group` that the image places on this node.
    fn assignment(&self, group: GroupId, state: &State) -> Option<Assignment> {
        let (topic, index) = state.image.partition_of_group(group)?;
        let partition = topic.partition(index)?;
        let replica = partition.replica_on(self.context.node)?;
        if planted::is(Bug::WipedBeforeFinished) && partition.removing.contains(&replica) {
            return None;
        }
        let placement = Placement { topic: topic.name.as_str().into(), id: topic.id, index };
        let kind = if topic.is_internal() { raft::Kind::Coordinator } else { raft::Kind::Partition };
        let is_new_queue = state.image.queue_of_topic(topic.id).is_some() && !state.strays.contains_key(&group);
        let opens_at_once = is_new_queue && partition.replicas.len() == 1;
        Some(Assignment { placement, group, kind, replica, founders: partition.founders(), opens_at_once })
    }

    /// Applies the throttle that Kafka's tools set for the duration of a reassignment.
    fn limit_catch_up(&self, image: &Image) {
        let asked = image.configs().broker_value(THROTTLED_RATE, Some(self.context.node)).parse();
        self.context.groups.limit_catch_up(asked.ok().filter(|rate| *rate < i64::MAX as u64).unwrap_or(0));
    }

    /// Deletes the data of replicas that were removed while this node was down. Replicas that are newer than the image
    /// stay.
    fn sweep(&self, state: &mut State) {
        let image = state.image.clone();
        let is_over = |group: GroupId, replica: ReplicaId| match image.partition_of_group(group) {
            None => group < image.next_group,
            Some((topic, index)) => {
                topic.partition(index).is_some_and(|partition| replica.revision() <= partition.revision)
            }
        };
        let over = |(group, replica): (&GroupId, &ReplicaId)| is_over(*group, *replica).then_some((*group, *replica));
        for (group, replica) in state.strays.iter().filter_map(over).collect::<Vec<_>>() {
            state.strays.remove(&group);
            tracing::info!(group = group.0, %replica, "deleting the remaining data of a removed replica");
            let groups = self.context.groups.clone();
            let destroying = async move { destroy(&groups, group, replica).await };
            tokio::spawn(self.context.tasks.finite("replica removal", destroying));
        }
    }

    fn start_partition(&self, myself: &ActorRef<Message>, group: GroupId, state: &mut State) {
        let Some(child) = state.partitions.get_mut(&group) else { return };
        if child.actor.is_some() || state.suspended.contains_key(&group) {
            return;
        }
        if child.ending {
            return self.destroy(myself, group, child.assignment.replica);
        }
        let failures = state.restarts.get(&group).map_or(0, Pauses::taken);
        let name = format!("n{}/b{}/p{group}/{failures}", self.context.node, self.context.boot);
        let actor =
            Partition { context: self.context.clone(), handles: self.handles.clone(), inbox: child.inbox.clone() };
        match ActorRuntime::spawn_linked_instant(Some(name), actor, child.assignment.clone(), myself.get_cell()) {
            Ok((actor, started)) => {
                state.running.insert(actor.get_id(), group);
                let root = myself.clone();
                let id = actor.get_id();
                tokio::spawn(self.context.tasks.finite("partition start", async move {
                    if !matches!(started.await, Ok(Ok(_))) {
                        let _stopping = root.cast(Message::NotStarted(id));
                    }
                }));
                child.actor = Some(actor);
                child.started = Instant::now();
            }
            Err(error) => {
                tracing::error!(group = group.0, %error, "failed to start a partition actor");
                self.restart_later(myself, group, state);
            }
        }
    }

    fn ended(&self, myself: &ActorRef<Message>, id: ActorId, reason: &str, state: &mut State) {
        let Some(group) = state.running.remove(&id) else { return };
        state.note_stopped(group);
        if reason == DESTROYED {
            state.partitions.remove(&group);
            return self.follow(myself, group, state);
        }
        if let Some(child) = state.partitions.get_mut(&group).filter(|child| child.ending) {
            child.actor = None;
            self.destroy(myself, group, child.assignment.replica);
            return;
        }
        if let Some(child) = state.partitions.get_mut(&group) {
            child.actor = None;
            if child.started.elapsed() > HEALTHY {
                state.restarts.remove(&group);
            }
            self.context.router.remove(group);
        }
        if state.suspended.contains_key(&group) {
            return;
        }
        let placement = state.partitions.get(&group).map(|child| &child.assignment.placement);
        let partition = placement.map(|placement| format!("{}-{}", placement.topic, placement.index));
        tracing::error!(group = group.0, partition, reason, "an actor failed and will be restarted");
        self.restart_later(myself, group, state);
    }

    /// Deletes the data of a replica whose actor cannot, for example because the replica is quarantined.
    fn destroy(&self, myself: &ActorRef<Message>, group: GroupId, replica: ReplicaId) {
        let context = self.context.clone();
        let root = myself.clone();
        tokio::spawn(self.context.tasks.finite("replica removal", async move {
            destroy(&context.groups, group, replica).await;
            context.router.remove(group);
            let _stopping = root.cast(Message::Destroyed(group, replica));
        }));
    }

    fn restart_later(&self, myself: &ActorRef<Message>, group: GroupId, state: &mut State) {
        let pause = state.restarts.entry(group).or_insert(RESTART).take();
        self.context.metrics.raft.actor_restarts.inc();
        myself.send_after(pause, move || Message::Restart(group));
    }
}

async fn destroy(groups: &raft::RaftGroups, group: GroupId, replica: ReplicaId) {
    if let Err(error) = groups.destroy(group, replica).await {
        tracing::error!(group = group.0, %replica, %error, "failed to delete the data of a removed replica from disk");
    }
}

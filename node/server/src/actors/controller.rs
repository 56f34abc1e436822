//! The controller actor: runs this node's replica of the controller and publishes its image.
//! On the leader it also adds registered nodes as learners, and changes the voters to those that `voters` chooses.
//! Never decides metadata: `model::controller` does.
mod voters;

use std::sync::Arc;
use std::time::Duration;

use model::automation::{Policy, repairs_of};
use model::controller::{Image, STORAGE_VERSION};
use model::{GroupId, ReplicaId};
use ractor::{Actor, ActorProcessingErr, ActorRef};
use raft::{Kind, Step};
use tokio::task::JoinSet;

use node_base::router::Router;
use node_cluster::Context;
use node_cluster::bootstrap::ControllerStart;
use voters::Fitness;

/// How often the leader checks for nodes to add.
const RECRUIT: Duration = Duration::from_millis(300);

pub enum Message {
    /// Check for nodes to add.
    Recruit,
}

pub struct Controller {
    pub context: Arc<Context>,
}

/// The running replica.
pub struct State {
    group: raft::Group,
    /// Tasks that end with the actor, even if it fails.
    watches: JoinSet<()>,
}

impl Actor for Controller {
    type Msg = Message;
    type State = State;
    type Arguments = ControllerStart;

    async fn pre_start(&self, myself: ActorRef<Message>, start: ControllerStart) -> Result<State, ActorProcessingErr> {
        let groups = &self.context.groups;
        let _not_open = groups.close(GroupId::CONTROLLER).await;
        let group = groups.open(GroupId::CONTROLLER, Kind::Controller, start.replica, start.founders).await?;
        let mut watches = JoinSet::new();
        watches.spawn(self.context.tasks.finite("image", publish(&group, &self.context)));
        watches.spawn(self.context.tasks.finite("controller timer", tick(myself)));
        self.context.router.set_controller(Some(group.clone()));
        Ok(State { group, watches })
    }

    async fn handle(
        &self,
        _: ActorRef<Message>,
        message: Message,
        state: &mut State,
    ) -> Result<(), ActorProcessingErr> {
        let Message::Recruit = message;
        // The node must end, or it would keep serving from a stale image.
        if let Some(reason) = state.group.unknown_entry() {
            self.context.tasks.fail(reason);
        }
        super::check_runs(&state.group)?;
        if state.group.status_now().leads()
            && let Err(error) = recruit(&state.group, &self.context.router).await
        {
            tracing::info!(%error, "failed to change the controller membership");
        }
        Ok(())
    }

    async fn post_stop(&self, _: ActorRef<Message>, state: &mut State) -> Result<(), ActorProcessingErr> {
        state.watches.abort_all();
        self.context.router.set_controller(None);
        self.context.groups.close(GroupId::CONTROLLER).await?;
        Ok(())
    }
}

async fn tick(myself: ActorRef<Message>) {
    while myself.cast(Message::Recruit).is_ok() {
        tokio::time::sleep(RECRUIT).await;
    }
}

/// Publishes each new version of the image.
fn publish(group: &raft::Group, context: &Arc<Context>) -> impl Future<Output = ()> + use<> {
    let group = group.clone();
    let context = context.clone();
    let mut applied = group.applied();
    async move {
        loop {
            applied.borrow_and_update();
            publish_image(&context, group.image().unwrap_or_default());
            if applied.changed().await.is_err() {
                return;
            }
        }
    }
}

/// Opens the gate for the image's storage level, and publishes the image unless a newer one is published.
pub(super) fn publish_image(context: &Context, image: Arc<Image>) {
    // While the log is replayed, the data directory knows the level before the image does.
    context.groups.raise_level(image.feature(STORAGE_VERSION).max(context.peers.directory().storage()));

    let version = image.version;
    let newer = |published: &mut Arc<Image>| {
        let newer = published.version < version;
        if newer {
            *published = image;
        }
        newer
    };
    if context.image.send_if_modified(newer) {
        context.metrics.raft.image_version.set(i64::try_from(version).unwrap_or(i64::MAX));
    }
}

fn fitness(group: &raft::Group, router: &Router, image: &Image, replica: ReplicaId) -> Fitness {
    let node = replica.node();
    // A node in a crash loop is never silent for long, but its replicas are repaired.
    let is_lost = router.silence(node) >= Some(Policy::of(image).settling_time())
        || (router.is_down(node) && repairs_of(image, node).next().is_some());
    if voters::is_automatic(image) && is_lost {
        return Fitness::Lost;
    }

    let verdict = router.verdicts().of(node);
    if !router.is_alive(node) || verdict.has_failed() || !group.is_caught_up(replica).unwrap_or(false) {
        return Fitness::Unfit;
    }

    let is_serving = image.duty(node).is_none() && router.takes_leaderships(node);
    let has_fault = verdict.fault.is_some() || !router.cut_from(node).is_empty();
    if is_serving && !has_fault { Fitness::Healthy } else { Fitness::Impaired }
}

/// Takes one step towards the wanted membership.
async fn recruit(group: &raft::Group, router: &Router) -> Result<(), raft::Error> {
    let image = group.image().unwrap_or_default();
    let metrics = group.metrics();
    let goal = voters::goal(&image, &metrics, |replica| fitness(group, router, &image, replica));
    let step = group.plan(&goal, |node| router.is_alive(node))?;
    if !matches!(step, Step::Done | Step::Wait(_)) {
        tracing::info!(?step, "changing the controller membership");
    }

    let demoted: Vec<ReplicaId> = match &step {
        Step::Vote(voters) => metrics.status.voters.difference(voters).copied().collect(),
        _ => Vec::new(),
    };
    group.take(step).await?;

    // A demoted voter has left the group, so its image would be stale until the next check added it as a learner.
    for replica in demoted {
        if goal.learners.contains(&replica) && router.is_alive(replica.node()) {
            group.take(Step::AddLearner(replica)).await?;
        }
    }
    Ok(())
}

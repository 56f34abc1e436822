//! The tasks that run from a node's start to its end, and the few loops that belong to no service.
//! Their order decides what a seed of the simulation does: add new tasks at the end.
//! A task that writes to a log or to the metadata begins its work only at the floor (`node_cluster::floor`).
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use model::controller::STORAGE_VERSION;
use model::planted::{self, Bug};
use node_base::config::OnFailure;
use node_base::platform::{Listener, Stop};
use node_base::tasks::Task;
use node_cluster::access::keep_tokens;
use node_cluster::bootstrap::Bootstrap;
use node_cluster::repair::Repairer;
use node_cluster::{Judge, floor};
use node_peer::peer::directory::Registry;
use node_peer::peer::listener::{self, Server};
use node_peer::peer::messages::Heartbeat;
use node_peer::peer::{heartbeat, memory};
use node_services::handles::NodeHandles;
use storage::engine::{Engine, housekeeping};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::parts::Parts;
use crate::services::NodeServices;

/// How often polled gauges and the free disk space are updated.
const SURVEY: Duration = Duration::from_secs(1);
/// The pause after a survey, as a multiple of its duration. Keeps surveys at 0.2% of a core.
const SURVEY_REST: u32 = 500;
/// The longest pause, since a survey may have been slow only because the node was busy.
const SURVEY_MAX: Duration = Duration::from_secs(10);

/// `stop` is raised when the clients have to go, `peers_stop` after the Raft groups have closed.
pub(super) fn spawn_tasks(parts: &Parts, peer: Box<dyn Listener>, stop: &Stop, peers_stop: &Stop) -> JoinSet<()> {
    let Parts { handles, context, bootstrap, engine, .. } = parts;
    let NodeHandles { cluster, queues, .. } = handles;
    let directory = context.peers.directory();
    let tasks = &handles.tasks;
    let mut running = JoinSet::new();

    running.spawn(tasks.endless("peer listener", listener::serve(peer_server(parts), peer, peers_stop.clone())));
    running.spawn(tasks.endless("heartbeats", send_heartbeats(parts)));
    running.spawn(tasks.endless("peers' sync positions", memory::keep(directory.clone(), engine.clone())));
    running.spawn(tasks.endless("survey", survey(handles.clone())));
    running.spawn(tasks.endless("health log", cluster.health().clone().log_health()));
    running.spawn(tasks.endless("free space", watch_disk(handles.clone())));
    running.spawn(tasks.endless("history", handles.monitor.clone().keep_history()));
    running.spawn(tasks.endless("members", follow_members(handles.clone(), bootstrap.clone(), engine.clone())));
    running.spawn(tasks.endless("members' addresses", bootstrap.clone().refresh_members()));
    running.spawn(at_floor(handles, "topic creation", cluster.topics().clone().create_pending(stop.clone())));
    running.spawn(tasks.endless("replica repair", Repairer::new(cluster.clone(), context.groups.clone()).run()));
    running.spawn(at_floor(handles, "replica comparison", cluster.digests().clone().run()));
    running.spawn(at_floor(handles, "leader balance", cluster.leaders().clone().run()));
    running.spawn(at_floor(handles, "exclusive queues", queues.topology().clone().delete_orphans()));
    running.spawn(at_floor(handles, "operations", cluster.operations().clone().run()));
    running.spawn(at_floor(handles, "gateway tasks", queues.delivery().clone().run_gateway_tasks()));
    running.spawn(at_floor(handles, "queue history", queues.history().clone().reclaim_when_disk_is_low()));
    running.spawn(tasks.endless("switches", handles.access.clone().follow(engine.clone())));
    running.spawn(tasks.endless("certificate", handles.access.clone().keep_certificate()));
    running.spawn(at_floor(handles, "subject links", handles.subjects.clone().keep_links()));
    running.spawn(at_floor(handles, "archiver", handles.archiver.clone().keep_archive(stop.clone())));
    running.spawn(tasks.endless("verdict", judge(handles.clone(), context.groups.clone(), parts.on_failure)));
    running.spawn(tasks.endless("disk use", measure_disk_use(handles.clone())));
    running.spawn(at_floor(handles, "disk quotas", measure_disk_quotas(handles.clone())));
    running.spawn(at_floor(handles, "tenants' queue history", queues.history().clone().reclaim_tenant_history()));
    running.spawn(at_floor(handles, "automation", cluster.automation().clone().run()));
    running.spawn(tasks.endless("copy throttle", cluster.automation().clone().throttle_copies(context.groups.clone())));
    if !handles.access.tokens().issuers().is_empty() {
        running.spawn(tasks.endless("tokens", keep_tokens(handles.access.clone(), engine.clone())));
    }
    running
}

/// An endless task that begins its `work` when this node's image has reached the floor.
fn at_floor(handles: &NodeHandles, name: &'static str, work: impl Future<Output = ()> + Send + 'static) -> Task {
    handles.tasks.endless(name, floor::reached(handles).then(move |()| work))
}

async fn measure_disk_quotas(handles: NodeHandles) {
    handles.measure_disk_quotas().await;
}

async fn judge(handles: NodeHandles, groups: raft::RaftGroups, on_failure: OnFailure) {
    Judge::new(&handles, groups).run(on_failure).await;
}

fn peer_server(parts: &Parts) -> Arc<Server> {
    let Parts { handles, context, bootstrap, .. } = parts;
    let services: Arc<dyn listener::Services> = Arc::new(NodeServices {
        boot: context.boot,
        groups: context.groups.clone(),
        router: context.router.clone(),
        handles: handles.clone(),
        bootstrap: bootstrap.clone(),
    });
    let handlers = Arc::new(crate::handlers::of_node(handles));
    context.peers.set_own_handlers(&handlers);

    Arc::new(Server {
        directory: context.peers.directory().clone(),
        services,
        handlers,
        adapter: context.peers.adapter(),
        memory: context.memory.clone(),
        bootstrap_slots: Arc::new(Semaphore::new(listener::BOOTSTRAP_CONNECTIONS_MAX)),
        metrics: context.metrics.clone(),
    })
}

fn send_heartbeats(parts: &Parts) -> impl Future<Output = ()> + Send + use<> {
    let handles = parts.handles.clone();
    let closed = parts.closed.clone();

    async move {
        let directory = handles.peers.directory();
        let now = || Heartbeat {
            boot: directory.boot(),
            hears: None,
            synced: directory.synced(),
            image_version: handles.image().version,
            disk_ok: closed.borrow().is_none() && !handles.is_disk_low(),
            stopping: handles.is_stopping(),
            leads: None,
            wall_ms: None,
        };
        let every = handles.config().raft.node_heartbeat;
        let disk_space = || handles.disk_space();
        heartbeat::run(handles.peers.clone(), handles.router.clone(), handles.clock(), every, now, disk_space).await;
    }
}

/// Follows the image for members, their addresses, the storage level and the archive's settings.
async fn follow_members(handles: NodeHandles, bootstrap: Arc<Bootstrap>, engine: Arc<dyn Engine>) {
    let directory = handles.peers.directory();
    let mut image = handles.image_watch();
    loop {
        let now = image.borrow_and_update().clone();
        handles.archiver.follow(&now);
        directory.retire(now.retired.clone());
        // An image from before this directory's registration is older than the members that the node got on joining.
        let is_registered = now.nodes.get(&directory.node()).is_some_and(|me| me.store == directory.store());
        if is_registered || planted::is(Bug::PositionOutlivesBoot) {
            directory.update(Registry::of(&now));
        }

        let level = now.feature(STORAGE_VERSION);
        let bootstrap = bootstrap.clone();
        if level > directory.storage()
            && let Err(error) = housekeeping(&engine, move |_| bootstrap.raise_storage(level)).await
        {
            tracing::error!(%error, "cannot record the new storage.version in the data directory");
        }

        if image.changed().await.is_err() {
            return;
        }
    }
}

/// Updates the in-sync replicas and the polled gauges. With thousands of partitions that is slow, and runs less often.
async fn survey(handles: NodeHandles) {
    let mut took = Duration::ZERO;
    loop {
        sleep((took * SURVEY_REST).clamp(SURVEY, SURVEY_MAX)).await;

        let began = Instant::now();
        handles.cluster.replicas().update_in_sync();
        handles.cluster.connections().sample();
        handles.metrics().raft.quarantined.set(handles.cluster.replicas().count_quarantined());
        handles.metrics().raft.outgrown.set(handles.cluster.replicas().count_outgrown());
        handles.metrics().raft.under_replicated.set(handles.cluster.replicas().count_under_replicated());
        handles.queues.delivery().reports().sample_rates();
        handles.groups.check_open_rows();
        if floor::is_reached(&handles.image()) {
            handles.shares.sweep();
            handles.shares.open_unfetched();
        }
        took = began.elapsed();
    }
}

/// Measures the size of the store, apart from the survey, because a hung disk blocks the measurement.
async fn measure_disk_use(handles: NodeHandles) {
    loop {
        let began = Instant::now();
        handles.measure_disk_use().await;
        sleep((began.elapsed() * SURVEY_REST).clamp(SURVEY, SURVEY_MAX)).await;
    }
}

/// Checks the free space at a fixed rate, apart from the survey, because a disk can fill in seconds.
async fn watch_disk(handles: NodeHandles) {
    loop {
        sleep(SURVEY).await;
        handles.check_free_space();
    }
}

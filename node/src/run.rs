//! One node from start to stop: opens the store, binds the listeners, finds its cluster, runs the actors, serves.
//! Owns the order of starting and of stopping. A future without statics: the simulation runs many in one process.
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use model::controller::{Command, Image, Outcome, STORAGE_VERSION};
use model::{GroupId, NodeId, StoreId};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::actors::{OPENINGS, Tree};
use crate::base::{Base, Context, Standing};
use crate::cluster::bootstrap::{Bootstrap, Ports, Roster};
use crate::config::Config;
use crate::listening::Budget;
use crate::metrics::Metrics;
use crate::peer::clock::SharedClock;
use crate::peer::directory::{Directory, Member};
use crate::peer::listener::{self, Server};
use crate::peer::messages::Heartbeat;
use crate::peer::{Peers, heartbeat, memory};
use crate::rooms::Rooms;
use crate::router::{AppendBudget, Router};
use crate::seams::{Listener, Seams, Stop, Stopper};
use crate::services::NodeServices;
use crate::{admin, amqp, console, kafka};

/// The delay between attempts to register this node.
const REGISTER_RETRY: Duration = Duration::from_millis(200);
/// How often a stopping node transfers leaderships again while it answers its last requests.
const LEAVE_AGAIN: Duration = Duration::from_millis(100);
/// How often polled gauges and the free disk space are updated.
const SURVEY: Duration = Duration::from_secs(1);
/// The pause after a survey, as a multiple of its duration. Keeps surveys at 0.2% of a core.
const SURVEY_REST: u32 = 500;
/// The longest pause, since a survey may have been slow only because the node was busy.
const SURVEY_MAX: Duration = Duration::from_secs(10);

/// Why a node does not start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The data folder cannot be used; the text says what to do.
    #[error(transparent)]
    Storage(#[from] storage::Error),
    /// A listener cannot be bound.
    #[error("cannot listen for {what} on {address}: {error}")]
    Bind { what: &'static str, address: SocketAddr, error: std::io::Error },
    /// Founding or joining failed for good.
    #[error("cannot take part in a cluster: {0}")]
    Bootstrap(String),
    /// The disk failed while running: nothing was acknowledged that is not on a majority.
    #[error("the node stopped because its store failed: {0}")]
    StoreFailed(String),
    /// A task that must run for the node's whole life has ended.
    #[error("{0}")]
    Internal(String),
}

/// Where a running node listens.
#[derive(Clone, Copy, Debug)]
pub struct Addresses {
    pub kafka: SocketAddr,
    pub admin: SocketAddr,
    pub peer: SocketAddr,
    pub amqp: Option<SocketAddr>,
}

impl Addresses {
    fn log_start(&self, config: &Config) {
        let Self { kafka, admin, peer, amqp } = self;
        let amqp = amqp.map(tracing::field::display);
        let version = env!("CARGO_PKG_VERSION");
        tracing::info!(version, node = config.node_id, data = ?config.data, %kafka, amqp, %admin, %peer, "flotilla starts");
    }

    fn ports(&self) -> Ports {
        Ports {
            kafka: self.kafka.port(),
            admin: self.admin.port(),
            peer: self.peer.port(),
            amqp: self.amqp.map(|at| at.port()),
        }
    }
}

/// A node that runs. Dropping it without [`Node::stop`] is a crash.
pub struct Node {
    rooms: Rooms,
    addresses: Addresses,
    /// Stops the client listeners; the peer listener must run longer.
    stopper: Stopper,
    peers_stopper: Stopper,
    serving: JoinSet<()>,
    background: JoinSet<()>,
    life: tokio::task::JoinHandle<Result<(), Error>>,
    directory: Arc<Directory>,
    engine: Arc<dyn storage::Engine>,
    closed: watch::Receiver<Option<storage::Closed>>,
    tree: Arc<tokio::sync::Mutex<Option<Tree>>>,
}

/// Runs a node until `stop` ends, then stops it cleanly.
///
/// # Errors
/// It cannot start, or its store failed.
pub async fn run(config: Config, seams: Seams, stop: impl Future<Output = ()>) -> Result<(), Error> {
    let mut node = Node::start(config, seams).await?;
    let ended = tokio::select! {
        () = stop => Ok(()),
        error = node.failed() => Err(error),
    };
    match &ended {
        Ok(()) => node.stop().await,
        // A failed store completes no write, so a clean shutdown would hang.
        Err(_) => node.kill().await,
    }
    ended
}

struct Listeners {
    kafka: Box<dyn Listener>,
    admin: Box<dyn Listener>,
    peer: Box<dyn Listener>,
    amqp: Option<Box<dyn Listener>>,
}

impl Node {
    /// Starts a node; it finds its cluster in the background and serves HTTP meanwhile.
    ///
    /// # Errors
    /// The data folder or a listener cannot be used.
    pub async fn start(config: Config, seams: Seams) -> Result<Self, Error> {
        let (listeners, addresses) = bind(&config, &seams).await?;
        addresses.log_start(&config);
        let engine = seams.engine.open(&config.data, &config.storage)?;
        let node = NodeId(config.node_id);
        let owner = storage::Owner { node, cluster: config.cluster_id.clone() };
        let identity = storage::identity::claim(engine.as_ref(), &owner, StoreId(rand::random()))?;
        let resumes = storage::identity::take_clean_shutdown(engine.as_ref())?;
        let (tail_bytes, aside_pauses) = (config.limits.tail_cache_bytes, config.storage.old_reads_pause);
        let options = storage::Options { tail_bytes, aside_pauses, ..Default::default() };
        let (writer, reader) = storage::open(engine.clone(), options)?;
        let (closed, metrics) = (writer.closed(), Arc::new(Metrics::with_store(writer.stats())));
        let (stopper, stop) = Stop::channel();
        let (peers_stopper, peers_stop) = Stop::channel();
        let directory = Directory::new(node, identity.store, rand::random()).with_formats(seams.formats);
        let directory = Arc::new(directory.with_disk(engine.clone()).with_secret(config.raft.secret.clone()));
        directory.recall(storage::peers::read(engine.as_ref())?);
        identity.cluster.into_iter().for_each(|cluster| directory.set_cluster(cluster));
        let peers = Arc::new(Peers::new(directory, seams.net.clone(), peers_stop.clone()));
        let options = raft::Options {
            quiesce_after: Some(config.raft.quiesce_after).filter(|after| !after.is_zero()),
            catch_up_bytes_per_second: config.raft.catch_up_bytes_per_second,
            resumes,
            ..raft::Options::default()
        };
        let groups = raft::Groups::new(options, writer, reader.clone(), peers.clone());
        let router = Arc::new(Router::new(node, config.raft.node_dead_after));
        let budget = Arc::new(AppendBudget::new(config.limits.append_bytes));
        let image = watch::Sender::new(Arc::<Image>::default());
        let clock = Arc::new(SharedClock::new(seams.clock));
        let standing = watch::Sender::new(Standing::Seeking("starting".to_owned()));
        let rooms = Rooms::new(Base {
            config: config.clone(),
            metrics: metrics.clone(),
            clock: clock.clone(),
            router: router.clone(),
            peers: peers.clone(),
            reader,
            budget: budget.clone(),
            image: image.subscribe(),
            standing: standing.subscribe(),
            conditions: Default::default(),
        });
        let shard_bounds = model::coordinator::Bounds {
            groups: config.limits.shard_groups_max,
            offsets: config.limits.shard_offsets_max,
        };
        let bootstrap = Bootstrap::new(config, addresses.ports(), peers.clone(), engine.clone(), standing.clone())?;
        let bootstrap = Arc::new(bootstrap);
        bootstrap.attach(rooms.cluster.clone());
        let context = Arc::new(Context {
            node,
            store: peers.directory().store(),
            boot: peers.directory().boot(),
            groups,
            router,
            peers: peers.clone(),
            budget,
            openings: Arc::new(Semaphore::new(OPENINGS)),
            shard_bounds,
            clock: clock.clone(),
            metrics,
            image,
            end: watch::Sender::default(),
        });
        let tree = Arc::default();
        let start = Start { rooms, peers, clock, bootstrap, engine, context, standing, tree, stop, peers_stop };
        Ok(start.go(listeners, addresses, [stopper, peers_stopper], closed))
    }

    pub fn rooms(&self) -> &Rooms {
        &self.rooms
    }

    pub fn addresses(&self) -> Addresses {
        self.addresses
    }

    /// Makes one partition's actor panic: fault drills and tests.
    pub async fn panic(&self, group: GroupId) {
        if let Some(tree) = &*self.tree.lock().await {
            tree.panic(group);
        }
    }

    /// Ends when the node cannot go on, and says why. Cancel safe.
    pub async fn failed(&mut self) -> Error {
        let mut closed = self.closed.clone();
        tokio::select! {
            failure = closed.wait_for(Option::is_some) => {
                let why = failure.ok().and_then(|why| why.as_ref().map(ToString::to_string));
                Error::StoreFailed(why.unwrap_or_else(|| "its committer ended".to_owned()))
            }
            ended = &mut self.life => match ended {
                Ok(Err(error)) => error,
                Ok(Ok(())) => Error::Internal("the node ended by itself".to_owned()),
                Err(panic) => Error::Internal(panic.to_string()),
            },
        }
    }

    /// Ends at once, as a crash would: no request is answered and nothing is closed.
    pub async fn kill(mut self) {
        self.peers_stopper.stop();
        self.stopper.stop();
        self.life.abort();
        if let Some(tree) = self.tree.lock().await.take() {
            tree.kill();
        }
        self.serving.shutdown().await;
        self.background.shutdown().await;
    }

    /// Stops cleanly, in this order: readiness, leaderships, client connections, Raft groups, the store.
    pub async fn stop(mut self) {
        self.rooms.stop();
        // Wait for a round of heartbeats. If the other nodes are stopping too, no leadership is transferred, and the
        // leaders resume after the restart.
        tokio::time::sleep(self.rooms.config().raft.node_heartbeat * 3 / 2).await;
        self.let_clients_go().await;
        self.life.abort();
        let tree = self.tree.lock().await.take();
        let led = match tree {
            Some(tree) => tree.stop().await,
            None => None,
        };
        self.peers_stopper.stop();
        self.background.shutdown().await;
        let in_order = led.is_some();
        let engine = self.engine.as_ref();
        if let Some(led) = led
            && let Err(error) = memory::write(&self.directory, engine)
                .and_then(|()| storage::identity::note_clean_shutdown(engine, led))
        {
            tracing::warn!(%error, "the data folder does not say that the node stopped in order: its partitions will elect leaders");
        }
        tracing::info!(in_order, "the node has stopped");
    }

    /// Transfers leaderships, closes the listeners and answers the requests already read. Leaderships won meanwhile are
    /// transferred too, since clients cannot reach this node.
    async fn let_clients_go(&mut self) {
        let tree = self.tree.lock().await;
        let leave = async || {
            if let Some(tree) = &*tree {
                tree.leave().await;
            }
        };
        leave().await;
        self.stopper.stop();
        let answered = async { while self.serving.join_next().await.is_some() {} };
        let leaving = async {
            loop {
                tokio::time::sleep(LEAVE_AGAIN).await;
                leave().await;
            }
        };
        tokio::select! {
            () = answered => {}
            () = leaving => {}
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.life.abort();
    }
}

/// What starting needs.
struct Start {
    rooms: Rooms,
    peers: Arc<Peers>,
    clock: Arc<SharedClock>,
    bootstrap: Arc<Bootstrap>,
    engine: Arc<dyn storage::Engine>,
    context: Arc<Context>,
    standing: watch::Sender<Standing>,
    tree: Arc<tokio::sync::Mutex<Option<Tree>>>,
    stop: Stop,
    peers_stop: Stop,
}

impl Start {
    fn go(
        self,
        listeners: Listeners,
        addresses: Addresses,
        [stopper, peers_stopper]: [Stopper; 2],
        closed: watch::Receiver<Option<storage::Closed>>,
    ) -> Node {
        let (mut serving, mut background) = (JoinSet::new(), JoinSet::new());
        let limits = self.rooms.config().limits.clone();
        let services: Arc<dyn listener::Services> = Arc::new(NodeServices {
            boot: self.context.boot,
            clock: self.clock.clone(),
            groups: self.context.groups.clone(),
            router: self.context.router.clone(),
            rooms: self.rooms.clone(),
            bootstrap: self.bootstrap.clone(),
        });
        self.peers.set_own_services(&services);
        let server = Server {
            directory: self.peers.directory().clone(),
            services,
            append_budget: Arc::new(Semaphore::new(limits.peer_append_bytes)),
            queue_budget: Arc::new(Semaphore::new(limits.peer_append_bytes)),
            snapshot_budget: Arc::new(Semaphore::new(limits.peer_append_bytes)),
            bootstrap_slots: Arc::new(Semaphore::new(listener::BOOTSTRAP_CONNECTIONS_MAX)),
            append_budget_bytes: limits.peer_append_bytes,
            metrics: self.context.metrics.clone(),
        };
        background.spawn(listener::serve(Arc::new(server), listeners.peer, self.peers_stop.clone()));
        background.spawn(self.beat(closed.clone()));
        background.spawn(memory::keep(self.peers.directory().clone(), self.engine.clone()));
        background.spawn(survey(self.rooms.clone()));
        background.spawn(self.rooms.cluster.clone().log_health());
        background.spawn(watch_disk(self.rooms.clone()));
        background.spawn(self.rooms.tools.clone().keep_history());
        background.spawn(learn(self.peers.clone(), self.bootstrap.clone(), self.context.image.subscribe()));
        background.spawn(self.bootstrap.clone().refresh_addresses());
        let (rooms, stop) = (self.rooms.clone(), self.stop.clone());
        background.spawn(async move { rooms.cluster.create_pending_topics(stop).await });
        let cluster = self.rooms.cluster.clone();
        background.spawn(async move { cluster.change_replicas().await });
        let cluster = self.rooms.cluster.clone();
        background.spawn(async move { cluster.renew_replicas().await });
        let cluster = self.rooms.cluster.clone();
        background.spawn(async move { cluster.keep_leaders().await });
        let queues = self.rooms.queues.clone();
        background.spawn(async move { queues.keep_owners().await });
        let cluster = self.rooms.cluster.clone();
        background.spawn(async move { cluster.run_operations().await });
        let queues = self.rooms.queues.clone();
        background.spawn(async move { queues.keep_queues().await });
        let serve = admin::serve(self.rooms.clone(), console::routes(), listeners.admin, self.stop.clone());
        serving.spawn(async move { note("admin", serve.await) });
        // Each protocol has its own budget, so that publishers blocked by a full disk do not starve the other protocol.
        let budget = || Budget::new(limits.request_memory_bytes);
        let rooms = kafka::Rooms {
            log: self.rooms.log.clone(),
            groups: self.rooms.groups.clone(),
            cluster: self.rooms.cluster.clone(),
        };
        serving.spawn(kafka::serve(rooms, budget(), listeners.kafka, self.stop.clone()));
        if let Some(listener) = listeners.amqp {
            let rooms = amqp::Rooms { queues: self.rooms.queues.clone(), cluster: self.rooms.cluster.clone() };
            serving.spawn(amqp::serve(rooms, budget(), listener, self.stop.clone()));
        }
        let rooms = self.rooms.clone();
        let engine = self.engine.clone();
        let tree = self.tree.clone();
        let directory = self.peers.directory().clone();
        let life = tokio::spawn(self.live());
        Node { rooms, addresses, stopper, peers_stopper, serving, background, life, directory, engine, closed, tree }
    }

    fn beat(&self, closed: watch::Receiver<Option<storage::Closed>>) -> impl Future<Output = ()> + Send + use<> {
        let (rooms, router) = (self.rooms.clone(), self.context.router.clone());
        let (peers, every) = (self.peers.clone(), rooms.config().raft.node_heartbeat);
        let (directory, clock) = (peers.directory().clone(), self.clock.clone());
        let hears = {
            let router = router.clone();
            move |node| router.hears(node)
        };
        let now = move || Heartbeat {
            boot: directory.boot(),
            hears: None,
            synced: directory.synced(),
            image_version: rooms.image().version,
            disk_ok: closed.borrow().is_none() && !rooms.is_disk_low(),
            stopping: rooms.is_stopping(),
            leads: None,
            wall_ms: Some(clock.own_ms()),
        };
        heartbeat::run(peers, every, hears, now, move || {
            router.tick();
            router.leads()
        })
    }

    /// Runs until the node is stopped, a peer refuses its data folder permanently, or an actor ends the node.
    async fn live(self) -> Result<(), Error> {
        let (peers, bootstrap) = (self.peers.clone(), self.bootstrap.clone());
        let context = self.context.clone();
        tokio::select! {
            lived = self.take_part() => lived,
            words = context.must_end() => Err(Error::Internal(words)),
            words = peers.directory().condemned() => {
                bootstrap.condemn(&words)?;
                Err(Error::Storage(storage::Error::Condemned(words)))
            }
        }
    }

    /// Finds the cluster, starts the actors, registers the node; then waits for the end.
    async fn take_part(self) -> Result<(), Error> {
        let roster = self.bootstrap.settle().await.map_err(|error| Error::Bootstrap(error.to_string()))?;
        tokio::spawn(until(self.stop.clone(), self.bootstrap.clone().tell_founders(roster.clone())));
        tokio::spawn(until(self.stop.clone(), self.rooms.log.clone().compact()));
        let retention_check = self.rooms.config().storage.retention_check;
        let tree = Tree::start(self.context.clone(), roster.start(), retention_check).await;
        let tree = tree.map_err(|error| Error::Internal(format!("the controller's replica: {error}")))?;
        let mut ended = tree.ended();
        *self.tree.lock().await = Some(tree);
        self.register(&roster).await;
        if !roster.founders.is_empty() {
            let (rooms, level) = (self.rooms.clone(), self.peers.directory().storage());
            tokio::spawn(until(self.stop.clone(), async move { rooms.cluster.begin_storage(level).await }));
        }
        tokio::select! {
            () = self.stop.stopped() => Ok(()),
            _ = ended.wait_for(|ended| *ended) => Err(Error::Internal("the root actor ended".to_owned())),
        }
    }

    /// Registers this node with the controller, retrying until the controller answers.
    async fn register(&self, roster: &Roster) {
        let founders = u32::try_from(roster.founders.len()).unwrap_or(u32::MAX);
        let found = Command::Found { cluster_id: roster.cluster.clone(), founders };
        while founders > 0 && self.rooms.image().cluster_id.is_empty() {
            if let Err(error) = self.rooms.cluster.control(found.clone()).await {
                tracing::debug!(%error, "the cluster has no name yet");
                tokio::time::sleep(REGISTER_RETRY).await;
            }
        }
        loop {
            match self.rooms.cluster.control(Command::RegisterNode(self.bootstrap.registration())).await {
                Ok(reply) => match reply.outcome {
                    Outcome::Node(Err(refusal)) => {
                        tracing::error!(%refusal, "the controller does not register this node");
                        self.standing.send_replace(Standing::Refused(refusal.to_string()));
                        return;
                    }
                    _ => break,
                },
                Err(error) => tracing::debug!(%error, "this node is not registered yet"),
            }
            tokio::time::sleep(REGISTER_RETRY).await;
        }
        tracing::info!(cluster = roster.cluster, "this node is a member");
        if self.rooms.config().seeds.is_empty() && self.rooms.image().nodes.len() > 1 {
            tracing::warn!(
                "no `seeds` are configured: if it lost its data folder, this node would found a cluster of its own"
            );
        }
        self.standing.send_replace(Standing::Member);
    }
}

fn note(what: &'static str, ended: std::io::Result<()>) {
    if let Err(error) = ended {
        tracing::error!(what, %error, "a listener failed");
    }
}

async fn until(stop: Stop, work: impl Future<Output = ()>) {
    tokio::select! {
        () = stop.stopped() => {}
        () = work => {}
    }
}

async fn bind(config: &Config, seams: &Seams) -> Result<(Listeners, Addresses), Error> {
    let one = async |what, address: SocketAddr| {
        let failed = |error| Error::Bind { what, address, error };
        let bound = seams.net.bind(&address.to_string()).await.map_err(failed)?;
        let local = bound.local_addr().map_err(failed)?;
        Ok::<_, Error>((bound, local))
    };
    let (kafka, kafka_at) = one("kafka clients", config.listeners.kafka.bind).await?;
    let (admin, admin_at) = one("http", config.listeners.admin.bind).await?;
    let (peer, peer_at) = one("other nodes", config.listeners.peer.bind).await?;
    let (amqp, amqp_at) = match config.listeners.amqp.bind {
        Some(address) => one("amqp clients", address).await.map(|(bound, at)| (Some(bound), Some(at)))?,
        None => (None, None),
    };
    let addresses = Addresses { kafka: kafka_at, admin: admin_at, peer: peer_at, amqp: amqp_at };
    Ok((Listeners { kafka, admin, peer, amqp }, addresses))
}

/// Follows the image for members, their addresses and the storage level.
async fn learn(peers: Arc<Peers>, bootstrap: Arc<Bootstrap>, mut image: watch::Receiver<Arc<Image>>) {
    loop {
        let now = image.borrow_and_update().clone();
        let member = |node: &model::controller::Node| {
            let peer = node.listeners.get("peer")?;
            let host = if peer.host.contains(':') { format!("[{}]", peer.host) } else { peer.host.clone() };
            Some(Member { node: node.id, store: node.store, address: format!("{host}:{}", peer.port) })
        };
        peers.directory().retire(now.retired.clone());
        peers.directory().learn(now.nodes.values().filter_map(|node| member(node)));
        if let Err(error) = bootstrap.raise_storage(now.feature(STORAGE_VERSION)) {
            tracing::error!(%error, "the data folder does not say yet that older builds cannot read it");
        }
        if image.changed().await.is_err() {
            return;
        }
    }
}

/// Updates the in-sync replicas and the polled gauges. With thousands of partitions that is slow, and runs less often.
async fn survey(rooms: Rooms) {
    let mut took = Duration::ZERO;
    loop {
        tokio::time::sleep((took * SURVEY_REST).clamp(SURVEY, SURVEY_MAX)).await;
        let began = Instant::now();
        rooms.cluster.update_in_sync();
        rooms.metrics().raft.quarantined.set(rooms.cluster.count_quarantined());
        rooms.metrics().raft.outgrown.set(rooms.cluster.count_outgrown());
        rooms.metrics().raft.under_replicated.set(rooms.cluster.count_under_replicated());
        rooms.measure_disk_use();
        took = began.elapsed();
    }
}

/// Checks the free space at a fixed rate, apart from the survey, because a disk can fill in seconds.
async fn watch_disk(rooms: Rooms) {
    loop {
        tokio::time::sleep(SURVEY).await;
        rooms.check_free_space();
    }
}

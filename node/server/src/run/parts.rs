//! Builds the parts of a node from the disk upwards: the store, the links to its peers, the Raft groups and the
//! services.
//! Starts no task but the store's.
use std::sync::Arc;

use model::controller::Image;
use model::coordinator::Bounds;
use model::{NodeId, StoreId};
use node_base::config::{Config, Extras, OnFailure, hosts_of};
use node_base::memory::Memory;
use node_base::metrics::Metrics;
use node_base::platform::{Platform, Stop};
use node_base::router::Router;
use node_base::tasks::Tasks;
use node_cluster::access::{Access, Verifier};
use node_cluster::bootstrap::Bootstrap;
use node_cluster::{Base, Context, Membership, alarm_bytes};
use node_peer::format20::Format20;
use node_peer::peer::Peers;
use node_peer::peer::clock::SharedClock;
use node_peer::peer::directory::Directory;
use node_services::handles::NodeHandles;
use tokio::sync::{Semaphore, watch};

use super::{Addresses, Error};
use crate::actors::OPENINGS;

/// The open data directory.
pub(super) struct Store {
    pub engine: Arc<dyn storage::Engine>,
    pub identity: storage::Identity,
    /// The directory is marked as unusable, and is open only for a recheck.
    pub is_marked: bool,
    /// The partitions that this node led, after a clean shutdown.
    led_at_shutdown: Option<raft::Terms>,
    writer: storage::Writer,
    pub reader: storage::Reader,
}

/// What the tasks of a node work with.
pub(super) struct Parts {
    pub handles: NodeHandles,
    pub context: Arc<Context>,
    pub bootstrap: Arc<Bootstrap>,
    pub engine: Arc<dyn storage::Engine>,
    /// Says why the store takes no more writes.
    pub closed: watch::Receiver<Option<storage::Closed>>,
    pub membership: watch::Sender<Membership>,
    pub on_failure: OnFailure,
}

pub(super) fn open_store(config: &Config, platform: &Platform, may_be_marked: bool) -> Result<Store, Error> {
    let engine = platform.engine.open(&config.data, &config.storage)?;
    let owner = storage::Owner { node: NodeId(config.node_id), cluster: config.cluster_id.clone() };
    let (identity, is_marked) = match storage::identity::claim(engine.as_ref(), &owner, StoreId(rand::random())) {
        Err(marked @ storage::Error::Condemned(_)) if may_be_marked => {
            (storage::identity::read(engine.as_ref())?.ok_or(marked)?, true)
        }
        claimed => (claimed?, false),
    };
    // A recheck must write nothing. A marked directory has no such note, since its last run ended with an error.
    let led_at_shutdown = if is_marked { None } else { storage::identity::take_clean_shutdown(engine.as_ref())? };

    let options = storage::Options {
        tail_bytes: config.limits.tail_cache_bytes,
        aside_pauses: config.storage.old_reads_pause,
        ..storage::Options::default()
    };
    let (writer, reader) = storage::open(engine.clone(), options)?;
    Ok(Store { engine: writer.guard(engine), identity, is_marked, led_at_shutdown, writer, reader })
}

/// Recalls what the disk knows of the other nodes. Each link is dialled on its first use, and ends with `stop`.
pub(super) fn connect_peers(
    config: &Config,
    platform: &Platform,
    store: &Store,
    tasks: &Tasks,
    stop: &Stop,
) -> Result<Arc<Peers>, Error> {
    let engine = store.engine.as_ref();
    let boot = rand::random();
    let directory = Directory::new(NodeId(config.node_id), store.identity.store, boot)
        .with_formats(platform.formats)
        .with_disk(store.engine.clone())
        .with_starts(storage::runs::start(engine, boot)?)
        .with_secrets_of(&config.raft);
    directory.recall(storage::peers::read(engine)?, storage::runs::read(engine)?);
    if let Some(cluster) = &store.identity.cluster {
        directory.set_cluster(cluster.clone());
    }

    let memory = Memory::new(&config.limits);
    let peers = Peers::new(Arc::new(directory), platform.net.clone(), memory, tasks.clone(), stop.clone());
    Ok(Arc::new(peers.with_adapter(&Format20)))
}

pub(super) fn build_handles(
    config: Config,
    extras: Extras,
    platform: &Platform,
    store: Store,
    peers: Arc<Peers>,
    tasks: &Tasks,
    addresses: Addresses,
) -> Result<Parts, Error> {
    let Store { engine, led_at_shutdown, writer, reader, .. } = store;
    let closed = writer.closed();
    let node = NodeId(config.node_id);
    let clock = Arc::new(SharedClock::new(platform.clock.clone()));
    let leader_queue_bytes = extras.buffers.disk_queue.of(config.limits.append_bytes);
    let reserve = Arc::new(raft::DiskReserve::new(alarm_bytes(config.storage.disk_free_bytes_min)));
    let options = raft::Options {
        reserve: reserve.clone(),
        quiesce_after: Some(config.raft.quiesce_after).filter(|after| !after.is_zero()),
        catch_up_bytes_per_second: config.raft.catch_up_bytes_per_second,
        led_at_shutdown,
        disk_queue_bytes_max: leader_queue_bytes.saturating_add(config.limits.peer_append_bytes),
        ..raft::Options::default()
    };
    let fairness = options.fairness.clone();
    let context = Arc::new(Context {
        node,
        store: peers.directory().store(),
        boot: peers.directory().boot(),
        metrics: Arc::new(Metrics::with_store(writer.stats())),
        groups: raft::RaftGroups::new(options, writer, reader.clone(), peers.clone()),
        router: Arc::new(Router::new(node, config.raft.node_dead_after)),
        peers: peers.clone(),
        memory: peers.memory().clone(),
        openings: Arc::new(Semaphore::new(OPENINGS)),
        shard_bounds: Bounds { groups: config.limits.shard_groups_max, offsets: config.limits.shard_offsets_max },
        clock: clock.clone(),
        image: watch::Sender::new(Arc::<Image>::default()),
        policies: Arc::default(),
        suspensions: Default::default(),
        tasks: tasks.clone(),
    });

    let membership = watch::Sender::new(Membership::Seeking("starting".to_owned()));
    let base = Arc::new(Base {
        config: config.clone(),
        metrics: context.metrics.clone(),
        clock,
        router: context.router.clone(),
        peers: peers.clone(),
        log_reader: reader,
        memory: context.memory.clone(),
        fairness,
        reserve,
        image: context.image.subscribe(),
        membership: membership.subscribe(),
        conditions: Default::default(),
        policies: context.policies.clone(),
        tasks: tasks.clone(),
    });
    let optional = extras.all_listeners();
    let mut security = extras.security;
    security.names.extend(optional.values().flat_map(|it| hosts_of(Some(it.bind), it.advertise.as_deref())));
    let verifier = Verifier::load(extras.oauth, platform.engine.issuer_client(), engine.as_ref())?;
    let access = Access::new(base.clone(), security, storage::switches::read(engine.as_ref())?, verifier)?;
    let handles = NodeHandles::new(
        base,
        &context,
        access,
        extras.archive,
        extras.archive_scrub_interval,
        platform.engine.clone(),
    );

    let ports = addresses.ports();
    let bootstrap =
        Bootstrap::new(config, optional, ports, peers, engine.clone(), membership.clone(), extras.skips_listening)?;
    let bootstrap = Arc::new(bootstrap);
    bootstrap.attach(handles.cluster.clone());
    Ok(Parts { handles, context, bootstrap, engine, closed, membership, on_failure: extras.on_failure })
}

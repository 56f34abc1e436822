//! The hosts, their data directories and their processes, and what has really happened to them.
//!
//! A host has an address and at most one data directory. The directory determines the node id of the host's process,
//! so several hosts can claim one id. Nothing restarts a process automatically.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use model::controller::Image;
use model::{GroupId, NodeId, StoreId};
use node_admin::LocalApi;
use node_base::config::{Config, Extras, Storage};
use node_base::platform::formats::Formats;
use node_services::handles::NodeHandles;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use storage::engine::sim::SimDisk;
use storage::{Identity, RowKind};

use super::action::Layout;
use super::tuning::{
    DISK_FREE_BYTES_MIN, NODE_DEAD_AFTER, NODE_HEARTBEAT, POLL_INTERVAL, QUIESCE_AFTER, RESERVE_BYTES, TAIL_CACHE_BYTES,
};
use crate::cluster::{self, Machine, State};
use crate::history::History;
use crate::net::Network;
use crate::plan::{self, KAFKA_PORT, PEER_PORT, SECRETS};
use crate::report::HOST_FAILED;
use crate::world::{OVERRULED, build};
use crate::{disk, panics};

pub struct DataDirectory {
    pub disk: SimDisk,
    pub node: u32,
    /// A clone, an old copy, or an empty directory with the id of a running node.
    pub is_impostor: bool,
    /// Known once a process has opened the directory.
    pub store: Option<StoreId>,
    pub was_registered: bool,
    /// Whether a process was ever ready on the directory, which therefore holds the cluster's metadata.
    pub was_ready: bool,
}

/// One process on one directory.
pub struct Run {
    /// When the process started, or last resumed from a pause.
    pub running_since: Duration,
    pub was_ready: bool,
    /// Why this process may exit.
    pub excuse: Option<&'static str>,
    /// The process owns its admin API, which is built for the first request.
    pub api: Weak<OnceLock<LocalApi>>,
}

pub struct Host {
    pub machine: Machine,
    pub directory: Option<DataDirectory>,
    pub run: Option<Run>,
    /// The index of the act that works on this host. Other acts wait for it.
    pub claimed_by: Option<usize>,
    /// The last process exited before it was ready.
    pub has_failed_start: bool,
    pub is_in_crash_loop: bool,
}

#[derive(Clone, Copy, Default)]
pub struct StartOptions {
    pub is_founding: bool,
    /// The node has the configuration of a single node, whose only seed is itself.
    pub is_own_seed: bool,
    pub recheck: bool,
    /// The node announces a higher storage level than this build has.
    pub is_newer_release: bool,
    /// The host whose address the node advertises instead of its own.
    pub advertised_host: Option<u32>,
    pub excuse: Option<&'static str>,
}

/// A process that has ended with an error.
pub struct Exit {
    pub host: u32,
    pub run: Run,
    pub error: String,
}

/// One write of the workload. Its index in [`World::writes`] is part of its contents.
pub struct Write {
    pub group: GroupId,
    pub acknowledged: Option<Duration>,
    /// The offset that the acknowledgement has named, for a write to a topic.
    pub offset: Option<i64>,
    /// A recovery has named the write's log, and no surviving disk held the write.
    pub may_be_lost: bool,
}

/// What the operators remember about `cluster recover`.
#[derive(Default)]
pub struct RecoveryProgress {
    pub is_running: bool,
    /// A recovery was requested, and has not reported success.
    pub is_unfinished: bool,
    /// The nodes that the unfinished recovery names as lost.
    pub lost: BTreeSet<u32>,
    /// The surviving directories of the last attempt, and the writes that they held before the recovery.
    pub stores: BTreeSet<StoreId>,
    pub held: BTreeSet<usize>,
    /// The number of writes that had begun when the first recovery was requested, and where a reader of each topic's
    /// partition had arrived by then.
    pub earlier_writes: Option<usize>,
    pub reader_positions: BTreeMap<GroupId, i64>,
}

pub struct World {
    sim: turmoil::Sim<'static>,
    hosts: Vec<Host>,
    pub network: Network,
    pub seed: u64,
    pub layout: Layout,
    pub rng: SmallRng,
    pub history: History,
    /// The newest metadata that any node has applied.
    pub image: Arc<Image>,
    /// When each node last ran on its registered directory.
    last_running: BTreeMap<u32, Duration>,
    next_poll: Duration,
    pub writes: Vec<Write>,
    pub is_workload_paused: bool,
    pub recovery: RecoveryProgress,
}

impl DataDirectory {
    pub fn new(disk: SimDisk, node: u32) -> Self {
        Self { disk, node, is_impostor: false, store: None, was_registered: false, was_ready: false }
    }

    pub fn is_registered(&self, image: &Image) -> bool {
        image.nodes.get(&NodeId(self.node)).is_some_and(|node| Some(node.store) == self.store)
    }

    /// Whether the cluster has removed the directory's node, or has replaced the directory.
    pub fn is_superseded(&self, image: &Image) -> bool {
        let is_removed = self.store.is_some_and(|store| image.retired.has(NodeId(self.node), store));
        is_removed || (self.was_registered && !self.is_registered(image))
    }

    fn read_store(&self) -> Option<StoreId> {
        let row = self.disk.durable_row(GroupId(0), RowKind::Identity)?;
        // The row begins with the four bytes of the directory's format.
        let identity: Identity = storage::codec::decode(row.get(4..)?, 4096).ok()?;
        Some(identity.store)
    }
}

impl World {
    /// A world in which all hosts are vacant.
    pub fn new(seed: u64, layout: Layout, history: History) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let network = Network::new(&mut rng);
        let tick = Duration::from_millis(layout.tick_ms);
        let mut sim = build(seed, tick, tick);

        let mut hosts = Vec::new();
        for number in 1..=layout.spare_kib.len() as u32 {
            let machine = Machine::new(&mut sim, number, &network, disk::factory(&SimDisk::new(0)));
            hosts.push(Host {
                machine,
                directory: None,
                run: None,
                claimed_by: None,
                has_failed_start: false,
                is_in_crash_loop: false,
            });
        }
        Self {
            sim,
            hosts,
            network,
            seed,
            layout,
            rng,
            history,
            image: Arc::default(),
            last_running: BTreeMap::new(),
            next_poll: Duration::ZERO,
            writes: Vec::new(),
            is_workload_paused: false,
            recovery: RecoveryProgress::default(),
        }
    }

    pub fn now(&self) -> Duration {
        self.sim.elapsed()
    }

    pub fn tell(&mut self, line: impl AsRef<str>) {
        self.history.tell(self.sim.elapsed(), line);
    }

    pub fn violate(&mut self, violation: String) {
        self.history.violate(self.sim.elapsed(), violation);
    }

    pub fn all_hosts(&self) -> RangeInclusive<u32> {
        1..=self.hosts.len() as u32
    }

    pub fn host(&self, host: u32) -> &Host {
        &self.hosts[host as usize - 1]
    }

    pub fn host_mut(&mut self, host: u32) -> &mut Host {
        &mut self.hosts[host as usize - 1]
    }

    pub fn directory(&self, host: u32) -> Option<&DataDirectory> {
        self.host(host).directory.as_ref()
    }

    /// The handles of the host's process. They must not outlive the tick, because they belong to its runtime.
    pub fn handles(&self, host: u32) -> Option<NodeHandles> {
        self.host(host).machine.view().handles
    }

    /// The Raft replicas of the host's process, with the same restriction as [`Self::handles`].
    pub fn replicas(&self, host: u32) -> Vec<raft::Group> {
        self.handles(host).map(|handles| handles.cluster.replicas().raft_groups()).unwrap_or_default()
    }

    /// The hosts with their directories, except for impostors.
    pub fn members(&self) -> impl Iterator<Item = (u32, &DataDirectory)> {
        let installed = self.hosts.iter().filter_map(|host| Some((host.machine.host, host.directory.as_ref()?)));
        installed.filter(|(_, directory)| !directory.is_impostor)
    }

    pub fn host_of(&self, node: u32) -> Option<u32> {
        self.members().find(|(_, directory)| directory.node == node).map(|(host, _)| host)
    }

    pub fn has_registered_directory(&self, node: u32) -> bool {
        self.members().any(|(_, directory)| directory.node == node && directory.is_registered(&self.image))
    }

    /// The registered nodes whose registered directory is on no host.
    pub fn lost_nodes(&self) -> BTreeSet<u32> {
        self.image.nodes.keys().map(|node| node.0).filter(|node| !self.has_registered_directory(*node)).collect()
    }

    /// How long ago the node last ran on its registered directory.
    pub fn absence(&self, node: NodeId) -> Duration {
        self.now() - self.last_running.get(&node.0).copied().unwrap_or_default()
    }

    /// The hosts to which operators and clients send requests.
    pub fn gateways(&self) -> Vec<u32> {
        let members =
            self.members().filter(|(_, directory)| directory.was_ready && directory.is_registered(&self.image));
        let is_up = |host: &u32| self.host(*host).machine.state() == State::Up && self.handles(*host).is_some();
        members.map(|(host, _)| host).filter(is_up).collect()
    }

    /// The gateway whose replica leads `group` in the highest term.
    pub fn leader_of(&self, group: GroupId) -> Option<u32> {
        let mut leaders = BTreeMap::new();
        for host in self.gateways() {
            let mark = self.replicas(host).iter().find(|replica| replica.id() == group).map(raft::Group::mark);
            leaders.extend(mark.filter(|mark| mark.is_leader).map(|mark| (mark.term, host)));
        }
        leaders.into_values().next_back()
    }

    /// All Raft groups in the order of their creation, so the controller is first.
    pub fn groups(&self) -> Vec<GroupId> {
        let partitions = self.image.topics.values().flat_map(|topic| &topic.partitions);
        let mut groups: Vec<GroupId> = partitions.map(|partition| partition.group).collect();
        groups.push(GroupId::CONTROLLER);
        groups.sort_unstable();
        groups
    }

    /// An empty directory on a disk of the host's size.
    pub fn empty_directory(&mut self, host: u32, node: u32) -> DataDirectory {
        let disk = disk::with_latency(SimDisk::new(self.rng.random()), &mut self.rng);
        disk.set_free(self.initial_free_bytes(host));
        DataDirectory::new(disk, node)
    }

    pub fn initial_free_bytes(&self, host: u32) -> u64 {
        RESERVE_BYTES + (self.layout.spare_kib[host as usize - 1] << 10)
    }

    /// Kills the host's process, and takes its directory away.
    pub fn detach(&mut self, host: u32) -> Option<DataDirectory> {
        self.kill(host);
        self.host_mut(host).directory.take()
    }

    /// Starts the host on `directory` instead of its previous one.
    pub fn start_on(&mut self, host: u32, directory: DataDirectory, options: StartOptions) {
        self.kill(host);
        self.host_mut(host).directory = Some(directory);
        self.start(host, options);
    }

    /// Starts `node` on a new, empty disk.
    pub fn start_empty(&mut self, host: u32, node: u32) {
        let directory = self.empty_directory(host, node);
        self.start_on(host, directory, StartOptions::default());
    }

    /// Does nothing if the host has a process, or has no directory.
    pub fn start(&mut self, host: u32, options: StartOptions) {
        let Some(directory) = self.directory(host).filter(|_| self.host(host).run.is_none()) else { return };
        let node = directory.node;
        let disk = disk::factory(&directory.disk);
        let contents = if directory.disk.synced() == 0 { "an empty" } else { "an existing" };
        let flag = if options.recheck { ", with --recheck" } else { "" };
        self.tell(format!("node {node} starts on host {host} with {contents} directory{flag}"));

        let config = self.config(host, node, options);
        let extras = Extras { recheck: options.recheck, skips_listening: options.is_founding, ..Extras::default() };
        // A new cluster takes the storage level that its founders announce, and nobody raises that level.
        // Automatic operations wait while the nodes announce different levels, so later starts announce it too.
        let storage = self.layout.storage_level + i16::from(options.is_newer_release);
        let api = Arc::new(OnceLock::new());
        let run =
            Run { running_since: self.now(), was_ready: false, excuse: options.excuse, api: Arc::downgrade(&api) };

        self.network.power(host, true);
        let host = self.host_mut(host);
        host.run = Some(run);
        host.has_failed_start = false;
        host.machine.exchange(Formats { storage, ..Formats::OURS });
        host.machine.start_on(disk, config, extras);
        host.machine.spawn(async move {
            let _owned_by_the_process = api;
            pending::<()>().await;
        });
    }

    fn config(&self, host: u32, node: u32, options: StartOptions) -> Config {
        let address = |host: u32, port: u16| format!("{}:{port}", plan::host(host));
        let mut config = cluster::config(node, if plan::has_secret(self.seed) { SECRETS[0] } else { ["", ""] });

        // After the bootstrap, a node knows every host as a seed, and can only join.
        let seeds = if options.is_founding { 1..=self.layout.founders } else { self.all_hosts() };
        let seeds = if options.is_own_seed { host..=host } else { seeds };
        config.seeds = seeds.map(|seed| address(seed, PEER_PORT)).collect();
        config.bootstrap_expect = if options.is_founding { self.layout.founders } else { 1 };
        config.rack = Some(format!("rack{}", node % self.layout.racks));

        config.listeners.peer.advertise = Some(address(options.advertised_host.unwrap_or(host), PEER_PORT));
        config.listeners.kafka.advertise = Some(address(host, KAFKA_PORT));
        config.listeners.amqp.bind = None;

        config.limits.tail_cache_bytes = TAIL_CACHE_BYTES;
        config.storage = Storage { disk_free_bytes_min: DISK_FREE_BYTES_MIN, ..Storage::default() };
        config.raft.node_heartbeat = NODE_HEARTBEAT;
        config.raft.node_dead_after = NODE_DEAD_AFTER;
        config.raft.quiesce_after = QUIESCE_AFTER;
        config
    }

    pub fn kill(&mut self, host: u32) {
        let host = self.host_mut(host);
        host.run = None;
        host.machine.kill();
    }

    /// The host is silent until its next start, and its disk loses some unsynced writes.
    pub fn power_off(&mut self, host: u32) {
        self.network.power(host, false);
        self.kill(host);
        if let Some(disk) = self.directory(host).map(|directory| directory.disk.clone()) {
            disk.crash(self.rng.random_range(0..=disk.unsynced()));
        }
    }

    /// Runs one tick, and returns the processes that have failed in it.
    pub fn step(&mut self) -> Vec<Exit> {
        if let Err(error) = self.sim.step() {
            self.violate(format!("{HOST_FAILED}: {error}"));
        }

        let tick = Duration::from_millis(self.layout.tick_ms);
        let mut exits = Vec::new();
        for host in self.all_hosts() {
            let Some(ended) = panics::within(host, || self.host_mut(host).machine.tick(tick)) else { continue };
            match (ended, self.host_mut(host).run.take()) {
                (Err(error), Some(run)) => {
                    self.host_mut(host).has_failed_start = !run.was_ready;
                    exits.push(Exit { host, run, error });
                }
                _ => self.tell(format!("host {host} has shut down cleanly")),
            }
        }
        for (host, message) in panics::take() {
            if !message.starts_with(OVERRULED) {
                self.violate(format!("L1 NothingPanics: the process on host {host} panicked: {message}"));
            }
        }

        self.follow_metadata();
        self.follow_directories();
        exits
    }

    fn follow_metadata(&mut self) {
        let images = self.members().filter_map(|(host, _)| Some(self.handles(host)?.image()));
        let newest = images.max_by_key(|image| image.version);
        let Some(image) = newest.filter(|image| image.version > self.image.version) else { return };

        if image.nodes != self.image.nodes {
            let nodes: Vec<String> = image.nodes.values().map(|node| node.controller().to_string()).collect();
            self.tell(format!("the registered nodes, with their incarnations, are {}", nodes.join(" ")));
        }
        self.image = image;
    }

    fn follow_directories(&mut self) {
        let now = self.now();
        let is_poll = now >= self.next_poll;
        if is_poll {
            self.next_poll = now + POLL_INTERVAL;
        }

        for Host { machine, directory, run, .. } in &mut self.hosts {
            let Some(directory) = directory.as_mut().filter(|directory| !directory.is_impostor) else { continue };
            if directory.store.is_none() {
                directory.store = directory.read_store();
            }
            if !directory.is_registered(&self.image) {
                continue;
            }

            directory.was_registered = true;
            if machine.state() == State::Up {
                self.last_running.insert(directory.node, now);
            }
            if let Some(run) = run.as_mut().filter(|run| is_poll && !run.was_ready)
                && machine.view().is_ready()
            {
                run.was_ready = true;
                directory.was_ready = true;
                self.history.tell(now, format!("node {} is ready", directory.node));
            }
        }
    }

    /// Why the host's node is not ready, as `/readyz` says it.
    pub fn unready_reason(&self, host: u32) -> Option<String> {
        let machine = &self.host(host).machine;
        match machine.view().on_its_clock(|handles| handles.cluster.health().readiness()) {
            Some(readiness) if machine.state() == State::Up => (!readiness.ready).then_some(readiness.reason),
            _ => Some("the process is down, paused or starting".to_owned()),
        }
    }

    /// Adds the state of every node and every Raft group to the story.
    pub fn tell_state(&mut self) {
        let mut lines = Vec::new();
        for (host, directory) in self.members() {
            let node = directory.node;
            let registered = if directory.is_registered(&self.image) { "registered" } else { "not registered" };
            let spare_kib = (directory.disk.free_bytes() as i64 - RESERVE_BYTES as i64) / 1024;
            let state = self.unready_reason(host).unwrap_or_else(|| "ready".to_owned());
            lines.push(format!("node {node} on host {host}, {registered}, {spare_kib} KiB above the reserve: {state}"));
        }
        for group in self.groups() {
            let name = self.image.partition_of_group(group).map(|(topic, index)| format!("{}-{index}", topic.name));
            let name = name.unwrap_or_else(|| "controller".to_owned());
            let mut replicas = Vec::new();
            for replica in self.members().flat_map(|(host, _)| self.replicas(host)).filter(|one| one.id() == group) {
                let metrics = replica.metrics();
                let role = if metrics.status.voters.contains(&replica.replica()) { "votes" } else { "learns" };
                let role = if metrics.status.is_leader { "leads" } else { role };
                replicas.push(format!("{} {role} at {}", replica.replica(), metrics.last.unwrap_or(0)));
            }
            let placed = self.image.placed(group).filter(|partition| partition.is_changing);
            let change = placed.map(|partition| format!("; changing: {partition:?}")).unwrap_or_default();
            lines.push(format!("group {group} ({name}): {}{change}", replicas.join(", ")));
        }

        let (digest, chunks) = self.network.digest();
        lines.push(format!("{chunks} chunks moved, digest {digest:016x}"));
        for line in lines {
            self.tell(format!("END {line}"));
        }
    }
}

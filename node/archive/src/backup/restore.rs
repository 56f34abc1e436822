//! Fills the stores of a new cluster from a verified backup. The nodes later find each other through their seeds.
//! Invariant: store ids follow from the backup and the `RestoreOptions`, so directories of different restores reject
//! each other.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Buf;
use model::command::Payload;
use model::controller::topology::{Exchange, LogKind, Queue};
use model::controller::{ControllerMachine, Image, STORAGE_VERSION, Topic};
use model::{GroupId, NodeId, ReplicaId, StoreId};
use node_cluster::Policies;
use node_cluster::bootstrap::Roster;
use node_cluster::compression::codec_of;
use node_cluster::log::offset_gap;
use node_peer::peer::directory::Member;
use raft::Kind;
use raft::backup::{Frame, Restore, without_deleted};
use sha2::{Digest, Sha256};
use storage::Engine;

use super::ages::lift_stream_ages;
use super::directory::{BackupDirectory, Error, Manifest};
use super::expired::ExpiredRecords;

/// More entries than a log gains in a millisecond, on average.
const ENTRIES_PER_MS: u64 = 16;

/// What the operator chooses for the new cluster.
pub struct RestoreOptions {
    pub cluster_id: String,
    /// The nodes get the ids 1 to this number; by default as many as the copied cluster had.
    pub nodes: Option<u32>,
    /// Records and committed offsets are kept whatever their age. So is whatever a TTL would delete, except Redis'
    /// strings.
    pub keeps_expired: bool,
    /// Neither TLS nor a login is required, whatever the copied cluster required.
    pub is_open: bool,
    /// Each log continues after an offset gap, as after a recovery. Has no effect below storage level 8.
    pub skips_offsets: bool,
}

pub struct NewCluster {
    pub image: Arc<Image>,
    pub manifest: Manifest,
    directory: BackupDirectory,
    controller: Frame,
    policies: Policies,
    keeps_expired: bool,
    skips_offsets: bool,
}

impl NewCluster {
    pub fn plan(directory: BackupDirectory, manifest: Manifest, shape: RestoreOptions) -> Result<Self, Error> {
        let RestoreOptions { cluster_id, nodes, keeps_expired, is_open, skips_offsets } = shape;
        let (frame, mut copied) = directory.controller()?;
        let nodes = nodes.unwrap_or(copied.nodes.len() as u32);
        let mut seed = Sha256::new_with_prefix(format!("{cluster_id} {nodes}"));
        manifest.parts.values().for_each(|part| seed.update(&part.sha256));
        if keeps_expired {
            seed.update("keeps expired");
            copied.keep_expired();
            copied = copied.edited(lift_stream_ages);
        }
        if is_open {
            seed.update("open");
            copied.security_mut().switches = Default::default();
        }
        if skips_offsets {
            seed.update("skips offsets");
        }

        let store = |node: u32| StoreId((&seed.clone().chain_update(node.to_be_bytes()).finalize()[..]).get_u64());
        let stores: BTreeMap<_, _> = (1..=nodes).map(|node| (NodeId(node), store(node))).collect();
        let snapshot = copied.transplant(cluster_id, &stores, &manifest.deleted).map_err(Error::TooFewNodes)?;
        let controller = frame.with_image(&snapshot);
        let image = ControllerMachine::restore(snapshot).image();
        if image.feature(STORAGE_VERSION) > STORAGE_VERSION.max {
            return Err(Error::Newer);
        }
        Ok(Self { image, manifest, directory, controller, policies: Policies::default(), keeps_expired, skips_offsets })
    }

    /// The topics that have records older than their retention at `at_ms`.
    pub fn expired(&self, at_ms: i64) -> Result<Vec<ExpiredRecords>, Error> {
        let mut expired = Vec::new();
        for topic in self.image.topics.values().filter(|topic| !topic.is_internal()) {
            expired.extend(self.directory.expired(&self.manifest, &self.image, topic, at_ms)?);
        }
        Ok(expired)
    }

    /// The streams that a TTL ends by `at_ms`, and the streams and queues that lose messages to a TTL by then. Reads
    /// each log that may have one.
    pub fn past_ttl(&self, at_ms: i64) -> Vec<&str> {
        if self.keeps_expired {
            return Vec::new();
        }

        let mut names = Vec::new();
        for queue in self.image.topology.vhosts.values().flat_map(|vhost| vhost.queues.values()) {
            // The backup may lack the log, or the first records of a replica that was catching up.
            if self.may_lose_to_ttl(queue)
                && let Ok(log) = self.directory.replay(queue.partition_group)
            {
                let mut expiries = log.machine().cursors().filter_map(|(_, cursor)| cursor.next_expiry());
                if log.machine().stream().deadlines.has_one_by(at_ms) || expiries.any(|end_ms| end_ms <= at_ms) {
                    names.push(queue.name.as_str());
                }
            }
        }
        names
    }

    /// Whether a TTL can delete data of this log that the operator may want to keep. A queue with a dead letter
    /// queue only passes an expired message on, and a Redis lock without its TTL would be held for ever.
    fn may_lose_to_ttl(&self, queue: &Queue) -> bool {
        match queue.kind() {
            LogKind::Queue => !self.has_dead_letter_queue(queue),
            LogKind::RedisStream | LogKind::JetStream | LogKind::Bucket => true,
            LogKind::Topic | LogKind::RabbitStream | LogKind::RedisStrings => false,
        }
    }

    /// Whether the dead letters of `queue` can reach a queue. An unroutable dead letter is dropped.
    fn has_dead_letter_queue(&self, queue: &Queue) -> bool {
        let topology = &self.image.topology;
        let arguments = self.policies.rules(&self.image, queue).arguments;
        let Some(exchange) = &arguments.dead_letter_exchange else { return false };
        let by_policy = |other: &Exchange| {
            let (_, policy) = self.policies.of_exchange(topology, &queue.vhost, &other.name)?;
            policy.alternate().map(str::to_owned)
        };

        let key = arguments.dead_letter_routing_key.as_deref();
        topology.vhost(&queue.vhost).is_some_and(|vhost| !vhost.reach(exchange, key, by_policy).is_empty())
    }

    /// The consumer groups that lose committed offsets by `at_ms`, if offsets are kept for `retention_ms`.
    pub fn expiring_groups(&self, at_ms: i64, retention_ms: i64) -> Result<Vec<String>, Error> {
        if self.keeps_expired {
            return Ok(Vec::new());
        }

        let mut ids = Vec::new();
        for shard in self.directory.shards(&self.manifest, &self.image) {
            let shard = shard?;
            let expiring = shard.groups().filter(|(_, group)| group.has_expired_offsets(at_ms, retention_ms));
            ids.extend(expiring.map(|(id, _)| id.clone()));
        }
        Ok(ids)
    }

    /// How many transactions were open, and abort in the new cluster.
    pub fn aborted_transactions(&self) -> Result<usize, Error> {
        self.directory.shards(&self.manifest, &self.image).map(|shard| Ok(shard?.restore_transactions())).sum()
    }

    /// The bytes that [`Self::fill`] reads for `node`. It reads a partition twice.
    pub fn bytes_of(&self, node: NodeId) -> u64 {
        let mut bytes = 0;
        for (topic, _, placed) in self.image.groups_of_node(node) {
            let passes = if topic.is_internal() { 1 } else { 2 };
            bytes += self.manifest.parts.get(&placed.group).map_or(0, |part| passes * part.bytes);
        }
        bytes
    }

    /// Fills the empty store of one of the planned nodes. `progress` gets the bytes of each step.
    pub async fn fill(&self, node: NodeId, engine: Arc<dyn Engine>, progress: &dyn Fn(u64)) -> Result<(), Error> {
        self.enrol(node, engine.as_ref())?;
        let (writer, reader) = storage::open(engine, storage::Options::default())?;
        let replica = ReplicaId::new(node, 1);
        // The controller's leader adds the other nodes by itself.
        let voters = self.image.nodes.values().take(if self.image.nodes.len() < 3 { 1 } else { 3 });
        let voters = voters.map(|node| node.controller()).collect();
        let group = GroupId::CONTROLLER;
        let restore = Restore {
            group,
            kind: Kind::Controller,
            replica,
            voters,
            segment: Default::default(),
            lifts_deadlines: false,
            gap: Vec::new(),
            compression: None,
        };
        let written = restore.write(&writer, &reader, &mut std::iter::once(Ok(self.controller.clone()))).await;
        written.map_err(Error::at(&self.directory.path_of(group)))?;
        for (topic, _, placed) in self.image.groups_of_node(node) {
            let restore = Restore {
                group: placed.group,
                kind: if topic.is_internal() { Kind::Coordinator } else { Kind::Partition },
                replica,
                voters: placed.wanted().collect(),
                segment: self.image.configs().retention(topic, Some(node)).segment,
                lifts_deadlines: self.keeps_expired
                    && self.image.queue_of_topic(topic.id).is_some_and(|queue| self.may_lose_to_ttl(queue)),
                gap: self.gap(topic, placed.group),
                compression: codec_of(&self.image, topic.id, node),
            };
            let path = self.directory.path_of(placed.group);
            if self.manifest.parts.contains_key(&placed.group) {
                let count = |frame: &io::Result<Frame>| progress(frame.as_ref().map_or(0, Frame::encoded_bytes));
                let open = || self.directory.frames(placed.group).map(|frames| frames.inspect(count));
                let mut frames: Box<dyn Iterator<Item = io::Result<Frame>> + '_> = if topic.is_internal() {
                    Box::new(open().map_err(Error::at(&path))?)
                } else {
                    Box::new(without_deleted(open).map_err(Error::at(&path))?)
                };
                restore.write(&writer, &reader, &mut frames).await.map_err(Error::at(&path))?;
            } else if self.manifest.left_out.contains_key(&placed.group) && !topic.is_internal() {
                let mut frames = std::iter::once(Ok(self.empty_log()));
                restore.write(&writer, &reader, &mut frames).await.map_err(Error::at(&path))?;
            }
        }
        Ok(())
    }

    /// The entries that follow the log of `group`. The bytes of its backup stand for the number of its records, which
    /// only another pass could tell.
    fn gap(&self, topic: &Topic, group: GroupId) -> Vec<Payload> {
        if !self.skips_offsets {
            return Vec::new();
        }
        offset_gap::entries(&self.image, topic, self.manifest.parts.get(&group).map(|part| part.bytes))
    }

    /// Takes the place of a log that was left out. A queue numbers its dead letters by the index of its log, and their
    /// targets drop numbers that they have passed. So the new log begins beyond any index of the lost one.
    fn empty_log(&self) -> Frame {
        let taken_ms = self.manifest.time.parse().map_or(0, jiff::Timestamp::as_millisecond);
        Frame::of_empty_log(1 + taken_ms.unsigned_abs() * ENTRIES_PER_MS)
    }

    /// Writes what a node stores when it joins a cluster.
    fn enrol(&self, node: NodeId, engine: &dyn Engine) -> Result<(), storage::Error> {
        let cluster = self.image.cluster_id.clone();
        let owner = storage::Owner { node, cluster: Some(cluster.clone()) };
        storage::identity::claim(engine, &owner, self.image.nodes[&node].store)?;
        storage::identity::raise(engine, self.image.feature(STORAGE_VERSION).unsigned_abs().into())?;
        let members =
            self.image.nodes.values().map(|one| Member { node: one.id, store: one.store, address: String::new() });
        let roster =
            Roster { cluster, replica: ReplicaId::new(node, 1), founders: Vec::new(), members: members.collect() };
        storage::roster::write(engine, &roster)
    }
}

//! The members that may connect and their addresses, learned from registrations, hellos and heartbeats. Never connects.
//! Invariants: Raft traffic passes only from a registered (node id, store id). A node that returns with less synced
//! data than it reported, or with other data in its place, is refused: it could vote twice, and lacks acknowledged
//! writes.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use model::controller::Retirements;
use model::planted::{self, Bug};
use model::{NodeId, StoreId};
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use storage::peers::{Disk, Disks};
use storage::runs::{Run, Runs, Start};
use tokio::sync::{Notify, watch};

use super::opening::{Hello, Lane};
use crate::config::{self, Secret};
use crate::seams::formats::{Formats, OLDEST_RELEASE};

/// Why a node's connection is refused. Operators of both nodes read the text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum PeerRejection {
    /// The node may be accepted later.
    #[error("{0}")]
    Stranger(String),
    /// The node's data folder is refused permanently.
    #[error("{0}")]
    OldCopy(String),
    /// The node's data folder is an old copy that has taken writes of its own, so it is not marked as unusable.
    #[error("{0}")]
    Forked(String),
}

/// Why a node is not accepted as a member. The node receives the text in a [`PeerRejection::Stranger`].
#[derive(Debug, thiserror::Error)]
pub(super) enum MembershipError {
    #[error("node {} supports peer formats {} to {}, but node {} supports {} to {}: {}",
        .node, .theirs.oldest, .theirs.newest, .local, .ours.oldest, .ours.newest, upgrade_advice())]
    ReleaseTooOld { node: NodeId, theirs: Formats, local: NodeId, ours: Formats },
    #[error("node {} supports peer formats {} to {}, but node {} supports {} to {}: upgrade to an intermediate \
         version first",
        .node, .theirs.oldest, .theirs.newest, .local, .ours.oldest, .ours.newest)]
    NoCommonFormat { node: NodeId, theirs: Formats, local: NodeId, ours: Formats },
    #[error(
        "the cluster uses storage.version {level}, but node {node} supports only versions up to {supported}: \
         upgrade Flotilla on that node"
    )]
    StorageTooOld { node: NodeId, level: i16, supported: i16 },
    #[error("node {node} belongs to cluster {theirs}, but this is cluster {ours}")]
    OtherCluster { node: NodeId, theirs: String, ours: String },
    #[error("two nodes use node id {node}: every node needs its own id")]
    DuplicateId { node: NodeId },
    #[error("node {local} has not joined a cluster yet")]
    NotJoined { local: NodeId },
    #[error(
        "node {node} is registered with data directory id {store}, not {presented}: its data directory was wiped or \
         replaced"
    )]
    OtherStore { node: NodeId, store: StoreId, presented: StoreId },
    #[error("node {node} is not registered in this cluster yet")]
    NotRegistered { node: NodeId },
}

/// What the operator must do about a node that supports no peer format of this build.
pub(super) fn upgrade_advice() -> String {
    format!(
        "a rolling upgrade must start from Flotilla {OLDEST_RELEASE}; upgrade every node to {OLDEST_RELEASE} first, \
         one release at a time, or stop all nodes and upgrade them together"
    )
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub node: NodeId,
    pub store: StoreId,
    /// `host:port` of its peer listener.
    pub address: String,
}

/// This node and all it knows of others.
pub struct Directory {
    me: (NodeId, StoreId, u64),
    /// The peer and storage formats of this node's build.
    formats: Formats,
    /// This node's disk. Without one, the node reports sync position 0.
    disk: Option<Arc<dyn storage::Engine>>,
    /// The recent starts on this node's folder, oldest first.
    starts: Vec<Start>,
    /// Notified when another node is seen in a new run.
    new_run: Notify,
    /// The secrets that other nodes may prove. This node proves the first.
    secrets: Vec<Secret>,
    /// The cluster requires logins, so a proof of the empty secret does not count.
    needs_secret: AtomicBool,
    known: RwLock<Known>,
    /// Why this node's folder must not be used, once a peer has said so.
    condemned: watch::Sender<Option<String>>,
    /// The current level of `storage.version`. Nodes whose build does not support it are refused.
    storage: watch::Sender<i16>,
}

#[derive(Default)]
struct Known {
    cluster: Option<String>,
    /// How others reach this node's peer listener; empty while unknown.
    address: String,
    members: BTreeMap<NodeId, Entry>,
    /// Nodes that were removed from the cluster.
    retired: Arc<Retirements>,
    /// The sync positions that other nodes reported before this node started.
    recalled: Disks,
    runs: Runs,
}

struct Entry {
    member: Member,
    /// The member reported its address itself, so a registration, which may be older, does not replace it.
    told: bool,
    /// The boot id in the member's last hello.
    boot: u64,
    /// The highest sync position that the member has reported.
    synced: u64,
    /// The formats of the member's build, if it has sent a hello since this node started.
    formats: Option<Formats>,
    /// Why the member's folder and this node's contradict each other.
    fork: Option<String>,
}

impl Entry {
    fn new(member: Member) -> Self {
        Self { member, told: false, boot: 0, synced: 0, formats: None, fork: None }
    }
}

impl Directory {
    /// Knows only this node.
    pub fn new(node: NodeId, store: StoreId, boot: u64) -> Self {
        Self {
            me: (node, store, boot),
            formats: Formats::OURS,
            disk: None,
            starts: Vec::new(),
            new_run: Notify::new(),
            secrets: vec![Secret::default()],
            needs_secret: AtomicBool::new(false),
            known: RwLock::default(),
            condemned: watch::Sender::new(None),
            storage: watch::Sender::new(Formats::BASELINE.storage),
        }
    }

    /// Announces these formats instead of this build's.
    #[must_use]
    pub fn with_formats(self, formats: Formats) -> Self {
        Self { formats, ..self }
    }

    /// Reports the sync position of `disk` to other nodes.
    #[must_use]
    pub fn with_disk(self, disk: Arc<dyn storage::Engine>) -> Self {
        Self { disk: Some(disk), ..self }
    }

    /// Tells other nodes the recent `starts` on this node's folder.
    #[must_use]
    pub fn with_starts(self, starts: Vec<Start>) -> Self {
        Self { starts, ..self }
    }

    /// Proves `secret`, and accepts only nodes that know it.
    #[must_use]
    pub fn with_secret(self, secret: Secret) -> Self {
        Self { secrets: vec![secret], ..self }
    }

    /// Proves and accepts the secrets of the configuration.
    #[must_use]
    pub fn with_secrets_of(self, config: &config::Raft) -> Self {
        Self { secrets: config.secrets(), ..self }
    }

    /// Sets whether nodes without a secret are refused. Whoever passes the peer port may run any command.
    pub fn require_secret(&self, is_required: bool) {
        self.needs_secret.store(is_required, Ordering::Relaxed);
    }

    pub fn node(&self) -> NodeId {
        self.me.0
    }

    /// This node's data folder.
    pub fn store(&self) -> StoreId {
        self.me.1
    }

    /// The boot id, which changes with every start of the node's process.
    pub fn boot(&self) -> u64 {
        self.me.2
    }

    /// The peer and storage formats of this node's build.
    pub fn formats(&self) -> Formats {
        self.formats
    }

    /// The peer format of a connection with the sender of `hello`.
    ///
    /// # Errors
    /// The two builds have no peer format in common.
    pub(super) fn format_with(&self, hello: &Hello) -> Result<u16, MembershipError> {
        let Hello { node, formats: theirs, .. } = *hello;
        let ours = self.formats;
        match ours.common(theirs) {
            Some(format) => Ok(format),
            None if theirs.newest < ours.oldest => {
                Err(MembershipError::ReleaseTooOld { node, theirs, local: self.node(), ours })
            }
            None => Err(MembershipError::NoCommonFormat { node, theirs, local: self.node(), ours }),
        }
    }

    /// The highest level of `storage.version` that a member knows; `None` while it has not said hello since this node
    /// started.
    pub fn storage_known_by(&self, node: NodeId, store: StoreId) -> Option<i16> {
        self.formats_of(node, store).map(|formats| formats.storage)
    }

    /// The formats of a member's build, from its last hello.
    pub fn formats_of(&self, node: NodeId, store: StoreId) -> Option<Formats> {
        if (node, store) == (self.me.0, self.me.1) {
            return Some(self.formats);
        }
        let known = self.known.read();
        let entry = known.members.get(&node).filter(|entry| entry.member.store == store)?;
        entry.formats
    }

    /// The level of `storage.version` that is in force.
    pub fn storage(&self) -> i16 {
        *self.storage.borrow()
    }

    /// Raises the current level of `storage.version`; never lowers it.
    pub fn set_storage(&self, level: i16) {
        self.storage.send_if_modified(|now| std::mem::replace(now, level.max(*now)) < level);
    }

    /// Waits until the storage level exceeds what the sender of `hello` supports, and returns the refusal's text.
    pub(super) async fn outgrown(&self, hello: &Hello) -> String {
        let mut storage = self.storage.subscribe();
        let level = storage.wait_for(|level| *level > hello.formats.storage).await.map_or(0, |level| *level);
        too_old(hello, level).to_string()
    }

    pub(super) fn secret(&self) -> &Secret {
        &self.secrets[0]
    }

    pub(super) fn accepted_secrets(&self) -> &[Secret] {
        &self.secrets
    }

    pub(super) fn needs_secret(&self) -> bool {
        self.needs_secret.load(Ordering::Relaxed)
    }

    pub(super) fn starts(&self) -> &[Start] {
        &self.starts
    }

    /// How far this node's disk is synced.
    pub fn synced(&self) -> u64 {
        self.disk.as_ref().map_or(0, |disk| disk.synced())
    }

    /// The cluster, once this node belongs to one.
    pub fn cluster(&self) -> Option<String> {
        self.known.read().cluster.clone()
    }

    /// This node belongs to `cluster` from now on.
    pub fn set_cluster(&self, cluster: String) {
        self.known.write().cluster = Some(cluster);
    }

    /// Others reach this node's peer listener at `address`.
    pub fn set_address(&self, address: String) {
        self.known.write().address = address;
    }

    /// Forgets the nodes that were removed from the cluster, and refuses their data folders.
    pub fn retire(&self, retired: Arc<Retirements>) {
        let mut known = self.known.write();
        known.members.retain(|node, entry| !retired.has(*node, entry.member.store));
        known.retired = retired;
    }

    /// Adds or updates members from registrations; never removes one. An address that a member reported itself is newer
    /// than its registration, and stays.
    pub fn learn(&self, members: impl IntoIterator<Item = Member>) {
        let mut known = self.known.write();
        for member in members {
            if known.retired.has(member.node, member.store) {
                continue;
            }
            match known.members.get_mut(&member.node).filter(|old| old.member.store == member.store) {
                Some(old) if old.told => {}
                Some(old) => old.member = member,
                None => {
                    let recalled = known.recalled.get(&member.node).filter(|disk| disk.store == member.store);
                    let synced = recalled.map_or(0, |disk| disk.synced);
                    known.members.insert(member.node, Entry { synced, ..Entry::new(member) });
                }
            }
        }
    }

    /// Updates the address of a known member. Never adds a member.
    pub fn hear(&self, node: NodeId, store: StoreId, address: String) {
        let mut known = self.known.write();
        if let Some(entry) = known.members.get_mut(&node).filter(|entry| entry.member.store == store)
            && !address.is_empty()
        {
            entry.member.address = address;
            entry.told = true;
        }
    }

    /// Records the hello of an admitted member.
    fn met(&self, hello: &Hello, starts: &[Start]) {
        let Hello { node, store, boot, synced, .. } = *hello;
        self.hear(node, store, hello.address.clone());
        let Known { members, runs, .. } = &mut *self.known.write();
        let Some(entry) = members.get_mut(&node).filter(|entry| entry.member.store == store) else { return };

        entry.synced = entry.synced.max(synced);
        entry.boot = boot;
        entry.formats = Some(hello.formats);

        // Without a recorded start, the run would later seem lost.
        if !starts.is_empty() && runs.get(&node).is_none_or(|run| run.boot != boot) {
            runs.insert(node, Run { store, boot, synced });
            self.new_run.notify_one();
        }
    }

    /// Records the sync position in a member's heartbeat.
    pub fn record_synced(&self, node: NodeId, store: StoreId, synced: u64) {
        let Known { members, runs, .. } = &mut *self.known.write();
        let Some(entry) = members.get_mut(&node).filter(|entry| entry.member.store == store) else { return };

        entry.synced = entry.synced.max(synced);
        if let Some(run) = runs.get_mut(&node).filter(|run| run.boot == entry.boot) {
            run.synced = run.synced.max(synced);
        }
        // A heartbeat arrives only after each node has admitted the other.
        entry.fork = None;
    }

    /// Loads what other nodes reported before this node started.
    pub fn recall(&self, disks: Disks, runs: Runs) {
        let mut known = self.known.write();
        known.recalled = disks;
        known.runs = runs;
    }

    /// The last run of each other node that has told its starts.
    pub fn runs(&self) -> Runs {
        self.known.read().runs.clone()
    }

    /// Waits until another node is seen in a new run.
    pub(super) async fn new_run(&self) {
        self.new_run.notified().await;
    }

    /// Says for each member whose folder contradicts this node's which of the two is an old copy.
    pub fn forks(&self) -> Vec<String> {
        self.known.read().members.values().filter_map(|entry| entry.fork.clone()).collect()
    }

    /// Records that the folders of this node and of the sender of `hello` contradict each other.
    pub(super) fn note_fork(&self, hello: &Hello, reason: &str) {
        let mut known = self.known.write();
        let entry = known.members.get_mut(&hello.node).filter(|entry| entry.member.store == hello.store);
        if entry.is_some_and(|entry| entry.fork.replace(reason.to_owned()).is_none()) {
            tracing::error!(node = hello.node.0, "{reason}");
        }
    }

    /// The highest sync position that each other node has reported.
    pub fn disks(&self) -> Disks {
        let known = self.known.read();
        let told = known.members.iter().filter(|(_, entry)| entry.synced > 0);
        let mut disks = known.recalled.clone();
        disks.extend(told.map(|(node, entry)| (*node, Disk { store: entry.member.store, synced: entry.synced })));
        disks
    }

    /// Records that a peer refuses this node's folder permanently.
    pub(super) fn condemn(&self, reason: String) {
        self.condemned.send_replace(Some(reason));
    }

    /// Waits until a peer refuses this node's folder permanently, and returns the reason.
    pub async fn condemned(&self) -> String {
        let mut condemned = self.condemned.subscribe();
        let reason = condemned.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
        reason.unwrap_or_default()
    }

    /// A member's peer address.
    pub fn address(&self, node: NodeId) -> Option<String> {
        self.known.read().members.get(&node).map(|entry| entry.member.address.clone())
    }

    /// All known members, including this node if it is registered.
    pub fn members(&self) -> Vec<Member> {
        self.known.read().members.values().map(|entry| entry.member.clone()).collect()
    }

    /// This node's own hello.
    pub fn hello(&self, lane: Lane) -> Hello {
        let (node, store, boot) = self.me;
        let known = self.known.read();
        let (cluster, address) = (known.cluster.clone(), known.address.clone());
        Hello { cluster, node, store, boot, lane, address, synced: self.synced(), formats: self.formats }
    }

    /// Checks whether the sender of `hello` may use the connection, and records its hello if so. `starts` are those on
    /// its folder.
    ///
    /// # Errors
    /// See [`PeerRejection`].
    pub(super) fn admit(&self, hello: &Hello, starts: &[Start]) -> Result<(), PeerRejection> {
        let verdict = self.judge(hello, starts);
        match &verdict {
            Ok(()) => self.met(hello, starts),
            Err(PeerRejection::OldCopy(reason) | PeerRejection::Forked(reason)) => self.note_fork(hello, reason),
            Err(PeerRejection::Stranger(_)) => {}
        }
        verdict
    }

    fn judge(&self, hello: &Hello, starts: &[Start]) -> Result<(), PeerRejection> {
        let known = self.known.read();
        if known.retired.has(hello.node, hello.store) {
            return Err(PeerRejection::OldCopy(format!(
                "node {} was removed from the cluster; to add the node again, move its data directory away and start \
                 it with an empty directory",
                hello.node
            )));
        }
        let entry = known.members.get(&hello.node).filter(|entry| entry.member.store == hello.store);
        if let Some(reason) = entry.and_then(|entry| went_back(entry, hello)) {
            return Err(PeerRejection::OldCopy(reason));
        }
        let run = known.runs.get(&hello.node).filter(|run| run.store == hello.store);
        if run.is_some_and(|run| run.is_lost_in(starts)) && !planted::is(Bug::ForkUnnoticed) {
            return Err(PeerRejection::Forked(forked(hello.node, self.me.0)));
        }
        self.belongs(&known, hello).map_err(|error| PeerRejection::Stranger(error.to_string()))
    }

    fn belongs(&self, known: &Known, hello: &Hello) -> Result<(), MembershipError> {
        self.format_with(hello)?;
        let level = self.storage();
        if level > hello.formats.storage {
            return Err(too_old(hello, level));
        }
        if let (Some(ours), Some(theirs)) = (&known.cluster, &hello.cluster)
            && ours != theirs
        {
            return Err(MembershipError::OtherCluster { node: hello.node, theirs: theirs.clone(), ours: ours.clone() });
        }
        if hello.node == self.me.0 && hello.store != self.me.1 {
            return Err(MembershipError::DuplicateId { node: hello.node });
        }
        if hello.lane == Lane::Bootstrap {
            return Ok(());
        }
        if known.cluster.is_none() {
            return Err(MembershipError::NotJoined { local: self.me.0 });
        }
        match known.members.get(&hello.node).map(|entry| entry.member.store) {
            Some(store) if store == hello.store => Ok(()),
            Some(store) => Err(MembershipError::OtherStore { node: hello.node, store, presented: hello.store }),
            None => Err(MembershipError::NotRegistered { node: hello.node }),
        }
    }
}

fn too_old(hello: &Hello, level: i16) -> MembershipError {
    MembershipError::StorageTooOld { node: hello.node, level, supported: hello.formats.storage }
}

/// The refusal of a restarted node whose disk is behind the sync position that it reported earlier.
fn went_back(entry: &Entry, hello: &Hello) -> Option<String> {
    let node = hello.node;
    let told = entry.synced;
    let now = hello.synced;
    (hello.boot != entry.boot && now < told).then(|| {
        format!(
            "the disk of node {node} was synced up to write {told}, but the node restarted at write {now}: its data \
             directory is an old copy or has lost synced writes; move the directory away and restart the node to \
             rebuild it from its peers"
        )
    })
}

fn forked(older: NodeId, witness: NodeId) -> String {
    format!(
        "the data directories have forked: node {older} runs on an old copy, which lacks writes that it had \
         confirmed to node {witness}; the two nodes reject each other, and neither directory is replaced: copy all \
         data directories, choose which side to keep, then start the nodes of the other side with empty directories"
    )
}

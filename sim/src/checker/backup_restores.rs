//! S18: each copy in a backup restores to a replica that starts after a power loss. A whole copy then has all that was
//! acknowledged before the backup began. Any other, such as the last survivor's, has every committed entry that the
//! disk of its node had synced by then, whether or not the node knew of the commit.
//! A group that is incomplete in a partial point must have the committed entries that the archive had already stored.
//! As in a real restore, a partition's deleted entries are left out. That must not change its range of offsets.

use std::collections::BTreeMap;
use std::io::{self, Cursor};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use model::command::{Payload, Tag};
use model::coordinator::CoordinatorMachine;
use model::partition::PartitionMachine;
use model::retention::Segment;
use model::{GroupId, NodeId, ReplicaId};
use node_archive::backup::ChosenReplica;
use raft::backup::{Frame, Progress, Replay, Restore, without_deleted};
use raft::{Group, Kind, Lane, RaftGroups, Transport, TransportError};
use storage::engine::sim::SimDisk;

use super::committed_stays::CommittedStays;
use crate::cluster::View;
use crate::disk::Disks;
use crate::history::History;

/// The name under which a run counts the copies of backups that it has checked.
pub const RESTORED: &str = "copies restored";

/// What a backup holds of one Raft group.
pub struct GroupCopy {
    pub group: GroupId,
    pub source: CopySource,
    /// The encoded frames.
    pub bytes: Vec<u8>,
}

#[derive(Clone, Copy, Debug)]
pub enum CopySource {
    Replica(ChosenReplica),
    /// A group that is complete in a point of the archive. A point does not record which replica it copied.
    Point,
    /// A group that a partial point lists as left out.
    IncompletePoint {
        /// The last entry that the point or its parent records as applied.
        archived: u64,
    },
}

impl CopySource {
    pub fn is_whole(self) -> bool {
        match self {
            Self::Replica(replica) => replica.is_whole,
            Self::Point => true,
            Self::IncompletePoint { .. } => false,
        }
    }
}

/// What one backup must hold.
#[derive(Default)]
pub struct BackupRestores {
    groups: BTreeMap<GroupId, Expected>,
}

struct Expected {
    kind: Kind,
    /// The last entry that a leader has applied.
    acknowledged: u64,
    /// The last committed entry on the disk of each node.
    synced: BTreeMap<NodeId, u64>,
}

impl BackupRestores {
    /// Notes what the cluster holds when a backup begins.
    pub fn begin(views: &[View], disks: &Disks, log: &CommittedStays) -> Self {
        let mut groups = BTreeMap::new();
        for group in
            views.iter().flat_map(|view| &view.handles).flat_map(|handles| handles.cluster.replicas().raft_groups())
        {
            let nothing = Expected { kind: group.kind(), acknowledged: 0, synced: BTreeMap::new() };
            let expected = groups.entry(group.id()).or_insert(nothing);
            if let Some(leader) = Progress::of(&group).filter(|progress| progress.leads.is_some()) {
                expected.acknowledged = expected.acknowledged.max(leader.applied);
            }
            if let Some(index) = last_synced(&group, disks, log) {
                expected.synced.insert(group.replica().node(), index);
            }
        }
        Self { groups }
    }

    /// The groups in which a leader had acknowledged something.
    pub fn served(&self) -> impl Iterator<Item = GroupId> {
        self.groups.iter().filter(|(_, expected)| expected.acknowledged > 0).map(|(group, _)| *group)
    }

    /// Restores `copy` on an empty disk, and checks the result. Returns the restored machine of a shard.
    pub fn restore(
        &self,
        at: Duration,
        copy: &GroupCopy,
        log: &CommittedStays,
        history: &mut History,
    ) -> Option<CoordinatorMachine> {
        let GroupCopy { group, source, .. } = *copy;
        // The group is younger than the backup.
        let expected = self.groups.get(&group)?;
        let due = match source {
            CopySource::Replica(replica) if replica.is_whole => expected.acknowledged,
            CopySource::Replica(replica) => expected.synced.get(&replica.node).copied().unwrap_or(0),
            // A round may begin while a group has no leader, and all that it then joins must be committed too.
            CopySource::Point => expected.acknowledged.max(last_index(&copy.bytes)),
            CopySource::IncompletePoint { archived } => archived,
        };

        let disk = SimDisk::new(0);
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_time().start_paused(true).build().expect("a runtime without sockets");
        let started = runtime.block_on(restore_and_start(&disk, expected.kind, copy));
        let fault = match &started {
            Err(error) => Some(format!("cannot be restored: {error:#}")),
            Ok(Started { applied, .. }) if *applied < due => {
                Some(format!("ends with entry {applied}, and lacks entry {due}"))
            }
            Ok(_) => first_changed(&disk, copy, due, log).map(|index| format!("has another entry {index}")),
        };

        if matches!(source, CopySource::Replica(_)) {
            history.count(RESTORED);
        }
        if let Some(fault) = fault {
            history.violate(at, format!("S18 BackupRestores: the copy of group {group} {fault}: {source:?}"));
        }
        started.ok()?.shard
    }
}

fn frames(mut bytes: &[u8]) -> impl Iterator<Item = io::Result<Frame>> {
    std::iter::from_fn(move || Frame::read(&mut bytes).transpose())
}

fn last_index(bytes: &[u8]) -> u64 {
    frames(bytes).map_while(Result::ok).last().map_or(0, |frame| frame.index)
}

/// The last committed entry that the disk of a replica holds durably.
fn last_synced(group: &Group, disks: &Disks, log: &CommittedStays) -> Option<u64> {
    if !disks.holds_replica(group.replica(), group.id()) {
        return None;
    }
    let node = group.replica().node().0;
    let committed: Vec<_> = log.entries(group.id()).collect();
    let mut newest_first = committed.into_iter().rev();
    let found = newest_first.find(|(index, entry)| disks.durable(node, group.id(), *index).as_ref() == Some(*entry));
    found.map(|(index, _)| index)
}

/// The first entry up to `due` that is not the committed one. An entry that the restore has left out is read from
/// `copy`. A restore replaces memberships.
fn first_changed(disk: &SimDisk, copy: &GroupCopy, due: u64, log: &CommittedStays) -> Option<u64> {
    let group = copy.group;
    let entries = frames(&copy.bytes).map_while(Result::ok).filter(|frame| !frame.is_snapshot);
    let mut copied: BTreeMap<_, _> = entries.map(|frame| (frame.index, (frame.term, frame.data))).collect();
    for (index, committed) in log.entries(group).take_while(|(index, _)| *index <= due) {
        let header = Payload::from_bytes(committed.1.clone()).ok().and_then(|payload| payload.header().ok());
        let is_membership = header.is_some_and(|header| header.tag == Tag::Membership);
        let held = disk.durable(group, index).or_else(|| copied.remove(&index));
        if !is_membership && held.is_some_and(|held| held != *committed) {
            return Some(index);
        }
    }
    None
}

/// A restored replica at its start.
struct Started {
    applied: u64,
    shard: Option<CoordinatorMachine>,
}

async fn restore_and_start(disk: &SimDisk, kind: Kind, copy: &GroupCopy) -> anyhow::Result<Started> {
    let group = copy.group;
    let copied = frames(&copy.bytes).collect::<io::Result<Vec<Frame>>>()?;
    for (before, frame) in copied.iter().zip(copied.iter().skip(1)) {
        ensure!(frame.is_snapshot || frame.index == before.index + 1, "the log entries have a gap");
    }
    let copied_count = copied.len();
    let kept = if kind == Kind::Partition {
        without_deleted(|| Ok(frames(&copy.bytes)))?.collect::<io::Result<Vec<Frame>>>()?
    } else {
        copied
    };
    let is_trimmed = kept.len() < copied_count;

    let replica = ReplicaId::new(NodeId(1), 1);
    let (writer, reader) = storage::open(disk.open(), storage::Options::default())?;
    let restore = Restore {
        group,
        kind,
        replica,
        voters: [replica].into(),
        segment: Segment::default(),
        lifts_deadlines: false,
        gap: Vec::new(),
        compression: None,
    };
    restore.write(&writer, &reader, &mut kept.into_iter().map(Ok::<Frame, io::Error>)).await?;
    disk.crash(0);

    let (writer, reader) = storage::open(disk.open(), storage::Options::default())?;
    let groups = RaftGroups::new(raft::Options::default(), writer, reader, Arc::new(NoPeers));
    let raft = groups.open(group, kind, replica, None).await?;
    let applied = *raft.applied().borrow();
    if is_trimmed && copy.source.is_whole() {
        let expected = offsets(Replay::new(Cursor::new(&copy.bytes))?.machine());
        let restored = raft.partition(offsets);
        ensure!(restored.as_ref() == Some(&expected), "it has the offsets {restored:?} instead of {expected:?}");
    }
    Ok(Started { applied, shard: raft.coordinator(CoordinatorMachine::clone) })
}

fn offsets(partition: &PartitionMachine) -> Range<i64> {
    partition.log_start()..partition.next_offset()
}

struct NoPeers;

impl Transport for NoPeers {
    fn call(
        &self,
        node: NodeId,
        _: Lane,
        _: GroupId,
        _: raft::Frame,
    ) -> BoxFuture<'static, Result<raft::Frame, TransportError>> {
        ready(Err(TransportError::Unreachable { node, reason: "the restored replica is alone".to_owned() })).boxed()
    }
}

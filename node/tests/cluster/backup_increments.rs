//! A node copies its cluster through its peers, again and again, into a sink that keeps the earlier frames.
use std::collections::BTreeMap;
use std::future::pending;
use std::io::Cursor;
use std::time::Duration;

use model::GroupId;
use node::access::{Caller, Permit};
use node::backup::{BackupError, Copied, CopyError, CopyEvent, CopyOptions, Held, Piece, Sink, copy_cluster};
use node::handles::NodeHandles;
use raft::backup::Replay;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::world::{WAIT_TIMEOUT, World, append, eventually, topic};

#[derive(Clone, Default)]
struct Memory {
    held: BTreeMap<GroupId, Held>,
    /// Of the last copy.
    pieces: Vec<Piece>,
    logs: BTreeMap<GroupId, Vec<u8>>,
    /// A piece of this group is never taken.
    hangs_at: Option<GroupId>,
}

impl Sink for Memory {
    type Error = !;

    fn held(&self) -> BTreeMap<GroupId, Held> {
        self.held.clone()
    }

    async fn write(&mut self, piece: Piece) -> Result<(), !> {
        if self.hangs_at == Some(piece.group) {
            pending::<()>().await;
        }
        self.pieces.push(piece);
        Ok(())
    }

    fn discard(&mut self, group: GroupId) -> Result<(), !> {
        self.pieces.retain(|piece| piece.group != group);
        Ok(())
    }
}

impl Memory {
    async fn attempt(&mut self, handles: &NodeHandles) -> Result<Copied, CopyError<!>> {
        self.pieces.clear();
        let on_event = |_: CopyEvent| {};
        let options = CopyOptions { is_partial: true, on_event: &on_event, interrupted: Box::pin(pending::<()>()) };
        copy_cluster(&handles.backups, self, options).await
    }

    async fn copy(&mut self, handles: &NodeHandles) -> Result<Copied, CopyError<!>> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let copied = loop {
            match self.attempt(handles).await {
                // A busy machine may miss the short pause.
                Err(CopyError::Pause { .. }) if Instant::now() < deadline => sleep(WAIT_TIMEOUT / 100).await,
                copied => break copied?,
            }
        };

        self.held = copied.groups.iter().filter_map(|(group, copy)| Some((*group, copy.held?))).collect();
        for piece in self.pieces.iter().filter(|piece| piece.is_lasting) {
            let log = self.logs.entry(piece.group).or_default();
            if piece.replaces {
                log.clear();
            }
            log.extend_from_slice(&piece.frames);
        }
        Ok(copied)
    }

    /// Whether the last copy has begun the group anew; `None` if it had nothing for the group.
    fn has_replaced(&self, group: GroupId) -> Option<bool> {
        self.pieces.iter().find(|piece| piece.group == group).map(|piece| piece.replaces)
    }

    /// The offsets in the joined frames, whose digest must be that of the replicas.
    fn offsets(&self, group: GroupId) -> Vec<i64> {
        let mut replay = Replay::new(Cursor::new(&self.logs[&group])).unwrap();
        assert_eq!(replay.machine().state().digest, self.held[&group].digest);
        std::iter::from_fn(|| replay.next_batch().unwrap()).map(|batch| batch.base_offset).collect()
    }
}

/// The space of each replica of `group`.
fn spaces(nodes: &[&NodeHandles], group: GroupId) -> Vec<raft::Space> {
    let replicas = nodes.iter().flat_map(|handles| handles.cluster.replicas().raft_groups());
    replicas.filter(|replica| replica.id() == group).filter_map(|replica| replica.space()).collect()
}

fn pins(nodes: &[&NodeHandles], group: GroupId) -> usize {
    spaces(nodes, group).iter().filter(|space| space.is_copied).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_gets_what_is_new_through_a_purge_and_an_outage_and_rejects_another_past() {
    let world = World::new(3, 3);
    let mut nodes = world.found().await;
    let all: Vec<&NodeHandles> = nodes.iter().map(|node| node.handles()).collect();
    let shared = topic(&all, "shared", 1, 3).await[0];
    // Two of these partitions have no replica on the copying node.
    let spread = topic(&all, "spread", 3, 1).await;
    let group = all[0].image().topic("shared").unwrap().partitions[0].group;
    let singles: Vec<GroupId> =
        all[0].image().topic("spread").unwrap().partitions.iter().map(|one| one.group).collect();

    let mut sink = Memory::default();
    append(&all, shared, "first").await;
    assert!(sink.copy(all[0]).await.unwrap().left_out.is_empty());
    for partition in spread {
        append(&all, partition, "joined").await;
    }
    append(&all, shared, "joined").await;
    sink.copy(all[0]).await.unwrap();
    assert_eq!((sink.has_replaced(group), sink.offsets(group)), (Some(false), vec![0, 1]));
    assert!(singles.iter().all(|single| sink.offsets(*single) == [0]));

    append(&all, shared, "in no copy").await;
    let leader = all.iter().find(|handles| handles.leader(group).node == Some(handles.node_id())).unwrap();
    leader.log.delete_records(Permit::node(shared), -1).await.unwrap();
    let had = sink.held[&group];
    eventually("the log is purged", || spaces(&all, group).iter().all(|space| space.purged > Some(had.index))).await;
    append(&all, shared, "after the purge").await;
    sink.copy(all[1]).await.unwrap();
    assert_eq!((sink.has_replaced(group), sink.offsets(group)), (Some(true), vec![3]));
    assert!(singles.iter().all(|single| sink.has_replaced(*single).is_none()));

    append(&all, shared, "last").await;
    let had = sink.held[&group];
    for other in [Held { digest: !had.digest, ..had }, Held { index: had.index + 100, ..had }] {
        let mut forked = sink.clone();
        forked.held.insert(group, other);
        assert!(matches!(forked.copy(all[0]).await, Err(CopyError::Diverged(name)) if name == "shared-0"));
        assert_eq!(pins(&all, group), 0);
    }

    // The survivor must have applied all that the sink holds of the controller.
    sink.copy(all[0]).await.unwrap();
    let controller = || all[0].cluster.replicas().raft_groups().remove(0).applied();
    eventually("node 1 follows", || *controller().borrow() >= sink.held[&GroupId::CONTROLLER].index).await;
    for node in nodes.split_off(1) {
        node.stop().await;
    }
    let partial = sink.copy(nodes[0].handles()).await.unwrap();
    assert!(partial.left_out.contains_key(&group) && partial.left_out.values().all(|part| part.has_older_copy));
    assert_eq!(sink.offsets(group), [3, 4]);
    assert!(singles.iter().all(|single| sink.offsets(*single) == [0]));
    nodes.remove(0).stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sink_that_hangs_keeps_only_the_log_that_it_waits_for_and_only_until_a_disk_alarm() {
    let world = World::new(1, 1);
    let node = world.found().await.remove(0);
    let all = [node.handles()];
    let partitions = topic(&all, "t", 3, 1).await;
    let groups: Vec<GroupId> = all[0].image().topic("t").unwrap().partitions.iter().map(|one| one.group).collect();
    let mut sink = Memory::default();
    sink.copy(all[0]).await.unwrap();

    // The first partition has nothing new, the second is copied, and the sink hangs at the third, which is larger.
    append(&all, partitions[1], "small").await;
    append(&all, partitions[2], &"large".repeat(1_000)).await;
    sink.hangs_at = Some(groups[2]);
    let pinned = || groups.iter().map(|group| pins(&all, *group)).collect::<Vec<_>>();
    tokio::select! {
        _ = sink.copy(all[0]) => panic!("the copy has ended"),
        () = eventually("the other logs are released", || pinned() == [0, 0, 1]) => {}
    }
    eventually("a dropped copy releases its logs", || pinned() == [0, 0, 0]).await;

    world.disks[&1].set_free(all[0].config().storage.disk_free_bytes_min / 2);
    all[0].check_free_space();
    assert!(matches!(timeout(WAIT_TIMEOUT, sink.copy(all[0])).await, Ok(Err(CopyError::Stopped(_)))));
    assert_eq!(pinned(), [0, 0, 0]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_backup_loses_the_logs_with_deleted_records_before_the_disk_alarm() {
    let world = World::new(1, 1);
    let node = world.found().await.remove(0);
    let handles = node.handles();
    let partitions = topic(&[handles], "t", 2, 1).await;
    let groups: Vec<GroupId> = handles.image().topic("t").unwrap().partitions.iter().map(|one| one.group).collect();
    append(&[handles], partitions[0], &"large".repeat(100_000)).await;
    append(&[handles], partitions[1], "kept").await;
    let caller = Caller::owner();
    handles.backups.pause(&caller, 1).await.unwrap();
    handles.backups.resume(1).await.unwrap();
    handles.log.delete_records(Permit::node(partitions[0]), -1).await.unwrap();

    world.disks[&1].set_free(2 * handles.config().storage.disk_free_bytes_min);
    eventually("the log is purged", || spaces(&[handles], groups[0])[0].purged.is_some()).await;
    assert!(matches!(handles.backups.read(&caller, 1, groups[0], 0).await, Err(BackupError::NeedsSpace)));
    handles.backups.read(&caller, 1, groups[1], 0).await.unwrap();
    handles.backups.end(1);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_slow_to_pause_gets_the_time_that_it_needs() {
    let world = World::new(1, 1);
    let node = world.found().await.remove(0);
    let handles = node.handles();
    let mut sink = Memory::default();
    sink.copy(handles).await.unwrap();

    // The pause of another backup delays that of the copy, as thousands of replicas would.
    for id in 1.. {
        handles.backups.pause(&Caller::owner(), id).await.unwrap();
        let delay = async {
            sleep(Duration::from_millis(700)).await;
            handles.backups.end(id);
        };
        let (Err(error), ()) = tokio::join!(sink.attempt(handles), delay) else { break };
        assert!(id < 5, "{error}");
    }
    node.stop().await;
}
